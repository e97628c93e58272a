/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/trace_form.h"

#include "base/wire.h"
#include "plan/call.h"

#include <stdio.h>

enum { END = 0x7f };

static const char magic[8] = {'h', 'k', 't', 'r', 'a', 'c', 'e', '1'};

static uint32_t checksum(const uint8_t *bytes, size_t n)
{
    return (uint32_t)hki_hash_bytes(HKI_TRACE_EVENT, bytes, n);
}

/* magic 8 | head u32 | event u32 | uid u64 | owner u64 | clock u64 | from u64 | rank u32 | ranks
 * u32 | pid u32 | host 48 | host id u32 | 0 | sum u32 */
void hki_trace_pack_head(const hk_tool_trace *t, uint8_t o[HKI_TRACE_HEAD])
{
    memset(o, 0, HKI_TRACE_HEAD);
    memcpy(o, magic, sizeof magic);
    hki_put32(o + 8, HKI_TRACE_HEAD);
    hki_put32(o + 12, HKI_TRACE_EVENT);
    hki_put64(o + 16, t->uid);
    hki_put64(o + 24, t->owner);
    hki_put64(o + 32, t->clock);
    hki_put64(o + 40, t->from_ns);
    hki_put32(o + 48, t->rank);
    hki_put32(o + 52, t->ranks);
    hki_put32(o + 56, (uint32_t)t->pid);
    hki_put_text(o + 60, t->host, sizeof t->host);
    hki_put32(o + 108, t->host_id);
    hki_put32(o + 124, checksum(o, 124));
}

/* kind u8 | op u8 | dtype u8 | 0 | status u32 | thread u32 | root u32 | begin u64 | started u64 |
 * end u64 | seq u64 | bytes u64 | name | sum u32 */
void hki_trace_pack_event(const hk_tool_event *e, uint8_t o[HKI_TRACE_EVENT])
{
    o[0] = (uint8_t)e->kind;
    o[1] = (uint8_t)e->op;
    o[2] = (uint8_t)e->dtype;
    o[3] = 0;
    hki_put32(o + 4, (uint32_t)e->status);
    hki_put32(o + 8, e->thread);
    hki_put32(o + 12, (uint32_t)e->root);
    hki_put64(o + 16, e->begin_ns);
    hki_put64(o + 24, e->started_ns);
    hki_put64(o + HKI_TRACE_END_NS_AT, e->end_ns);
    hki_put64(o + 40, e->seq);
    hki_put64(o + 48, e->bytes);
    hki_put_text(o + 56, e->name, HKI_TRACE_NAME);
}

void hki_trace_pack_end(uint64_t from_ns, uint64_t to_ns, uint64_t events, uint64_t dropped,
                        uint32_t link_mb_per_s, uint8_t o[HKI_TRACE_EVENT])
{
    const hk_tool_event e = {.kind = END,
                             .thread = link_mb_per_s,
                             .begin_ns = from_ns,
                             .started_ns = from_ns,
                             .end_ns = to_ns,
                             .seq = events,
                             .bytes = dropped};
    hki_trace_pack_event(&e, o);
    hki_trace_seal(o);
}

void hki_trace_seal(uint8_t o[HKI_TRACE_EVENT]) { hki_put32(o + 92, checksum(o, 92)); }

static const char *head_of(const uint8_t *i, size_t len, hk_tool_trace *t)
{
    memset(t, 0, sizeof *t);
    if (!len) return "it is empty: it was cut off, or its disk had no room for a trace";
    if (len < sizeof magic || memcmp(i, magic, sizeof magic))
        return "this is not a trace of hocket, or it is one of another version";
    if (len < HKI_TRACE_HEAD) return "its head is cut off";
    if (hki_get32(i + 124) != checksum(i, 124)) return "its head is damaged";
    if (hki_get32(i + 8) != HKI_TRACE_HEAD || hki_get32(i + 12) != HKI_TRACE_EVENT)
        return "it was written by another version";
    t->uid = hki_get64(i + 16);
    t->owner = hki_get64(i + 24);
    t->clock = hki_get64(i + 32);
    t->from_ns = hki_get64(i + 40);
    t->rank = hki_get32(i + 48);
    t->ranks = hki_get32(i + 52);
    t->pid = (int32_t)hki_get32(i + 56);
    hki_get_text(i + 60, t->host, sizeof t->host);
    t->host_id = hki_get32(i + 108);
    if (!t->ranks || t->ranks > HKI_TRACE_RANKS || t->rank >= t->ranks || t->host_id > t->ranks ||
        t->from_ns >> HKI_TRACE_BITS)
        return "its head is damaged";
    return NULL;
}

