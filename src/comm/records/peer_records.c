/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/records/peer_records.h"

#include "diag/flight_prune.h"
#include "control/query.h"
#include "os/os.h"

#include <inttypes.h>
#include <stdio.h>
#include <unistd.h>

#define QUERY_TIMEOUT_US 500000

static const char *path_of(const char *own, uint64_t token, const char *suffix, char out[PATH_MAX])
{
    const int folder = (int)(strrchr(own, '/') - own);
    snprintf(out, PATH_MAX, "%.*s/hocket-%016" PRIx64 "%s", folder, own, token, suffix);
    return out;
}

static hk_flight *read_record(const char *path, uint64_t token)
{
    hki_file_facts facts = {0};
    void *bytes = hki_alloc(sizeof(hki_flight_record));
    const ssize_t n = bytes ? hki_file_read(path, bytes, sizeof(hki_flight_record), &facts) : 0;
    hk_flight *f = n > 0 ? hki_flight_parse(bytes, (size_t)n, (char[HK_TOOL_TEXT]){0}) : NULL;
    hki_free(bytes);
    if (f && f->header.token == token && facts.owner == geteuid()) return f;
    hki_free(f);
    return NULL;
}

/* The ranks of a host share the copy, so it is replaced in one step. */
static void save_copy(const hk_flight_peer *peer, const void *reply, size_t len, void *own_path)
{
    if (len < sizeof(hk_flight_header) || !hki_flight_has_room(own_path, len)) return;
    char draft[PATH_MAX], path[PATH_MAX];
    uint64_t unique;
    hki_random(&unique, sizeof unique);
    /* The suffix gets a draft pruned if this process is killed. */
    path_of(own_path, unique, "-draft" HKI_FLIGHT_PEERS, draft);
    hk_flight_header *copy = hki_record_file_create(draft, len, NULL);
    if (!copy) return;
    memcpy(copy, reply, len);
    copy->copied_unix_ns = hki_unix_ns();
    hki_unmap(copy, len);
    if (rename(draft, path_of(own_path, peer->token, HKI_FLIGHT_COPY, path)))
        hki_record_file_remove(draft);
}

hk_flight *hki_peer_record(const char *own_path, uint64_t token, uint64_t max_age_ns)
{
    char path[PATH_MAX];
    hk_flight *f = read_record(path_of(own_path, token, HKI_FLIGHT_RECORD, path), token);
    if (f || !token) return f;
    f = read_record(path_of(own_path, token, HKI_FLIGHT_COPY, path), token);
    if (f && hki_unix_ns() - f->header.copied_unix_ns < max_age_ns) return f;
    hki_free(f);
    const hki_query query = {.index = HK_FLIGHT_CALLS, .tokens = &token, .ntokens = 1};
    hki_query_peers(own_path, &query, QUERY_TIMEOUT_US, save_copy, (void *)own_path);
    return read_record(path, token);
}

void hki_peer_record_keep(const char *own_path, uint64_t token)
{
    (void)!link(path_of(own_path, token, HKI_FLIGHT_RECORD, (char[PATH_MAX]){0}),
                path_of(own_path, token, HKI_FLIGHT_COPY, (char[PATH_MAX]){0}));
}

void hki_peer_record_remove_copy(const char *own_path, uint64_t token)
{
    hki_record_file_remove(path_of(own_path, token, HKI_FLIGHT_COPY, (char[PATH_MAX]){0}));
}
