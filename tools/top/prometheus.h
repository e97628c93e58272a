/* SPDX-License-Identifier: Apache-2.0
 * Writes the state of jobs in the text exposition format of Prometheus. */
#ifndef HOCKET_TOP_PROMETHEUS_H
#define HOCKET_TOP_PROMETHEUS_H

#include "why/view.h"

/* `link` is as for view_row_of. */
void prometheus_write(const cause *jobs, size_t n, uint64_t link, FILE *to);

#endif
