/* SPDX-License-Identifier: Apache-2.0
 *
 * For programs that train one model on several ranks: gradient buckets, and below them local SGD,
 * which communicates less often. docs/guides/slow-networks.md explains who needs which.
 *
 * Gradient buckets average many small gradients by a few large all_reduces, and start these while
 * backward still runs.
 *
 *     // In forward order, the same on all ranks:
 *     hk_param params[] = {{64 * 64, HK_F32, "w1"}, {64, HK_F32, "b1"}, ...};
 *     hk_buckets_create(comm, params, n, NULL, &b);
 *     for each step {
 *         hk_buckets_zero(b);              // only if backward adds to the gradients
 *         for each parameter i, in backward {
 *             write the gradient to hk_buckets_gradient(b, i);
 *             hk_buckets_ready(b, i);
 *         }
 *         hk_buckets_finish(b);            // every gradient is now the average over all ranks
 *         optimizer step
 *     }
 *     hk_buckets_free(b);                  // before hk_comm_destroy
 *
 * Rules
 *   - All ranks call hk_buckets_create, _set_bytes, _finish and _check, in the same order.
 *   - Several threads may call hk_buckets_ready at once, in any order of parameters. It never waits
 *     for another rank, but can block while the progress thread drains data that has arrived.
 *   - Do not call other operations on the same communicator between the first hk_buckets_ready and
 *     the end of hk_buckets_finish. hk_comm_dup creates another communicator for them.
 *   - After the first step, hocket allocates memory only for new TCP connections.
 *   - After a communication error, free the buckets and destroy the communicator.
 *
 * Gradients stay inside the buckets, so nothing is copied. A bucket is one all_reduce in place.
 * Backward computes the gradients of the last layer first, so buckets are filled in reverse order.
 * Bucket k starts when bucket k-1 has started and all its own parameters are ready. So the order is
 * the same on all ranks.
 *
 * The functions return a status as in hocket.h, and hk_buckets_last_error returns the message. */
#ifndef HOCKET_TRAIN_H
#define HOCKET_TRAIN_H

#include <hocket/hocket.h>

