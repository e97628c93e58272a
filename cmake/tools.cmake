# The `hocket` command: one folder per sub-command. src/ROOMS lists the modules that it may use.
file(GLOB_RECURSE TOOL_SOURCES CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/tools/*.c)
list(FILTER TOOL_SOURCES EXCLUDE REGEX "_test\\.c$")
list(APPEND TOOL_SOURCES ${PROJECT_BINARY_DIR}/gen/tool_commands.c)

# Joins files of tools/COMMAND/page into `const tool_file COMMAND_PART`.
function(hocket_embed command part)
  set(name ${command}_${part})
  set(bytes "")
  foreach(f ${ARGN})
    file(READ ${PROJECT_SOURCE_DIR}/tools/${command}/page/${f} hex HEX)
    string(APPEND bytes "${hex}")
    set_property(DIRECTORY ${PROJECT_SOURCE_DIR} APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS
                 ${PROJECT_SOURCE_DIR}/tools/${command}/page/${f})
  endforeach()
  string(REGEX REPLACE "(..)" "0x\\1," bytes "${bytes}")
  file(CONFIGURE OUTPUT ${PROJECT_BINARY_DIR}/gen/${name}.c CONTENT
"/* Generated from ${ARGN} in tools/${command}/page. */
#include \"${PROJECT_SOURCE_DIR}/tools/common/tool.h\"

extern const tool_file ${name};
static const unsigned char text[] = {${bytes}};
const tool_file ${name} = {text, sizeof text};
" NEWLINE_STYLE UNIX) # CMake 3.18.0 drops the newlines by default
  set(TOOL_SOURCES ${TOOL_SOURCES} ${PROJECT_BINARY_DIR}/gen/${name}.c PARENT_SCOPE)
endfunction()
hocket_embed(show page page.html)
hocket_embed(show style style.css)
hocket_embed(show program replay.js facts.js times.js words_en.js words_zh.js draw.js view.js)
hocket_embed(trace page page.html)
hocket_embed(trace style style.css)
hocket_embed(trace program common.js timeline.js sections.js)

if(HOCKET_COMMAND)
  add_library(tool_objects OBJECT ${TOOL_SOURCES}) # the tests link them to a faulty library too
  target_compile_definitions(tool_objects PRIVATE _GNU_SOURCE)
  target_include_directories(tool_objects PRIVATE ${PROJECT_SOURCE_DIR}/tools
                             ${PROJECT_SOURCE_DIR}/include ${PROJECT_SOURCE_DIR}/src)
  add_executable(hocket_command $<TARGET_OBJECTS:tool_objects>)
  set_target_properties(hocket_command PROPERTIES OUTPUT_NAME hocket)
  target_link_libraries(hocket_command PRIVATE hocket_static)
endif()

# The examples, but the one that needs MPI, and the program of `make bench NAME=ladder`.
if(HOCKET_EXAMPLES)
  file(GLOB EXAMPLES CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/examples/*.c)
  list(FILTER EXAMPLES EXCLUDE REGEX "mpi_bootstrap")
  foreach(f ${EXAMPLES} ${PROJECT_SOURCE_DIR}/bench/training/ladder.c)
    get_filename_component(stem ${f} NAME_WE)
    add_executable(${stem} ${f})
    target_compile_definitions(${stem} PRIVATE _GNU_SOURCE)
    target_link_libraries(${stem} PRIVATE hocket_static)
  endforeach()
  target_include_directories(ladder PRIVATE ${PROJECT_SOURCE_DIR}/examples)
  if(NOT HOCKET_TESTS)
    set_target_properties(ladder PROPERTIES EXCLUDE_FROM_ALL ON)
  endif()
endif()
