/* SPDX-License-Identifier: Apache-2.0
 * Checks the settings of a PyTorch program against the traced phases of its steps. */
#ifndef HOCKET_TRACE_CHECKS_SETTINGS_H
#define HOCKET_TRACE_CHECKS_SETTINGS_H

#include "common/checklist.h"
#include "doctor/trace_checks_network.h"

/* Adds an item for each setting that applies, if the trace has enough training steps. Returns the
 * predicted speedup of all their remedies. `network` is zero if no collectives repeat. */
double trace_check_settings(const trace_job *, const trace_analysis *, const trace_network *network,
                            checklist *);

#endif
