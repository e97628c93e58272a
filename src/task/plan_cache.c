/* SPDX-License-Identifier: Apache-2.0 */
#include "task/plan_cache.h"

#include "algo/order.h"
#include "net/shm/shm_area.h"
#include "plan/resize.h"
#include "tune/decoupling.h"
#include "tune/window.h"

#include <stdio.h>
#include <string.h>

enum { MIN_CHUNKS = 3, CHUNKS_PER_STREAM = 3, SPLIT_CHUNKS = 8, SPLIT_MESSAGE_BYTES = 64 << 10 };
enum { RING_READERS = 32 }; /* half the messages that a ring in shared memory can hold */

static uint64_t hash_counts(uint64_t h, const hki_call *c)
{
    const size_t *const vectors[] = {c->in_counts, c->in_displs, c->out_counts, c->out_displs};
    for (unsigned i = 0; i < HKI_COUNT(vectors); i++)
        if (vectors[i]) h = hki_hash_bytes(h, vectors[i], c->ranks * sizeof(size_t));
    return hki_mix(h, c->count);
}

/* Returns the size from which such a call is split, or 0 for none. */
static size_t least_split_bytes(const hki_cache *cache, const hki_call *c)
{
    if (!hki_op_moves(c->op) || (hki_op_reduces(c->op) && c->red.op == HKI_USER)) return 0;
    /* Short blocks would be in the first parts only, and so use few of the streams. */
    if (cache->split_streams > 1 && hki_agreed_counts(c)) return 0;
    return cache->split_bytes[c->codec != NULL];
}

/* Returns the size of a large call that all ranks know, or else 0. */
static size_t splittable_bytes(const hki_cache *cache, const hki_call *c)
{
    const size_t least = least_split_bytes(cache, c);
    if (!least || hki_op_own_counts(c->op)) return 0;
    return hki_choice_bytes(c) >= least ? hki_choice_bytes(c) : 0;
}

/* A worker channel has one stream. So where a link needs several, uneven parts would lose to one
 * thread, which stripes each message. */
static size_t least_split_chunks(const hki_cache *cache)
{
    return cache->split_streams > 1 ? CHUNKS_PER_STREAM * cache->split_parts : MIN_CHUNKS;
}

static hki_split split_of(const hki_cache *cache, const hki_program *g, const hki_call *c)
{
    const size_t least = least_split_bytes(cache, c);
    if (hki_op_own_counts(c->op) ? !least : !splittable_bytes(cache, c))
        return (hki_split){0, SIZE_MAX};
    const size_t share = hki_op_own_counts(c->op) ? least / c->ranks / g->elem_bytes : 0;
    return (hki_split){cache->split_parts,
                       hki_max(share, (least_split_chunks(cache) - 1) * g->w + 1)};
}

static size_t message_bytes(const hki_cache *cache, const hki_entry *e, const hki_call *c)
{
    const size_t usual = hki_message_bytes(
        c, cache->link, hki_window_slot_bytes(e->plan.call.slots, c->slots, cache->slot_bytes));
    const size_t block = c->layout && c->layout->hosts > 1 ? splittable_bytes(cache, c) / c->ranks
                                                           : 0;
    /* Shorter messages buffer less, so a sender of a rooted call could wait for more ranks. */
    if (!block || hki_op_rooted(c->op)) return usual;
    /* The blocks of many ranks would have too few chunks to be split. */
    const size_t codec_bytes = c->codec ? sizeof(float) * HKI_CODEC_PIECE * e->plan.span : 0,
                 striped_bytes = cache->split_streams * HKI_FRAGMENT_BYTES,
                 least = hki_max(hki_max(SPLIT_MESSAGE_BYTES, codec_bytes), striped_bytes);
    size_t bytes = usual;
    while (block / bytes < hki_max(SPLIT_CHUNKS, least_split_chunks(cache)) && bytes / 2 >= least)
        bytes /= 2;
    return bytes;
}

hk_status hki_cache_choose(const hki_cache *cache, hki_call *c, hki_wish wish,
                           const hki_algo **algo, char error[160])
{
    if (hki_call_model(c) && c->layout->hosts > 1) c->layout = hki_call_model(c);
    if (!cache->relaxed)
        c->reference = hki_choose_reference(c, cache->where, cache->tuned, wish, cache->strict);
    return hki_choose(c, cache->where, cache->tuned, wish, cache->strict, algo, error);
}

