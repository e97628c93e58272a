/* SPDX-License-Identifier: Apache-2.0 */
#include "compat/compat.h"

#include <string.h>
#include <strings.h>

enum { V100_REDOPS = 8, V100_STATS_BYTES = 248 };
enum { V100_BARRIER = 11, V100_SEND = 12, V100_RECV = 13 };

hk_redop hki_compat_redop(hk_redop op)
{
    return (uintptr_t)op < V100_REDOPS ? HK_REDOP((uintptr_t)op) : op;
}

const char *hki_compat_algorithm(const char *name)
{
    if (strcasecmp(name, "two_level") == 0) return "hierarchical_ring";
    if (strcasecmp(name, "two_level_direct") == 0) return "hierarchical_direct";
    return name;
}

const char *hki_compat_keyword(const char *keyword)
{
    if (strcmp(keyword, "reduce") == 0) return "fold";
    if (strcmp(keyword, "scale") == 0) return "finish";
    if (strcmp(keyword, "chunks") == 0) return "windows";
    return keyword;
}

uint32_t hki_compat_host(uint32_t rank, uint32_t ranks, uint32_t per_host, int round_robin)
{
    return round_robin ? rank % (ranks / per_host) : rank / per_host;
}

void hki_compat_copy_stats(const hk_stats_t *stats, void *out)
{
    if (stats->size != V100_STATS_BYTES) {
        memcpy(out, stats, stats->size);
        return;
    }
    struct {
        uint64_t head[3]; /* size to operation_bytes */
        uint64_t self[4], links[2][4];
        uint64_t tail[16]; /* waits to progress_cpu_ns */
    } old = {0};
    _Static_assert(sizeof old == V100_STATS_BYTES, "hk_stats_t of 0.1");
    memcpy(old.head, stats, sizeof old.head);
    for (int i = 0; i < 2; i++)
        memcpy(old.links[i],
               (const char *)&stats->links[i] + offsetof(hk_link_stats, messages_sent),
               sizeof old.links[i]);
    memcpy(old.tail, (const char *)stats + offsetof(hk_stats_t, waits), sizeof old.tail);
    memcpy(out, &old, sizeof old);
}

/* 0.2 inserted gather_v and scatter_v before barrier and kept the format version. The algorithm
 * name resolves the ambiguity: later releases use these three numbers for collectives, which always
 * name an algorithm, and "dissemination" is not one of gather_v. */
void hki_compat_trace_event(hk_tool_event *event)
{
    if (event->kind != HK_EVENT_OPERATION) return;
    if ((event->op == V100_BARRIER && strcmp(event->name, "dissemination") == 0) ||
        ((event->op == V100_SEND || event->op == V100_RECV) && !event->name[0]))
        event->op += 2;
}
