/* SPDX-License-Identifier: Apache-2.0
 * Records that SIGTERM has ended the process. A launcher sends it to the survivors of a crash,
 * often before they have noticed anything. So the rank without this mark is the one that crashed.
 */
#ifndef HKI_SIGTERM_H
#define HKI_SIGTERM_H

#include "base/base.h"

/* If SIGTERM has its default action, makes it set `*mark` first. */
void hki_sigterm_watch(uint32_t *mark);
/* Call it before `mark` is freed. */
void hki_sigterm_forget(const uint32_t *mark);
/* Returns false if the program handles or ignores the signal. */
bool hki_sigterm_is_watched(void);

#endif
