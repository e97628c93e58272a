/* SPDX-License-Identifier: Apache-2.0
 *
 * Keeps the plans of earlier calls, found by the arguments of the calls. It is a set-associative
 * cache that replaces the least recently used entry. A call with other counts of a similar size
 * resizes an entry that is not in use (plan/resize.h). A new plan is built in the memory of the
 * entry that it replaces. The engine's lock is held. */
#ifndef HKI_PLAN_CACHE_H
#define HKI_PLAN_CACHE_H

#include "algo/algo.h"
#include "exec/part.h"
#include "plan/signature.h"
#include "tune/choose.h"

#define HKI_EXACT_COUNTS UINT8_MAX /* the size class of hki_cache_get_exact */

/* The arguments of a call, without its counts. */
typedef struct hki_key {
    uint8_t op, dtype, size_class;
    uint8_t form; /* in_place, phase and the flags */
    uint32_t root;
    uintptr_t redop;
    int64_t tag;
    const hki_codec *codec;
    hki_wish wish; /* the choice is made when the plan is built */
} hki_key;

/* One of the two rounds of a plan, which can run on channels of their own: see channel.c. */
typedef struct hki_round {
    hki_plan plan;
    hki_program program;
} hki_round;

typedef struct hki_entry {
    hki_key key;
    uint64_t used; /* clock of last use, 0 = empty */
    uint32_t pins;
    const hki_algo *algo;
    hki_size_range sizes; /* for which that algorithm is chosen */
    hki_plan plan;
    hki_program program;
    hki_split split;
    double site_gain;  /* hki_site_gain, on rank 0 */
    hki_round *rounds; /* two, or NULL */
    const hki_algo *usual; /* `algo`, unless the plan is decoupled */
    hki_decoupling decoupling;
    hki_round *tree;       /* with HKI_VOTED, what runs if a rank is late */
    uint32_t failed_votes; /* in a row, on the root */
    hki_signature signature;
    uint64_t seed, fingerprint; /* of the signature; without sequence */
    /* Unique in the communicator, and new after each build or resize: tells a changed entry from
     * the one that was remembered. */
    uint64_t built;
    uint64_t first_built; /* its value after the last build */
    bool prepared;  /* working memory for it was provided */
    bool may_split; /* it has a block that is split */
    bool is_gated;  /* it may send to a local rank only once that has entered the call */
    bool needs_task; /* it is split, gated or voted: it has no fast path, and never sends ahead */
    bool stray;     /* not in the cache: freed after use */
} hki_entry;

#define HKI_CACHE_SETS 64
#define HKI_CACHE_WAYS 4

/* Plans that were used: sets of HKI_CACHE_WAYS. */
typedef struct hki_cache {
    uint64_t uid; /* of the communicator */
    size_t slot_bytes;
    uint32_t link; /* MB/s of the slowest link between hosts; 0: not known */
    hki_where where;
    const hki_tuned *tuned; /* what was measured on this machine; NULL: nothing */
    bool strict; /* results must not depend on the choice of an algorithm */
    bool relaxed; /* they may depend on measured rates and round trips */
    bool ranks_are_threads;
    size_t split_bytes[2]; /* of a large call, without and with a codec; 0: none is split */
    uint32_t split_parts, split_streams; /* see hki_split; the most TCP streams of any rank */
    hki_entry *entries[HKI_CACHE_SETS][HKI_CACHE_WAYS];
    uint64_t clock, builds, resizes;
} hki_cache;

/* Sets the call's reference, and calls hki_choose with the communicator's settings. Between hosts,
 * the call's model becomes its layout. */
hk_status hki_cache_choose(const hki_cache *, hki_call *, hki_wish, const hki_algo **,
                           char error[160]);
/* The plan for a call, by an algorithm that is wished. It is pinned: it stays
 * until hki_cache_unpin. NULL with status and text: HK_NO_MEMORY or HK_UNSUPPORTED. */
hki_entry *hki_cache_get(hki_cache *, const hki_call *, hki_wish wish, int tag, hk_status *,
                         char error[160]);
/* The same for requests. How many are in flight together depends on timing, so each count keeps an
 * entry of its own until it is replaced, and a training step allocates only the first time. */
hki_entry *hki_cache_get_exact(hki_cache *, const hki_call *, hki_wish wish, int tag, hk_status *,
                               char error[160]);
/* Resizes an entry for a call that differs from its own only in counts. Returns false if it cannot;
 * then the entry may be empty. */
bool hki_cache_resize(hki_cache *, hki_entry *, const hki_call *);
/* Gives up one pin. The entry may be gone after this, or another call's. */
void hki_cache_unpin(hki_entry *);
/* Makes later calls build new plans. Pinned entries stay valid for their tasks. */
void hki_cache_invalidate(hki_cache *);
void hki_cache_free(hki_cache *); /* nothing is pinned */

#endif
