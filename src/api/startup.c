/* SPDX-License-Identifier: Apache-2.0
 * hk_announce_startup: opens the flight record before the first communicator. */
#include "base/wire.h"
#include "comm/comm.h"

HK_API void hk_announce_startup(const char *stage, const char *job, int rank, int ranks,
                                int first_local_rank, int local_ranks)
{
    if (hki_in_callback()) return;
    hki_engine *e = stage ? hki_engine_get(&(hk_status){0}, (char[160]){0}) : hki_engine_present();
    if (!e) return;
    hki_lock_take(&e->lock);
    hk_flight_header *h = &e->recorder.record->header;
    const bool was_starting = e->is_starting, had_comm = e->recorder.record->comms->status.version;
    e->is_starting = stage;
    hki_recorder_update(&e->recorder, hki_now_ns());
    if (stage) hki_put_text((uint8_t *)h->stage, stage, sizeof h->stage);
    if (stage && !was_starting) h->stage_ns = h->now.at_ns;
    if (!stage && had_comm) h->stage_ns = 0; /* a record of a failed start keeps its stage */
    if (job && !h->ranks && rank >= 0 && rank < ranks) {
        h->job = h->startup_key = hki_hash_bytes((uint64_t)ranks, job, strlen(job));
        h->first_local_rank = (uint32_t)first_local_rank;
        h->local_ranks = (uint32_t)hki_max(local_ranks, 0);
        h->rank = (uint32_t)rank;
        h->ranks = (uint32_t)ranks;
    }
    hki_lock_give(&e->lock);
    if (was_starting) hki_engine_put(e);
    if (!stage) hki_engine_put(e);
}
