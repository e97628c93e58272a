# The Python package: `pip install .` runs this project with SKBUILD set. It takes what is installed
# here and by install.cmake, beside the files of python/hocket.
include(CheckSymbolExists)
check_symbol_exists(__GLIBC__ features.h HOCKET_GLIBC)
set(here "${CMAKE_SYSTEM_NAME} ${CMAKE_SYSTEM_PROCESSOR}")
if(NOT here MATCHES "^Linux (x86_64|AMD64|aarch64|arm64)$" OR NOT HOCKET_GLIBC)
  message(FATAL_ERROR "hocket runs on Linux x86-64 and aarch64 with glibc; this is ${here}.")
endif()
foreach(t hocket hocket_command hocket_binding)
  target_link_options(${t} PRIVATE -s -Wl,--build-id=sha1) # perf finds probes by build id
endforeach()
set_property(TARGET hocket PROPERTY VERSION) # a wheel holds a copy for each symbolic link
install(TARGETS hocket_binding DESTINATION hocket/lib)
install(FILES python/hocket_jax.pth DESTINATION .)
# Messages and --help cite the manual, whose commands run the examples.
install(DIRECTORY docs DESTINATION hocket FILES_MATCHING PATTERN *.md PATTERN *.yml
        PATTERN pictures EXCLUDE)
install(FILES README.md SECURITY.md CHANGELOG.md DESTINATION hocket)
install(DIRECTORY examples DESTINATION hocket PATTERN __pycache__ EXCLUDE PATTERN demo EXCLUDE)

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

# build_backend.py turns the setting HOCKET_TORCH=ON into the module path of the extension's build.
if(HOCKET_TORCH)
  message(FATAL_ERROR "Pass --config-settings cmake.define.HOCKET_TORCH=ON to a wheel's build.")
elseif(HOCKET_TORCH_PATH)
  set(python ${CMAKE_COMMAND} -E env --unset=PYTHONNOUSERSITE "PYTHONPATH=${HOCKET_TORCH_PATH}")
  set(folder ${PROJECT_BINARY_DIR}/hocket.extension)
  add_custom_target(
    hocket_torch VERBATIM DEPENDS hocket hocket_binding
    COMMAND ${CMAKE_COMMAND} -E rm -rf ${folder}
    COMMAND ${python} HOCKET_LIBRARY=$<TARGET_FILE:hocket> ${Python_EXECUTABLE} -B -m hocket.torch
            build --output ${folder})
  add_dependencies(hocket_command hocket_torch) # pyproject.toml names the targets to build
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