#ifdef __cplusplus
extern "C" {
#endif

typedef struct hk_buckets hk_buckets;

typedef struct hk_param {
    size_t count; /* elements of the gradient */
    hk_dtype dtype;
    const char *name; /* for error messages, copied; NULL: they name the number only */
} hk_param;

/* Settings, the same on all ranks. Zero means the default, except for op. Start from
 * HK_BUCKETS_INIT. */
typedef struct hk_buckets_config {
    size_t size;         /* sizeof(hk_buckets_config) */
    size_t bucket_bytes; /* A bucket is full when it holds this much, so it holds less than twice as
                          * much. A parameter of this size gets its own bucket. 0: a sixteenth of
                          * all gradients, at least 512 KiB and at most 4 MiB */
    size_t first_bytes;  /* The largest size of the bucket that starts last. It is small, because no
                          * computation hides its time. 0: 1 MiB. Never more than bucket_bytes */
    hk_redop op;         /* HK_AVG or HK_SUM */
    int allow_unused;    /* not 0: a parameter that was not marked ready is no error */
    int check_hash;      /* not 0: hk_buckets_finish ends with hk_buckets_check */
    const char *wire; /* how gradients travel between hosts: a wire format, "auto" or "off", as in
                       * hk_options. Parameters with less than 1024 elements travel exactly. NULL:
                       * as the communicator says, but the bucket that starts last travels exactly
                       * if it has at most 1 MiB and allow_unused is 0 */
    int no_feedback;  /* not 0: what a wire format loses is lost. By default it is added to the
                       * gradients of the next step, and takes 4 bytes for each element */
} hk_buckets_config;
#define HK_BUCKETS_INIT                                                                            \
    {                                                                                              \
        sizeof(hk_buckets_config), 0, 0, HK_AVG, 0, 0, NULL, 0                                     \
    }

/* Creates the buckets for n parameters. If it fails on one rank, it fails on all. If the parameters
 * or settings of two ranks differ, it returns HK_INVALID and names the first difference. On failure
 * *buckets is NULL. */
HK_API hk_status hk_buckets_create(hk_comm *comm, const hk_param *params, size_t n,
                                   const hk_buckets_config *config, hk_buckets **buckets);
/* Changes the sizes (0: the default), before the first parameter is marked ready. The gradients
 * move and are zero: call hk_buckets_gradient again. HK_INVALID: a state was loaded. */
HK_API hk_status hk_buckets_set_bytes(hk_buckets *b, size_t bucket_bytes, size_t first_bytes);
/* Waits for the buckets that have started, and frees all. Call it before hk_comm_destroy. NULL is
 * allowed. */
HK_API hk_status hk_buckets_free(hk_buckets *b);

/* Returns the address of the gradient of parameter i, aligned to 64 bytes and zero at first. NULL:
 * the parameter does not exist. Do not touch the gradient between hk_buckets_ready and the end of
 * hk_buckets_finish. */
HK_API void *hk_buckets_gradient(hk_buckets *b, size_t i);
/* Sets all gradients to zero. Call it only between steps. */
HK_API hk_status hk_buckets_zero(hk_buckets *b);

/* Says that the gradient of parameter i is complete. Returns HK_INVALID if the parameter does not
 * exist or was marked before in this step; then nothing has changed. */
HK_API hk_status hk_buckets_ready(hk_buckets *b, size_t i);
/* Ends the step: waits until all buckets are reduced.
 * If a rank has not marked a parameter, its gradient counts as zeros there. Then every rank returns
 * HK_INVALID and names the parameter and the ranks, unless allow_unused is set. The gradients are
 * reduced all the same, and you can continue with the next step.
 * HK_NO_MEMORY: a bucket could not be started. The step has not ended: call it again. */
HK_API hk_status hk_buckets_finish(hk_buckets *b);

/* Accumulates gradients over several micro-batches. After hk_buckets_no_sync(b, 1) nothing is sent,
 * and backward adds to the gradients. Call hk_buckets_no_sync(b, 0) before the last micro-batch.
 * Call it only between steps, and in the same way on all ranks. A parameter is unused only if no
 * micro-batch since the last reduction has marked it. */
HK_API hk_status hk_buckets_no_sync(hk_buckets *b, int on);
/* Checks that all ranks have the same gradients, bit for bit. This is so after a hk_buckets_finish
 * that reduced. HK_INVALID names a rank whose gradients differ. */
HK_API hk_status hk_buckets_check(hk_buckets *b);
/* Clears this rank's error feedback. Call it between steps if you discard a step's gradients.
 * hk_buckets_finish does so itself if a gradient is not finite. */
HK_API hk_status hk_buckets_reset_feedback(hk_buckets *b);

/* The state for a checkpoint: what the wire format has lost on this rank and the next step will
 * add. Each rank saves and loads its own, between steps, with `bytes` from hk_buckets_state_bytes.
 * A program that loads it goes on as if there had been no break. HK_INVALID: it belongs to other
 * parameters, settings, sizes or another rank, or has a newer format; nothing has changed. */
HK_API size_t hk_buckets_state_bytes(const hk_buckets *b);
HK_API hk_status hk_buckets_save(hk_buckets *b, void *state, size_t bytes);
HK_API hk_status hk_buckets_load(hk_buckets *b, const void *state, size_t bytes);

/* Returns the message of the calling thread's last error in these functions: rank, parameter, cause
 * and remedy. */
HK_API const char *hk_buckets_last_error(void);

typedef struct hk_buckets_info_t {
    size_t size; /* in: sizeof(hk_buckets_info_t) */
    size_t parameters, buckets;
    uint64_t bytes;    /* reduced in each step: gradients and their alignment */
    uint64_t steps;    /* steps that reduced, so far */
    uint64_t launched; /* all_reduces so far */
} hk_buckets_info_t;
HK_API hk_status hk_buckets_info(hk_buckets *b, hk_buckets_info_t *info);

typedef struct hk_bucket_info_t {
    size_t size; /* in: sizeof(hk_bucket_info_t) */
    hk_dtype dtype;
    size_t bytes; /* of gradients */
    size_t parameters;
    const size_t *list; /* their numbers, in the order of backward; valid until hk_buckets_set_bytes
                         * or _free */
    int shared;         /* 1: the memory comes from hk_mem_alloc; 0: that was refused */
} hk_bucket_info_t;
/* Describes bucket k, in the order in which buckets start. */
HK_API hk_status hk_buckets_bucket(hk_buckets *b, size_t k, hk_bucket_info_t *info);

/* ---- Local SGD and DiLoCo: ranks that communicate every H steps only
 *
 * Each rank trains by itself, with any optimizer. After `every` steps the ranks meet: the average
 * of what they have moved since the last meeting is a gradient for an outer optimizer, SGD with
 * momentum, and all go on from its result. With lr 1 and no momentum that is the average of the
 * parameters.
 *
 *     hk_local_sgd_config c = HK_DILOCO_INIT;   // or HK_LOCAL_SGD_INIT
 *     c.every = 100;
 *     hk_local_sgd_create(comm, params, values, n, &c, &l);  // values[i]: address of parameter i
 *     for each epoch {
 *         for each step {
 *             forward, backward, optimizer step, all without communication
 *             hk_local_sgd_step(l, NULL);
 *         }
 *         hk_local_sgd_finish(l);          // all ranks have the same parameters now
 *     }
 *     hk_local_sgd_free(l);                // before hk_comm_destroy
 *
 * Only one thread at a time may use the object. hk_buckets_last_error returns its messages too. */

typedef struct hk_local_sgd hk_local_sgd;

/* Settings, the same on all ranks. Start from one of the lines below, and set `every`. */
typedef struct hk_local_sgd_config {
    size_t size;         /* sizeof(hk_local_sgd_config) */
    uint64_t every;      /* steps from one meeting to the next, at least 1 */
    uint64_t warmup;     /* so many steps at the beginning are each followed by a plain average */
    double lr, momentum; /* of the outer optimizer */
    int nesterov;        /* not 0: Nesterov's momentum */
    const char *wire;    /* as in hk_options, for the differences; copied. NULL: the
                          * communicator's */
} hk_local_sgd_config;
#define HK_LOCAL_SGD_INIT                                                                          \
    {                                                                                              \
        sizeof(hk_local_sgd_config), 0, 0, 1, 0, 0, NULL                                           \
    }
#define HK_DILOCO_INIT                                                                             \
    {                                                                                              \
        sizeof(hk_local_sgd_config), 0, 0, 0.7, 0.9, 1, NULL                                       \
    }

/* All ranks call it, with the same list of parameters of floating-point types. values[i] is the
 * address of parameter i, which stays yours and must exist until hk_local_sgd_free. All ranks get
 * rank 0's values. If it fails on one rank, it fails on all, and *l is NULL. */
HK_API hk_status hk_local_sgd_create(hk_comm *comm, const hk_param *params, void *const *values,
                                     size_t n, const hk_local_sgd_config *config, hk_local_sgd **l);
/* Call it after each step of the inner optimizer. It communicates only when a meeting is due. *met
 * (NULL is allowed) is then 1, and all ranks have the same parameters. On failure the parameters
 * are as before. HK_NO_MEMORY: call it again. HK_INVALID: only some ranks have loaded weights, or
 * their states are not those of one checkpoint. */
HK_API hk_status hk_local_sgd_step(hk_local_sgd *l, int *met);
/* Ends an epoch, or the training: meets until all ranks have called it. So ranks may make different
 * numbers of steps. In the average of a meeting, only ranks count that have made a step since the
 * last one. */
HK_API hk_status hk_local_sgd_finish(hk_local_sgd *l);
/* Restarts from rank 0's present parameters, without outer momentum. All ranks call it after the
 * program has replaced the weights. Otherwise the jump may count as an outer gradient. */
HK_API hk_status hk_local_sgd_reset(hk_local_sgd *l);
/* Turns this rank's detection of replaced weights on (the default) or off. If it is off on all
 * ranks, every change of the weights counts as training. A saved state does not record it. */
HK_API hk_status hk_local_sgd_detect_replacement(hk_local_sgd *l, int on);

/* The state for a checkpoint: this rank's parameters, what the outer optimizer knows, and the
 * number of steps. A rank that loads it goes on as if there had been no break. Load it after
 * hk_local_sgd_create, on all ranks. `bytes` is hk_local_sgd_state_bytes. HK_INVALID: the state
 * belongs to other parameters, is damaged or has a newer format; nothing has changed. */
HK_API size_t hk_local_sgd_state_bytes(const hk_local_sgd *l);
HK_API hk_status hk_local_sgd_save(const hk_local_sgd *l, void *state, size_t bytes);
HK_API hk_status hk_local_sgd_load(hk_local_sgd *l, const void *state, size_t bytes);

/* Sends nothing. NULL is allowed. */
HK_API hk_status hk_local_sgd_free(hk_local_sgd *l);

#ifdef __cplusplus
}
#endif
#endif
