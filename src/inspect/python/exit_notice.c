/* SPDX-License-Identifier: Apache-2.0
 * Prints a notice at the exit of a Python program, unless the program has failed. */
#include "os/exit.h"

#include <hocket/unstable/python.h>
#include <stdio.h>

static char notice[256];

static void print_notice(void *unused, int status)
{
    if (!status) fputs(notice, stderr);
}

HK_API void hk_tool_python_print_on_success(const char *line)
{
    snprintf(notice, sizeof notice, "%s", line);
    hki_at_exit(print_notice);
}
