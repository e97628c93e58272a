/* SPDX-License-Identifier: Apache-2.0
 * Process-wide state, private to the engine's files. */
#ifndef HKI_ENGINE_PROCESS_H
#define HKI_ENGINE_PROCESS_H

#include "engine/engine.h"

typedef struct hki_process_state {
    hki_lock lock; /* held across fork(); also guards the mapping of the launcher's files */
    hki_engine *engine;
} hki_process_state;
extern hki_process_state hki_process;

/* Returns the header of that segment if it is in the launcher's file, or NULL. */
hki_segment_head *hki_launcher_find_head(hki_engine *, uint64_t token);
void hki_fork_install_handlers(void);

#endif