static void free_programs(hki_round **rounds, uint32_t n)
{
    for (uint32_t k = 0; *rounds && k < n; k++) {
        hki_program_fini(&(*rounds)[k].program);
        hki_plan_fini(&(*rounds)[k].plan);
    }
    hki_free(*rounds);
    *rounds = NULL;
}

static void free_rounds(hki_entry *e)
{
    free_programs(&e->rounds, 2);
    free_programs(&e->tree, 1);
}

/* A forced algorithm runs as it is. */
static hki_decoupling decoupling_of(const hki_cache *cache, const hki_entry *e, const hki_call *c)
{
    if (HKI_LIKELY(!c->gloo_waits) || (e->key.wish && e->key.wish < HKI_WISH_NOT))
        return HKI_COUPLED;
    return hki_decoupling_of(c, e->usual, hki_message_bytes(c, cache->link, cache->slot_bytes));
}

/* Returns false without memory. */
static bool build_tree(hki_entry *e, hki_call c)
{
    if (e->decoupling != HKI_VOTED) return true;
    c.decoupling = HKI_VOTED;
    e->failed_votes = 0;
    hki_round *r = e->tree = hki_alloc(sizeof *e->tree);
    return r && !hki_algo_plan(hki_decoupled_algo(&c), &c, &r->plan) &&
           !hki_plan_hazards(&r->plan) &&
           hki_program_init(&r->program, &r->plan, e->program.slot_bytes);
}

/* An all_reduce that can encode has two rounds, and the second reads only the output. With several
 * ranks on a host, neither round could send ahead. Returns false without memory. */
static bool build_rounds(hki_entry *e, const hki_algo *algo, const hki_call *c)
{
    if (c->op != HKI_ALL_REDUCE || !(algo->traits & HKI_ENCODES) || !e->plan.stage ||
        hki_layout_hierarchical(c->layout))
        return true;
    e->rounds = hki_alloc(2 * sizeof *e->rounds);
    for (uint32_t k = 0; e->rounds && k < 2; k++) {
        hki_round *r = &e->rounds[k];
        if (hki_algo_plan(algo, c, &r->plan)) return false;
        hki_plan_keep_round(&r->plan, !k);
        if (hki_plan_hazards(&r->plan) ||
            !hki_program_init(&r->program, &r->plan, e->program.slot_bytes))
            return false;
    }
    return e->rounds != NULL;
}

static hk_status build(hki_cache *cache, hki_entry *e, const hki_key *key, const hki_call *c,
                       char error[160])
{
    HKI_ASSERT(!e->pins);
    e->prepared = false;
    /* Until the entry is complete, nobody may take it for the old one. */
    e->used = e->built = 0;
    free_rounds(e);
    const hki_algo *algo;
    hki_call planned = *c;
    hk_status status = hki_cache_choose(cache, &planned, key->wish, &algo, error);
    if (status) return status;
    e->sizes = hki_choice_range(&planned, cache->where, cache->tuned);
    if (hki_call_model(&planned) && !hki_order_matches(algo, &planned)) {
        planned.layout = hki_call_model(&planned);
        planned.reference = NULL;
    }
    e->key = *key;
    e->usual = algo;
    e->decoupling = decoupling_of(cache, e, c);
    if (e->decoupling == HKI_VOTED) {
        planned.synchronous = false;
    } else if (e->decoupling) {
        planned.decoupling = e->decoupling;
        planned.layout = c->layout;
        planned.reference = NULL;
        algo = hki_decoupled_algo(&planned);
    }
    HKI_ASSERT(!hki_algo_objection(algo, &planned));
    planned.slots = hki_window_slots(algo, &planned, cache->where, cache->slot_bytes);
    status = hki_algo_plan(algo, &planned, &e->plan);
    if (!status) status = hki_plan_hazards(&e->plan);
    if (status) {
        snprintf(error, 160, "%s by %s: %s", hki_op_name(c->op), algo->name,
                 e->plan.error ? e->plan.error : hk_status_string(status));
        return status == HK_NO_MEMORY ? status : HK_UNSUPPORTED;
    }
    if (!hki_program_init(&e->program, &e->plan, message_bytes(cache, e, c)) ||
        !build_rounds(e, algo, &planned) || !build_tree(e, planned))
        return HK_NO_MEMORY;
    e->algo = algo;
    const bool hints = c->rank == 0 && !hki_call_model(c);
    e->site_gain = hints ? hki_site_gain(algo, c, key->wish, cache->strict) : 0;
    e->built = e->first_built = ++cache->builds + cache->resizes;
    return HK_OK;
}

/* Local ranks read one ring, in which an unread message keeps its place. So a scatter that does not
 * fit into it must not send to a late rank. */
