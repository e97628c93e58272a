/* SPDX-License-Identifier: Apache-2.0
 *
 * Counts are parameters of a plan: its steps depend only on which blocks are empty. In all
 * functions the call differs from the plan's only in its count, counts and displacements, and the
 * plan was built by an algorithm that would cut both into as many parts. */
#ifndef HKI_RESIZE_H
#define HKI_RESIZE_H

#include "plan/plan.h"

/* Returns whether the call has the plan's counts and displacements. */
bool hki_plan_has_counts(const hki_plan *, const hki_call *);
/* Returns whether the call's plan is known to have the same steps. */
bool hki_plan_resizable(const hki_plan *, const hki_call *);
/* Turns a resizable plan into that of the call, without allocating. Returns false if the operands
 * of a step then differ in length; the plan is then unusable. */
bool hki_plan_resize(hki_plan *, const hki_call *);

#endif
