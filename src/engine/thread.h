/* SPDX-License-Identifier: Apache-2.0
 *
 * The progress thread of an engine, and how callers hand unfinished work over to it. The engine's
 * lock is held unless a function says otherwise. */
#ifndef HKI_ENGINE_THREAD_H
#define HKI_ENGINE_THREAD_H

#include "base/export.h"

#include <pthread.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct hki_engine;

/* Predicts whether a caller returns promptly for requests of one size class. */
typedef struct hki_predictor {
    uint32_t streak;  /* consecutive batches for which it did */
    uint32_t backoff; /* doubles the streak that is required */
} hki_predictor;

/* A batch lasts from a request until no operation is unfinished. */
typedef struct hki_handover {
    hki_predictor predictors[2]; /* for batches without and with a large request */
    bool open, large, late;      /* of the current batch */
    uint32_t returns;            /* consecutive prompt ones within it */
    uint64_t left_us;            /* when a caller last left, if that is timed; 0 once it is back */
    uint64_t thread_cpu_ns;      /* the progress thread's CPU time by then, unless it was lazy */
} hki_handover;

typedef struct hki_progress {
    pthread_t id;
    bool started, resting, stop;
    bool lazy;     /* the caller is expected back before a wakeup would pay */
    bool polling;  /* it rests only briefly, so a lazy handover need not wake it */
    bool deferred; /* the next handover is: see hki_progress_defer */
    bool defers;   /* a caller has tried to, since the thread began to rest */
    bool rests_for_ever;
    uint32_t handovers; /* counts the calls that left unfinished work behind */
    hki_handover handover;
    _Atomic uint32_t work; /* grows when there may be something to do: it rests on this word */
} hki_progress;

/* Lets a caller sleep while other threads make progress for it. */
typedef struct hki_completion {
    _Atomic uint32_t *word; /* 1 while it sleeps: whoever ends the wait clears and wakes it */
    uint64_t after_us;      /* for so long, the caller makes progress itself */
} hki_completion;

/* ---- handover.c */
/* Tells the policy that a caller is about to issue, test or wait for an operation. */
HKI_EXPORT void hki_progress_enter(struct hki_engine *);
/* Tells it that the caller issues a request of this size. Sets `lazy`. */
void hki_progress_request(struct hki_engine *, size_t bytes);
/* Tells it that the caller will wait for the request that it issues next. Returns true if waits
 * have been long, so that a wakeup and a first poll would be in vain. The next handover then wakes
 * nobody. In case no wait follows, the thread then wakes a few times a second. */
bool hki_progress_defer(struct hki_engine *);
/* Something is unfinished: if nobody makes progress on it, the progress thread must. */
HKI_EXPORT void hki_progress_need(struct hki_engine *);
/* The same without a system call, except to wake the thread once. */
void hki_progress_need_after_poll(struct hki_engine *);
/* Wakes the thread at once, for work that no caller may wait for. */
HKI_EXPORT void hki_progress_need_now(struct hki_engine *);
/* The same from anywhere, without the lock. */
void hki_progress_poke(struct hki_engine *);
/* For the thread: returns whether the caller that left unfinished work is still expected back. */
bool hki_progress_caller_returns(struct hki_engine *);
uint64_t hki_progress_cpu_ns(const struct hki_engine *); /* CPU time of the thread so far */
/* Has the progress thread nothing to do? arg: the engine. */
bool hki_progress_relieved(void *arg);

#endif
