# SPDX-License-Identifier: Apache-2.0
# The extension module hocket._binding, beside the library. Only the Python package needs it.
find_program(Python_EXECUTABLE python3)
execute_process(
  COMMAND ${Python_EXECUTABLE} -c "from sysconfig import get_config_var as var, get_path
suffix = var('EXT_SUFFIX') if var('Py_GIL_DISABLED') else '.abi3.so'
print(get_path('include'), get_path('platinclude'), suffix, sep=';', end='')"
  OUTPUT_VARIABLE python_include)
list(POP_BACK python_include python_suffix)
find_file(HOCKET_PYTHON_HEADER Python.h PATHS ${python_include} NO_DEFAULT_PATH)
if(NOT HOCKET_PYTHON_HEADER)
  if(SKBUILD)
    message(FATAL_ERROR "hocket needs Python.h for ${Python_EXECUTABLE}: install python3-dev "
                        "(Debian, Ubuntu) or python3-devel (Fedora).")
  endif()
  return()
endif()

file(GLOB_RECURSE sources CONFIGURE_DEPENDS python/hocket/native/*.c python/hocket/jax/native/*.c)
add_library(hocket_binding MODULE ${sources})
set_target_properties(hocket_binding PROPERTIES PREFIX "" OUTPUT_NAME _binding
                      SUFFIX ${python_suffix}
                      INSTALL_RPATH $ORIGIN BUILD_WITH_INSTALL_RPATH ON)
target_include_directories(hocket_binding PRIVATE python/hocket/native src)
target_include_directories(hocket_binding SYSTEM PRIVATE ${python_include})
target_compile_definitions(hocket_binding PRIVATE _GNU_SOURCE)
target_compile_options(hocket_binding PRIVATE -falign-functions=64 -fno-plt)
# The PyTorch extension finds it by this name among the loaded libraries.
target_link_options(hocket_binding PRIVATE LINKER:-soname,libhocket_binding.so)
target_link_libraries(hocket_binding PRIVATE hocket)