/* 0.2 inserted gather_v and scatter_v before barrier, renamed two algorithms, and kept the format
 * version. The algorithm name resolves the ambiguity: later releases use the three numbers for
 * collectives, which always name an algorithm, and "dissemination" is not one of gather_v. */
static void upgrade_operation_of_0_1(hk_tool_event *e)
{
    enum { OLD_BARRIER = 11, OLD_SEND = 12, OLD_RECV = 13 };
    if ((e->op == OLD_BARRIER && strcmp(e->name, "dissemination") == 0) ||
        ((e->op == OLD_SEND || e->op == OLD_RECV) && !e->name[0]))
        e->op += 2;
    if (strcmp(e->name, "two_level") == 0) snprintf(e->name, sizeof e->name, "hierarchical_ring");
    if (strcmp(e->name, "two_level_direct") == 0)
        snprintf(e->name, sizeof e->name, "hierarchical_direct");
}

/* Everything but the end. */
static bool parse(const uint8_t i[HKI_TRACE_EVENT], hk_tool_event *e)
{
    if (hki_get32(i + 92) != checksum(i, 92)) return false;
    memset(e, 0, sizeof *e);
    e->kind = i[0];
    e->op = i[1];
    e->dtype = i[2];
    e->status = (int32_t)hki_get32(i + 4);
    e->thread = hki_get32(i + 8);
    e->root = (int32_t)hki_get32(i + 12);
    e->begin_ns = hki_get64(i + 16);
    e->started_ns = hki_get64(i + 24);
    e->end_ns = hki_get64(i + 32);
    e->seq = hki_get64(i + 40);
    e->bytes = hki_get64(i + 48);
    memcpy(e->name, i + 56, HKI_TRACE_NAME - 1); /* the rest is zero */
    if (e->kind == HK_EVENT_OPERATION) upgrade_operation_of_0_1(e);
    if (e->begin_ns > e->started_ns || e->started_ns > e->end_ns ||
        (e->end_ns | e->bytes) >> HKI_TRACE_BITS)
        return false;
    return e->kind == END || (e->kind >= HK_EVENT_OPERATION && e->kind <= HK_EVENT_COUNTER &&
                              e->op < HKI_OPS && e->dtype < HK_DTYPES);
}

bool hki_trace_read(const uint8_t *bytes, size_t len, bool partial, hk_tool_trace *t,
                    char error[HK_TOOL_TEXT])
{
    const char *bad = head_of(bytes, len, t);
    if (bad) return hki_reject(error, HK_TOOL_TEXT, "%s", bad);
    const size_t slots = (len - HKI_TRACE_HEAD) / HKI_TRACE_EVENT,
                 over = (len - HKI_TRACE_HEAD) % HKI_TRACE_EVENT;
    for (size_t i = 0; i < slots; i++) {
        hk_tool_event e;
        if (!parse(bytes + HKI_TRACE_HEAD + i * HKI_TRACE_EVENT, &e))
            return partial || hki_reject(error, HK_TOOL_TEXT, "event %zu is damaged", i);
        if (e.kind != END) {
            t->events++;
            continue;
        }
        const bool right = e.seq == i && e.begin_ns == t->from_ns && i + 1 == slots && !over;
        if (!right)
            return partial ||
                   hki_reject(error, HK_TOOL_TEXT, "event %zu is an end in the wrong place", i);
        t->to_ns = e.end_ns;
        t->dropped = e.bytes;
        t->link_mb_per_s = e.thread;
        t->whole = 1;
        return true;
    }
    if (partial) return true;
    return hki_reject(
        error, HK_TOOL_TEXT,
        "its end is missing after %zu events: the rank was killed, still runs, or did not "
        "call hk_comm_destroy",
        slots);
}

bool hki_trace_event(const uint8_t *bytes, size_t len, size_t i, hk_tool_event *e)
{
    if (len < HKI_TRACE_HEAD || i >= (len - HKI_TRACE_HEAD) / HKI_TRACE_EVENT) return false;
    return parse(bytes + HKI_TRACE_HEAD + i * HKI_TRACE_EVENT, e) && e->kind != END;
}