static bool may_fill_ring(const hki_cache *cache, const hki_entry *e, const hki_call *c)
{
    if (!e->decoupling || (c->op != HKI_SCATTER && c->op != HKI_SCATTER_V)) return false;
    if (c->rank != c->root || e->plan.longest * e->program.elem_bytes <= HKI_SHM_OVERFLOW)
        return false;
    return c->ranks > RING_READERS || hki_in_bytes(c) > c->slots * cache->slot_bytes;
}

static void describe_counts(const hki_cache *cache, hki_entry *e, const hki_call *c)
{
    e->split = split_of(cache, &e->program, c);
    e->may_split = e->plan.longest >= e->split.least_elems && !e->plan.call.decoupling;
    e->is_gated = may_fill_ring(cache, e, c);
    e->needs_task = e->may_split || e->is_gated || e->tree;
    if (e->may_split) e->prepared = false;
    e->signature.count = hki_signature_count(c);
    e->fingerprint = hki_mix(e->seed, e->signature.count);
}

static void describe(hki_cache *cache, hki_entry *e, const hki_call *c, int tag)
{
    const uint64_t reduction = hki_op_reduces(c->op)
                                   ? hki_reduction_mark(&c->red, cache->ranks_are_threads)
                                   : 0;
    const char *name = e->plan.algorithm;
    hki_signature_of(c, tag, 0, reduction, (uint32_t)hki_hash_bytes(0, name, strlen(name)),
                     &e->signature);
    e->seed = hki_signature_seed(cache->uid, &e->signature);
    describe_counts(cache, e, c);
}

static bool has_same_parts(const hki_entry *e, const hki_call *c)
{
    hki_call planned = *c;
    planned.layout = e->plan.call.layout;
    planned.reference = e->plan.call.reference;
    return e->algo->parts(&planned) == e->plan.call.parts;
}

static bool has_same_owners(const hki_entry *e, const hki_call *c)
{
    return hki_gloo_reduce_owners(&e->plan.call) == hki_gloo_reduce_owners(c);
}

bool hki_cache_resize(hki_cache *cache, hki_entry *e, const hki_call *c)
{
    const size_t bytes = hki_choice_bytes(c);
    if (e->pins || e->rounds || e->tree || bytes < e->sizes.first || bytes > e->sizes.last ||
        decoupling_of(cache, e, c) != e->decoupling ||
        (e->decoupling && c->op == HKI_REDUCE && !has_same_owners(e, c)) ||
        (e->algo->parts && c->ranks > 1 && !has_same_parts(e, c)) ||
        !hki_plan_resizable(&e->plan, c))
        return false;
    if (e->plan.blocks[HKI_TEMP].n || e->program.pipeline.lag) e->prepared = false;
    const size_t slot_bytes = c->layout && c->layout->hosts > 1 ? message_bytes(cache, e, c)
                                                                : e->program.slot_bytes;
    if (!hki_plan_resize(&e->plan, c) || !hki_program_resize(&e->program, &e->plan, slot_bytes)) {
        e->used = e->built = 0;
        return false;
    }
    e->built = cache->builds + ++cache->resizes;
    describe_counts(cache, e, c);
    return true;
}

static void entry_free(hki_entry *e)
{
    if (!e) return;
    free_rounds(e);
    hki_program_fini(&e->program);
    hki_plan_fini(&e->plan);
    hki_free(e);
}

/* Returns the entry of a set to replace: an empty one, or else the least recently used. NULL: all
 * are in use. */
static hki_entry **victim(hki_entry **set)
{
    hki_entry **best = NULL;
    for (unsigned w = 0; w < HKI_CACHE_WAYS; w++) {
        if (!set[w]) return &set[w];
        if (set[w]->pins == 0 && (!best || set[w]->used < (*best)->used)) best = &set[w];
    }
    return best;
}

static bool has_key(const hki_entry *e, const hki_key *key)
{
    return e && e->used && !memcmp(&e->key, key, sizeof *key);
}

/* Returns the entry of a set that has the call's counts, or else was resized to them, or NULL. */
static hki_entry *find(hki_cache *cache, hki_entry **set, const hki_key *key, const hki_call *c)
{
    unsigned similar = 0;
    for (unsigned w = 0; w < HKI_CACHE_WAYS; w++) {
        if (!has_key(set[w], key)) continue;
        if (hki_plan_has_counts(&set[w]->plan, c)) return set[w];
        similar |= 1u << w;
    }
    for (unsigned w = 0; similar >> w; w++)
        if (similar >> w & 1 && hki_cache_resize(cache, set[w], c)) return set[w];
    return NULL;
}

