/* SPDX-License-Identifier: Apache-2.0
 * Decides how much the traces of a process may still write: up to HOCKET_TRACE_BYTES together, and
 * while their disk has room. They all stop at once, and for good. A process starts afresh when it
 * traces to another folder. No function waits for a lock, since exit() flushes the traces. */
#ifndef HKI_TRACE_BUDGET_H
#define HKI_TRACE_BUDGET_H

#include "base/base.h"

/* Announces a file of a communicator with that many ranks, which may all write to this disk. */
void hki_trace_budget_open(const char *folder, uint32_t ranks);
/* Takes up to `bytes` for the file at `path`, which has `file_bytes`, and returns how many it may
 * write now. Returns 0 if the traces have stopped. The call that stops them logs a warning. */
size_t hki_trace_budget_take(const char *path, uint64_t file_bytes, size_t bytes, uint32_t rank);
/* Returns why they have stopped, as an HK_COUNTER_STOPPED_* name, or NULL. */
const char *hki_trace_budget_stop(void);

#endif
