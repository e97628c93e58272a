/* SPDX-License-Identifier: Apache-2.0
 * The outputs of `hocket top`: a full-screen display on the terminal of standard output, and the
 * text exposition format of Prometheus. */
#ifndef HOCKET_TOP_H
#define HOCKET_TOP_H

#include "why/view.h"

/* Switches to the alternate screen. The terminal is restored at exit, on fatal signals and while
 * the process is suspended. */
void terminal_open(void);
void terminal_size(int *rows, int *columns);
/* Replaces the screen by the lines of `text` that fit. The first line is highlighted. */
void terminal_draw(const char *text);
/* Waits for a key, a change of size, or the time. Returns false if the user quits. */
bool terminal_wait(int ms);

/* `link` is as for view_row_of. */
void prometheus_write(const cause *jobs, size_t n, uint64_t link, FILE *to);

#endif