/* Builds the plan in the entry `at`, or in a stray one if that is NULL. */
static hki_entry *add(hki_cache *cache, hki_entry **at, const hki_key *key, const hki_call *c,
                      hk_status *status, char error[160])
{
    hki_entry *e = at && *at ? *at : hki_alloc(sizeof *e);
    *status = e ? build(cache, e, key, c, error) : HK_NO_MEMORY;
    if (at) *at = e;
    if (*status) {
        if (*status == HK_NO_MEMORY) snprintf(error, 160, "out of memory for a plan");
        if (!at) entry_free(e);
        return NULL;
    }
    e->stray = !at;
    describe(cache, e, c, (int)key->tag);
    return e;
}

static inline uint64_t make_key(hki_key *key, const hki_call *c, hki_wish wish, int tag,
                                uint8_t size_class)
{
    memset(key, 0, sizeof *key); /* compared whole, padding included */
    key->op = (uint8_t)c->op;
    key->dtype = (uint8_t)c->dtype;
    key->form = (uint8_t)(c->in_place | c->phase << 1 | c->synchronous << 3 | c->has_origins << 4 |
                          !!c->pair_type << 5 | c->gloo_waits << 6 | c->scattered << 7);
    key->size_class = size_class;
    key->root = c->root;
    key->redop = (uintptr_t)c->redop;
    key->codec = c->codec;
    key->wish = wish;
    key->tag = tag;
    return hki_mix(key->redop ^ (uintptr_t)c->codec ^ wish ^ (uint64_t)tag << 32,
                   c->op | c->dtype << 8 | key->form << 16 | (uint32_t)size_class << 24 |
                       (uint64_t)c->root << 32);
}

static hki_entry *pin(hki_cache *cache, hki_entry *e)
{
    if (!e) return NULL;
    e->used = ++cache->clock;
    e->pins++;
    return e;
}

hki_entry *hki_cache_get_exact(hki_cache *cache, const hki_call *c, hki_wish wish, int tag,
                               hk_status *status, char error[160])
{
    hki_key key;
    const uint64_t h = make_key(&key, c, wish, tag, HKI_EXACT_COUNTS);
    hki_entry **set = cache->entries[hash_counts(h, c) % HKI_CACHE_SETS];
    *status = HK_OK;
    for (unsigned w = 0; w < HKI_CACHE_WAYS; w++)
        if (has_key(set[w], &key) && hki_plan_has_counts(&set[w]->plan, c))
            return pin(cache, set[w]);
    hki_entry **at = victim(set);
    if (at && has_key(*at, &key) && hki_cache_resize(cache, *at, c)) return pin(cache, *at);
    return pin(cache, add(cache, at, &key, c, status, error));
}

/* Calls of one key and size class share a set. Those that it cannot hold, because they cannot be
 * resized into each other, spread over all sets by their counts. */
hki_entry *hki_cache_get(hki_cache *cache, const hki_call *c, hki_wish wish, int tag,
                         hk_status *status, char error[160])
{
    const size_t bytes = hki_choice_bytes(c);
    const uint8_t size_class = bytes > 1 ? (uint8_t)(64 - __builtin_clzll(bytes - 1)) : 0;
    hki_key key;
    hki_entry **set = cache->entries[make_key(&key, c, wish, tag, size_class) % HKI_CACHE_SETS];
    hki_entry *e = find(cache, set, &key, c);
    *status = HK_OK;
    if (e) return pin(cache, e);
    hki_entry **at = victim(set);
    if (!at || has_key(*at, &key)) return hki_cache_get_exact(cache, c, wish, tag, status, error);
    return pin(cache, add(cache, at, &key, c, status, error));
}

void hki_cache_unpin(hki_entry *e)
{
    HKI_ASSERT(e->pins);
    if (--e->pins == 0 && e->stray) entry_free(e);
}

void hki_cache_invalidate(hki_cache *cache)
{
    for (unsigned s = 0; s < HKI_CACHE_SETS; s++)
        for (unsigned w = 0; w < HKI_CACHE_WAYS; w++)
            if (cache->entries[s][w]) cache->entries[s][w]->used = 0;
}

void hki_cache_free(hki_cache *cache)
{
    for (unsigned s = 0; s < HKI_CACHE_SETS; s++)
        for (unsigned w = 0; w < HKI_CACHE_WAYS; w++)
            if (cache->entries[s][w]) {
                HKI_ASSERT(!cache->entries[s][w]->pins);
                entry_free(cache->entries[s][w]);
            }
}
