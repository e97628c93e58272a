/* SPDX-License-Identifier: Apache-2.0
 * Finds the DataLoader workers of a late rank. They have no flight record, so this uses py-spy. */
#ifndef HOCKET_WHY_LOADER_WORKERS_H
#define HOCKET_WHY_LOADER_WORKERS_H

#include "why/cause.h"

/* Adds their pids and lines to the advice, or else the commands that show them. */
void loader_workers_advise(cause *);

#endif
