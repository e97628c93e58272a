/* SPDX-License-Identifier: Apache-2.0
 * Lets processes join a running job through HOCKET_JOIN_DIR (comm/recovery/join_dir.h). The
 * engine's lock is not held, and a failure sets the text of hk_last_error(NULL). */
#ifndef HKI_JOIN_H
#define HKI_JOIN_H

#include "comm/comm.h"

/* Checks HOCKET_JOIN and HOCKET_JOIN_DIR. Sets `joins` if this process is to call hki_comm_join. */
hk_status hki_join_settings(bool *joins);
/* Waits until hki_comm_admit admits this process. */
hk_status hki_comm_join(hk_comm **, const hk_config *);
/* Implements hk_comm_admit. */
hk_status hki_comm_admit(hk_comm *, uint32_t max_ranks, hk_comm **);

#endif
