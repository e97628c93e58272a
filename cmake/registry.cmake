# Registries are data: a file registers by defining `const TYPE TYPE_NAME = ...`. This finds such
# definitions in a folder, and writes a table of them, so that adding a file is all it takes.
function(hocket_registry type table folder header)
  file(GLOB_RECURSE files CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/${folder}/*.c)
  set(names "")
  foreach(f ${files})
    file(STRINGS ${f} lines REGEX "^const ${type} ${type}_[a-z0-9_]+")
    foreach(line ${lines})
      string(REGEX MATCH "${type}_[a-z0-9_]+" name "${line}")
      list(APPEND names ${name})
    endforeach()
    set_property(DIRECTORY ${PROJECT_SOURCE_DIR} APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${f})
  endforeach()
  list(SORT names)
  set(externs "")
  set(entries "")
  foreach(name ${names})
    string(APPEND externs "extern const ${type} ${name};\n")
    string(APPEND entries "    &${name},\n")
  endforeach()
  file(CONFIGURE OUTPUT ${PROJECT_BINARY_DIR}/gen/${table}.c CONTENT
"/* Generated from the definitions in ${folder}. */
#include \"${PROJECT_SOURCE_DIR}/${folder}/${header}\"
${externs}
const ${type} *const ${table}[] = {
${entries}    NULL,
};
" NEWLINE_STYLE UNIX) # CMake 3.18.0 drops the newlines by default
endfunction()

hocket_registry(hki_isa hki_isas src/kern kern.h)
hocket_registry(hki_algo hki_algos src/algo algo.h)
hocket_registry(hki_codec hki_codecs src/codec codec.h)
hocket_registry(hki_transport hki_transports src/net transport.h)
hocket_registry(tool_command tool_commands tools common/tool.h)
