# libhocket.so.0.2, for programs linked against release 0.2: an empty library that depends on
# libhocket.so.0. A symbolic link is not enough, because ldconfig indexes libraries by soname. The
# file name sorts after libhocket.so.0.2.0, so ldconfig prefers it to a leftover of that release.
set(soname_0_2 libhocket.so.0.2)
file(CONFIGURE OUTPUT ${gen}/soname_0_2.c CONTENT "typedef int empty;\n")
add_library(hocket_0_2 MODULE ${gen}/soname_0_2.c)
set_target_properties(hocket_0_2 PROPERTIES OUTPUT_NAME ${soname_0_2} PREFIX "" SUFFIX ".99"
                      INSTALL_RPATH "$ORIGIN" BUILD_WITH_INSTALL_RPATH ON)
target_link_options(hocket_0_2 PRIVATE LINKER:-soname,${soname_0_2},--no-as-needed)
target_link_libraries(hocket_0_2 PRIVATE hocket)
set(link_0_2 $<TARGET_FILE_DIR:hocket_0_2>/${soname_0_2})
add_custom_command(TARGET hocket_0_2 POST_BUILD VERBATIM COMMAND
                   ${CMAKE_COMMAND} -E create_symlink $<TARGET_FILE_NAME:hocket_0_2> ${link_0_2})
install(TARGETS hocket_0_2 LIBRARY DESTINATION ${CMAKE_INSTALL_LIBDIR})
install(FILES ${link_0_2} DESTINATION ${CMAKE_INSTALL_LIBDIR})
