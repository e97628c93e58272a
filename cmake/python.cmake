# The Python package: `pip install .` runs this project with SKBUILD set and takes what is installed
# here, the library and the command, beside the files of python/hocket. Only the optional PyTorch
# extension is compiled for a Python, and others ignore it. So one wheel serves all of them.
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
install(DIRECTORY docs DESTINATION hocket FILES_MATCHING PATTERN *.md PATTERN *.yml
        PATTERN pictures EXCLUDE)
install(FILES python/hocket_jax.pth DESTINATION .)
# The native PyTorch backend is compiled against these headers when it is first used.
install(FILES include/hocket/hocket.h DESTINATION hocket/include/hocket)
install(DIRECTORY include/hocket/unstable DESTINATION hocket/include/hocket)
install(PROGRAMS $<TARGET_FILE:hocket_command> DESTINATION hocket/bin RENAME hocket)

# The extension's name depends on these hashes, so it is still found if the files are deleted.
file(GLOB sources python/hocket/torch/extension/native/*.[ch]pp include/hocket/hocket.h
     include/hocket/unstable/*.h)
set(manifest "")
foreach(source ${sources})
  get_filename_component(name "${source}" NAME)
  file(SHA256 "${source}" hash)
  string(APPEND manifest "${name} ${hash}\n")
endforeach()
file(WRITE ${PROJECT_BINARY_DIR}/sources.sha256 "${manifest}")
# Without a file directly in it, pip would leave an editable installation's folder, as a package.
install(FILES ${PROJECT_BINARY_DIR}/sources.sha256 DESTINATION hocket)

option(HOCKET_TORCH "put the extension for the installed PyTorch into the wheel" OFF)
if(HOCKET_TORCH)
  # pip hides the installed packages from a build by PYTHONPATH and PYTHONNOUSERSITE.
  string(REGEX REPLACE "[^:]*pip-build-env[^:]*" "" path "$ENV{PYTHONPATH}")
  set(python ${CMAKE_COMMAND} -E env --unset=PYTHONNOUSERSITE
             "PYTHONPATH=${PROJECT_SOURCE_DIR}/python:${path}")
  execute_process(COMMAND ${python} ${Python_EXECUTABLE} -B -c "import torch"
                  WORKING_DIRECTORY ${PROJECT_BINARY_DIR} RESULT_VARIABLE failed)
  if(failed)
    message(FATAL_ERROR "HOCKET_TORCH=ON, but ${Python_EXECUTABLE} cannot import torch. Install "
                        "it, and build with pip, or with scikit-build-core and no isolation.")
  endif()
  set(folder ${PROJECT_BINARY_DIR}/hocket.extension)
  add_custom_target(
    hocket_torch VERBATIM DEPENDS hocket
    COMMAND ${CMAKE_COMMAND} -E rm -rf ${folder}
    COMMAND ${python} HOCKET_LIBRARY=$<TARGET_FILE:hocket> ${Python_EXECUTABLE} -B -m hocket.torch
            build --output ${folder})
  add_dependencies(hocket_xla hocket_torch) # pyproject.toml names the targets to build
  install(DIRECTORY ${folder} DESTINATION . USE_SOURCE_PERMISSIONS)
endif()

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
