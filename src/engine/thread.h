/* SPDX-License-Identifier: Apache-2.0
 *
 * The progress thread of an engine, and how callers hand unfinished work over to it. The engine's
 * lock is held unless a function says otherwise. */
#ifndef HKI_ENGINE_THREAD_H
#define HKI_ENGINE_THREAD_H

#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>

struct hki_engine;

typedef struct hki_progress {
    pthread_t id;
    bool started, resting, stop;
    bool lazy;             /* the program tends to wait for a request right after issuing it */
    bool polling;          /* it rests only briefly, so a lazy handover need not wake it */
    uint32_t handovers;    /* counts the calls that left unfinished work behind */
    uint64_t left_us;      /* when the last of them returned; 0 once a caller has waited */
    _Atomic uint32_t work; /* grows when there may be something to do: it rests on this word */
} hki_progress;

/* Something is unfinished: if nobody makes progress on it, the progress thread must. */
void hki_progress_need(struct hki_engine *);
/* The same from anywhere, without the lock. */
void hki_progress_poke(struct hki_engine *);
/* Wakes the thread at once, for work that is large or that no caller will wait for. */
void hki_progress_need_now(struct hki_engine *);
/* Tells the handover policy that a caller begins to wait for a request. */
void hki_progress_awaited(struct hki_engine *);
/* Returns whether a caller that has left unfinished work is expected back in a moment. */
bool hki_progress_caller_returns(const struct hki_engine *);
/* Has the progress thread nothing to do? arg: the engine. */
bool hki_progress_relieved(void *arg);

#endif
