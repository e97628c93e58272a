# libhocket: one object library, from it the shared and the static one. Sanitized and test builds
# use the static one, whose internal symbols are visible to unit tests.
file(GLOB_RECURSE HOCKET_SOURCES CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/src/*.c)
list(FILTER HOCKET_SOURCES EXCLUDE REGEX "_test\\.c$")
set(gen ${PROJECT_BINARY_DIR}/gen)
set(GENERATED ${gen}/hki_isas.c ${gen}/hki_algos.c ${gen}/hki_codecs.c ${gen}/hki_transports.c)
# The GPU kernels, as a string.
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS src/codec/kernels.ptx)
file(READ ${PROJECT_SOURCE_DIR}/src/codec/kernels.ptx ptx)
string(REPLACE "\"" "\\\"" ptx "${ptx}")
string(REPLACE "\n" "\\n\"\n\"" ptx "${ptx}")
file(CONFIGURE OUTPUT ${gen}/hki_kernels_ptx.c CONTENT "const char hki_kernels_ptx[] = \"@ptx@\";\n"
     @ONLY NEWLINE_STYLE UNIX)
list(APPEND GENERATED ${gen}/hki_kernels_ptx.c)
# Payload code is worth the vectorizer; each instruction set is one file compiled for it.
file(GLOB KERN_SOURCES CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/src/kern/*.c
     ${PROJECT_SOURCE_DIR}/src/codec/*.c ${PROJECT_SOURCE_DIR}/src/train/local_sgd.c
     ${PROJECT_SOURCE_DIR}/src/train/factors.c)
# To track their variables for a debugger would take a quarter of their compile time.
set(vectorize -fno-var-tracking)
if(NOT HOCKET_SANITIZE) # whose checks keep loops from being vectorized
  list(APPEND vectorize $<$<NOT:$<CONFIG:Debug>>:-O3>)
endif()
set_source_files_properties(${KERN_SOURCES} PROPERTIES COMPILE_OPTIONS "${vectorize}")
if(CMAKE_SYSTEM_PROCESSOR MATCHES "x86_64|AMD64")
  set_source_files_properties(${PROJECT_SOURCE_DIR}/src/kern/isa_avx2.c
                              PROPERTIES COMPILE_OPTIONS "${vectorize};-mavx2;-mf16c")
  set_source_files_properties(${PROJECT_SOURCE_DIR}/src/kern/isa_avx512.c
                              PROPERTIES COMPILE_OPTIONS "${vectorize};-mavx512f;-mavx512bw")
endif()

find_package(Threads REQUIRED)
add_library(hocket_objects OBJECT ${HOCKET_SOURCES} ${GENERATED})
target_include_directories(hocket_objects PUBLIC ${PROJECT_SOURCE_DIR}/include
                           PRIVATE ${PROJECT_SOURCE_DIR}/src)
target_compile_definitions(hocket_objects PRIVATE _GNU_SOURCE HOCKET_BUILD)
# Else a change anywhere moves the hot functions, and 32 KiB take up to 15 % longer by chance.
target_compile_options(hocket_objects PRIVATE -falign-functions=64)
if(HOCKET_FAULTS)
  target_compile_definitions(hocket_objects PRIVATE HOCKET_FAULTS)
endif()
add_library(hocket SHARED $<TARGET_OBJECTS:hocket_objects>)
add_library(hocket_static STATIC $<TARGET_OBJECTS:hocket_objects>)
# The soname is fixed: releases only add to the ABI.
set_target_properties(hocket PROPERTIES VERSION ${PROJECT_VERSION} SOVERSION 0)
set_target_properties(hocket_static PROPERTIES OUTPUT_NAME hocket)
add_library(hocket::hocket ALIAS hocket) # the names that find_package(hocket) gives too
add_library(hocket::static ALIAS hocket_static)
foreach(t hocket hocket_static)
  target_include_directories(${t} PUBLIC $<BUILD_INTERFACE:${PROJECT_SOURCE_DIR}/include>)
  target_link_libraries(${t} PUBLIC Threads::Threads ${CMAKE_DL_LIBS} m)
endforeach()

# The Python binding also uses internal functions and structs. So what HKI_EXPORT marks has a symbol
# version that names these headers, and the loader refuses a binding from other sources.
file(GLOB_RECURSE headers CONFIGURE_DEPENDS src/*.h include/*.h)
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${headers})
set(digest "")
foreach(header ${headers})
  file(MD5 ${header} own)
  string(MD5 digest "${digest}${own}")
endforeach()
file(CONFIGURE OUTPUT ${gen}/private.map CONTENT "HOCKET_PRIVATE_${digest} { global: hki_*; };\n"
     NEWLINE_STYLE UNIX)
set_property(TARGET hocket PROPERTY LINK_DEPENDS ${gen}/private.map)
# With these, an export costs the library's own calls nothing.
target_link_options(hocket PRIVATE LINKER:--version-script=${gen}/private.map,-Bsymbolic)
target_compile_options(hocket_objects PRIVATE -fno-semantic-interposition)
