/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/tag_names.h"

#include <stdatomic.h>
#include <stdio.h>

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER; /* also of the names in all records */
static hk_flight_tag_name names[32];
static uint32_t oldest;
static atomic_bool in_use;

static hk_flight_tag_name *find(hk_flight_tag_name *table, uint32_t n, int32_t tag)
{
    for (uint32_t i = 0; i < n; i++)
        if (table[i].tag == tag) return &table[i];
    return NULL;
}

static void put(hk_flight_tag_name *table, uint32_t n, uint32_t *next, int32_t tag,
                const char *name)
{
    hk_flight_tag_name *entry = find(table, n, tag);
    if (!entry) entry = &table[(*next)++ % n];
    strncpy(entry->name, name, sizeof entry->name - 1);
    entry->tag = tag;
}

void hki_tag_name_set(hki_recorder *r, int32_t tag, const char *name)
{
    pthread_mutex_lock(&lock);
    if (!in_use) in_use = true;
    if (name) put(names, HKI_COUNT(names), &oldest, tag, name);
    put(r->record->header.tag_names, HK_FLIGHT_TAG_NAMES, &r->oldest_tag, tag, name ? name : "");
    pthread_mutex_unlock(&lock);
}

bool hki_tag_name_get(int32_t tag, char *out, size_t capacity)
{
    if (!tag || !in_use) return false;
    pthread_mutex_lock(&lock);
    const hk_flight_tag_name *entry = find(names, HKI_COUNT(names), tag);
    if (entry) snprintf(out, capacity, "%s", entry->name);
    pthread_mutex_unlock(&lock);
    return entry != NULL;
}
