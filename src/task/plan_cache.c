/* SPDX-License-Identifier: Apache-2.0 */
#include "task/plan_cache.h"

#include <stdio.h>
#include <string.h>

/* Two independent hashes of the count vectors of this rank. */
static void hash_vectors(const hki_call *c, uint64_t out[2])
{
    const size_t *const vectors[] = {c->in_counts, c->in_displs, c->out_counts, c->out_displs};
    for (unsigned k = 0; k < 2; k++) {
        out[k] = 0;
        for (unsigned i = 0; hki_op_has_counts(c->op) && i < HKI_COUNT(vectors); i++)
            out[k] = vectors[i] ? hki_hash_bytes(out[k] + k * 977 + i, vectors[i],
                                                 c->ranks * sizeof(size_t))
                                : hki_mix(out[k], i);
    }
}

/* What of the count vectors must agree; of counts that are each rank's own the lengths of messages
 * are compared instead. */
static uint64_t agreed_vector(const hki_call *c)
{
    const size_t *v = hki_agreed_counts(c);
    return v ? hki_hash_bytes(7, v, c->ranks * sizeof *v) : 0;
}

static hk_status build(hki_cache *cache, hki_entry *e, const hki_key *key, const hki_call *c,
                       char error[160])
{
    HKI_ASSERT(!e->pins);
    e->prepared = false;
    /* Until the entry is complete, nobody may take it for the old one. */
    e->used = e->built = 0;
    const hki_algo *algo;
    hk_status status = hki_choose(c, cache->where, cache->tuned, key->wish, cache->strict, &algo,
                                  error);
    if (status) return status;
    HKI_ASSERT(!hki_algo_objection(algo, c));
    status = hki_algo_plan(algo, c, &e->plan);
    if (!status) status = hki_plan_hazards(&e->plan);
    if (status) {
        snprintf(error, 160, "%s by %s: %s", hki_op_name(c->op), algo->name,
                 e->plan.error ? e->plan.error : hk_status_string(status));
        return status == HK_NO_MEMORY ? status : HK_UNSUPPORTED;
    }
    if (!hki_program_init(&e->program, &e->plan,
                          hki_message_bytes(c, cache->link, cache->slot_bytes)))
        return HK_NO_MEMORY;
    e->key = *key;
    e->built = ++cache->builds;
    return HK_OK;
}

static void describe(hki_cache *cache, hki_entry *e, const hki_call *c, int tag)
{
    const uint64_t count = hki_op_has_counts(c->op) ? agreed_vector(c) : c->count;
    const uint64_t reduction = hki_op_reduces(c->op)
                                   ? hki_reduction_mark(&c->red, cache->ranks_are_threads)
                                   : 0;
    const char *name = e->plan.algorithm;
    hki_signature_of(c, tag, count, reduction, (uint32_t)hki_hash_bytes(0, name, strlen(name)),
                     &e->signature);
    e->fingerprint = hki_signature_fingerprint(cache->uid, &e->signature);
}

static void entry_free(hki_entry *e)
{
    if (!e) return;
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

hki_entry *hki_cache_get(hki_cache *cache, const hki_call *c, hki_wish wish, int tag,
                         hk_status *status, char error[160])
{
    hki_key key;
    memset(&key, 0, sizeof key); /* compared whole, padding included */
    key.op = c->op;
    key.dtype = c->dtype;
    key.root = c->root;
    key.in_place = c->in_place;
    key.count = c->count;
    key.redop = (uintptr_t)c->redop;
    key.codec = c->codec;
    key.wish = wish;
    key.tag = tag;
    if (hki_op_has_counts(c->op)) hash_vectors(c, key.vector);
    uint64_t h = hki_mix(key.count,
                         key.op | key.dtype << 8 | key.in_place << 16 | (uint64_t)key.root << 32);
    h = hki_mix(h,
                key.redop ^ (uintptr_t)key.codec ^ wish ^ key.vector[0] ^ (uint64_t)key.tag << 48);
    hki_entry **set = cache->entries[h % HKI_CACHE_SETS], *e = NULL;
    for (unsigned w = 0; w < HKI_CACHE_WAYS && !e; w++)
        if (set[w] && set[w]->used && !memcmp(&set[w]->key, &key, sizeof key)) e = set[w];
    *status = HK_OK;
    if (!e) {
        hki_entry **at = victim(set);
        e = at && *at ? *at : hki_alloc(sizeof *e);
        if (!e) {
            *status = HK_NO_MEMORY;
            return NULL;
        }
        *status = build(cache, e, &key, c, error);
        if (at)
            *at = e;
        else
            e->stray = true;
        if (*status) {
            if (e->stray) entry_free(e);
            return NULL;
        }
        describe(cache, e, c, tag);
    }
    e->used = ++cache->clock;
    e->pins++;
    return e;
}

void hki_cache_unpin(hki_entry *e)
{
    HKI_ASSERT(e->pins);
    if (--e->pins == 0 && e->stray) entry_free(e);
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
