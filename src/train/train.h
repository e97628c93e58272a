/* SPDX-License-Identifier: Apache-2.0
 *
 * Gradient buckets, built on the public API. layout.c assigns the parameters to buckets, once. In a
 * step, parameters are marked ready, buckets start in their order, and the end of the step waits
 * for all of them (step.c). agree.c has the small exchanges by which ranks compare parameters and
 * settings. wire.c decides what travels in a wire format, and keeps what that loses.
 *
 * One mutex guards everything below. Buckets start with the mutex held, because it protects their
 * order. No thread waits with the mutex held. */
#ifndef HKI_TRAIN_H
#define HKI_TRAIN_H

#include <hocket/train.h>

#include "base/base.h"

#include <pthread.h>

#define HKI_SENTENCE 1024

typedef struct hki_param {
    size_t count, bytes;
    hk_dtype dtype;
    char *name; /* NULL: none */
    bool ready; /* marked in this micro-batch */
    bool used;  /* marked since the last reduction */
    bool small; /* too small for the wire format of its type: it shares a bucket with such alone */
} hki_param;

typedef struct hki_bucket {
    hk_dtype dtype;
    uint8_t *memory;
    bool shared;     /* hk_mem_alloc's */
    size_t elements; /* all that is reduced: gradients on 64-byte boundaries, and in the last bucket
                        the flag */
    size_t bytes;    /* of gradients alone */
    const size_t *list;
    size_t n, pending; /* parameters; those not ready */
    hk_request *request;
    bool exact;      /* never in a wire format */
    float *residual; /* one for each element; NULL: what a wire format loses is lost */
    float *backup;   /* with allow_unused: residuals of unused parameters, before the reduction */
} hki_bucket;

typedef struct hki_grad_slot {
    size_t bucket, offset;
} hki_grad_slot;

typedef struct hki_bucket_layout {
    size_t bucket_bytes, first_bytes;
    hki_bucket *buckets;
    size_t n;
    hki_grad_slot *slots; /* by parameter */
    size_t *lists;        /* parameters by bucket, in the order of backward */
    uint8_t *flag; /* one element of the last bucket: not zero if a rank misses parameters. NULL:
                      nobody asks, or the bucket cannot carry it (layout.c) */
} hki_bucket_layout;

struct hk_buckets {
    pthread_mutex_t lock;
    hk_comm *comm;
    uint32_t rank, ranks;
    hk_redop op;
    bool allow_unused, check_hash;
    hki_param *params;
    size_t n;
    char *names;
    char wire[48];    /* "": the communicator's */
    double wire_bits; /* of a value */
    bool feedback;
    bool compressed;   /* this rank has used a codec at least once */
    bool uncompressed; /* overrides `wire` and the communicator's format */
    bool loaded;       /* residuals, before the first step */
    hki_bucket_layout layout;
    /* the step */
    bool no_sync, finishing;
    size_t marked, launched; /* parameters; buckets */
    hk_status failed;        /* communication failed in this step */
    char failure[HKI_SENTENCE];
    bool begun; /* a parameter was marked, once */
    uint64_t steps, launches;
    /* working memory of the agreements, so that no step allocates */
    uint64_t *hashes;  /* one for each parameter */
    uint64_t *by_rank; /* one for each rank */
    uint64_t *missing; /* ranks rows of `words` words of parameter bits */
    size_t words;
};

/* ---- error.c */
/* Keeps the sentence of a failure for the calling thread; b NULL: none known yet. Returns the
 * status. */
hk_status hki_train_error(const hk_buckets *b, hk_status, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
/* The same with the sentence of the hocket call that has just failed. */
hk_status hki_train_failed(const hk_buckets *b, hk_status, const char *during);
/* Returns HK_UNSUPPORTED if `at` is in the memory of a GPU. b may be NULL. */
hk_status hki_train_host_only(const hk_buckets *b, const char *call, const char *argument,
                              const void *at);
/* Takes the lock between steps. During a step, returns HK_INVALID without the lock. */
hk_status hki_buckets_lock_idle(hk_buckets *, const char *call);

/* ---- step.c */
hk_status hki_buckets_wait(hk_buckets *); /* for all that is launched; the lock is not held */

/* ---- layout.c */
/* Cuts the parameters and finds memory, zeroed; sizes of 0 are the default. False: out of memory,
 * and nothing was kept. */
bool hki_bucket_layout_make(hki_bucket_layout *, const hk_buckets *, size_t bucket_bytes,
                            size_t first_bytes);
void hki_bucket_layout_free(hki_bucket_layout *, hk_comm *); /* nothing is launched */

/* ---- wire.c */
/* Takes the settings; the parameters are known. */
void hki_buckets_settle_wire(hk_buckets *, const hk_buckets_config *);
/* Would gradients of this type travel in fewer bytes? */
bool hki_buckets_shorten(const hk_buckets *, hk_dtype);
/* Sets what all_reduces of the bucket need, before each. Returns `o`, or NULL: nothing. */
const hk_options *hki_buckets_options(const hk_buckets *, const hki_bucket *, hk_options *o);
/* Collective: does the communicator take the format? */
hk_status hki_buckets_check_wire(const hk_buckets *);

/* ---- feedback.c */
/* Saves the residual of parameter i, which this rank has not used, before its bucket starts. */
void hki_feedback_back_up(hk_buckets *b, size_t i);
/* Corrects the residuals after all buckets are reduced. Collective; the lock is not held. With
 * allow_unused it overwrites this rank's row of b->missing. */
hk_status hki_feedback_end_step(hk_buckets *b);

/* ---- state_version.c */
/* Returns HK_INVALID if `state` has a newer version of the format `magic`, and HK_UNSUPPORTED if it
 * is in the memory of a GPU. */
hk_status hki_state_version_check(const hk_buckets *b, const void *state, size_t bytes,
                                  uint64_t magic, const char *call);

/* ---- agree.c: collective, so the lock is not held, and every rank makes the same calls */
/* Do all ranks come with the same parameters, settings and sizes, and without a failure? `status`
 * is this rank's own so far, b its buckets so far (NULL if it has none) and l the layout to be
 * agreed on. */
hk_status hki_agree_same(hk_comm *, const hk_buckets *b, const hki_bucket_layout *l,
                         hk_status status);
/* Every rank's unused parameters are told to all; HK_INVALID with the sentence. b->missing holds
 * this rank's row. */
hk_status hki_agree_missing(hk_buckets *b);
/* Does any rank miss parameters? For layouts without a flag. */
hk_status hki_agree_any(hk_buckets *b, bool mine, bool *any);
hk_status hki_agree_gradients(hk_buckets *b);

#endif
