# The Python package: `pip install .` runs this project with SKBUILD set and takes what is installed
# here, the library and the command, beside the files of python/hocket. No file there is compiled
# for a Python, so one wheel serves all of them.
include(CheckSymbolExists)
check_symbol_exists(__GLIBC__ features.h HOCKET_GLIBC)
set(here "${CMAKE_SYSTEM_NAME} ${CMAKE_SYSTEM_PROCESSOR}")
if(NOT here MATCHES "^Linux (x86_64|AMD64|aarch64|arm64)$" OR NOT HOCKET_GLIBC)
  message(FATAL_ERROR "hocket runs on Linux x86-64 and aarch64 with glibc; this is ${here}.")
endif()
foreach(t hocket hocket_command hocket_xla)
  target_link_options(${t} PRIVATE -s -Wl,--build-id=sha1) # perf finds probes by build id
endforeach()
install(PROGRAMS $<TARGET_FILE:hocket> DESTINATION hocket/lib RENAME libhocket.so)
# A linked C program asks for the soname, and a wheel cannot hold a symbolic link.
install(PROGRAMS $<TARGET_FILE:hocket> DESTINATION hocket/lib RENAME libhocket.so.0)
install(PROGRAMS $<TARGET_FILE:hocket_xla> DESTINATION hocket/lib)
# Messages and --help cite these pages.
install(DIRECTORY docs DESTINATION hocket FILES_MATCHING PATTERN *.md PATTERN pictures EXCLUDE)
install(FILES python/hocket_jax.pth DESTINATION .)
# The native PyTorch backend is compiled against these headers when it is first used.
install(FILES include/hocket/hocket.h DESTINATION hocket/include/hocket)
install(DIRECTORY include/hocket/unstable DESTINATION hocket/include/hocket)
install(PROGRAMS $<TARGET_FILE:hocket_command> DESTINATION hocket/bin RENAME hocket)

# NVTX is compiled in, so the wheel has its notice: the header's first comment, and the text of the
# license if HOCKET_NVTX_LICENSE names that file.
if(hocket_has_NVTX)
  file(READ ${HOCKET_NVTX_INCLUDE}/nvtx3/nvToolsExt.h header LIMIT 4096)
  string(FIND "${header}" "*/" end)
  string(SUBSTRING "${header}" 0 ${end} notice)
  set(license "")
  if(HOCKET_NVTX_LICENSE)
    file(READ ${HOCKET_NVTX_LICENSE} license)
  endif()
  file(WRITE ${PROJECT_BINARY_DIR}/NOTICE-NVTX
       "hocket's library and command contain NVIDIA's NVTX.\n\n${notice}*/\n\n${license}")
  install(FILES ${PROJECT_BINARY_DIR}/NOTICE-NVTX DESTINATION ${SKBUILD_METADATA_DIR}/licenses)
endif()
