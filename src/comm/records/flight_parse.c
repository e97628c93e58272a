/* SPDX-License-Identifier: Apache-2.0
 * Checks and copies a flight record. Accepts any bytes. */
#include "comm/records/flight.h"

#include "base/wire.h"
#include "comm/comm.h"
#include "diag/path_verdict.h"

#include <signal.h>

#define MAX_RANKS (1U << 20)

static void check_peer(hk_flight_peer *peer)
{
    HKI_SANITIZE(peer->host);
    if (peer->state >= HK_FLIGHT_STATES) peer->state = HK_FLIGHT_UNKNOWN;
}

/* Operations are matched by name, so that a release may renumber them. */
static void map_ops(const hk_flight_header *h, uint8_t ops[UINT8_MAX + 1])
{
    memset(ops, HKI_UNKNOWN_OP, UINT8_MAX + 1);
    for (uint32_t stored = 0; stored < HK_FLIGHT_OPS; stored++)
        for (uint32_t op = 0; op < HKI_OPS; op++)
            if (strncmp(h->ops[stored], hki_op_name((hki_op)op), sizeof *h->ops) == 0)
                ops[stored] = (uint8_t)op;
}

static bool read_header(const uint8_t *bytes, size_t len, hk_flight_header *h, char *error)
{
    if (len < sizeof h->magic || memcmp(bytes, HK_FLIGHT_MAGIC, sizeof h->magic) != 0)
        return hki_reject(error, HK_TOOL_TEXT, "%s",
                          len ? "this is not a flight record of hocket" : "the file is empty");
    memcpy(h, bytes, hki_min(len, sizeof *h));
    if (len >= offsetof(hk_flight_header, comms) && h->version != HK_FLIGHT_VERSION)
        return hki_reject(error, HK_TOOL_TEXT,
                          "its format has version %u, and this hocket reads %d: use the hocket "
                          "that wrote it",
                          h->version, HK_FLIGHT_VERSION);
    if (len < sizeof *h)
        return hki_reject(error, HK_TOOL_TEXT, "it is truncated within its header, at %zu bytes",
                          len);
    if (h->comms > HK_FLIGHT_COMMS || !h->ring || h->ring > HK_FLIGHT_RING || !h->token ||
        h->ranks > MAX_RANKS || (h->ranks && h->rank >= h->ranks) || h->pid < 0 || h->end < -256 ||
        h->end > SIGRTMAX || (h->failure.status && !hk_breaks((hk_status)h->failure.status)))
        return hki_reject(error, HK_TOOL_TEXT, "its header is damaged");
    return true;
}

static void read_comms(hk_flight *f, const uint8_t *bytes, size_t n, const uint8_t *ops)
{
    for (size_t i = 0; i < n; i++) {
        hk_flight_comm c;
        memcpy(&c, bytes + i * sizeof c, sizeof c);
        if (!c.status.version) continue;
        if (c.status.version != HK_STATUS_VERSION || c.status.ranks > MAX_RANKS ||
            c.status.rank >= c.status.ranks) {
            f->truncated = 1;
            continue;
        }
        c.call.signature.op = ops[c.call.signature.op];
        check_peer(&c.peer);
        f->comms[f->ncomms++] = c;
    }
}

static void read_calls(hk_flight *f, const uint8_t *ring, size_t n, const uint8_t *ops)
{
    for (uint64_t number = f->header.now.calls - n; f->ncalls < n; number++) {
        hk_flight_call *call = &f->calls[f->ncalls++];
        memcpy(call, ring + number % f->header.ring * sizeof *call, sizeof *call);
        call->signature.op = ops[call->signature.op];
    }
}

static void check_log(hk_flight_log *log)
{
    for (hk_flight_event *e = log->events.at; e < log->events.at + HK_FLIGHT_EVENTS; e++) {
        if (e->kind >= HK_FLIGHT_END) e->kind = 0;
        HKI_SANITIZE(e->text);
    }
    HKI_SANITIZE(log->site);
    HKI_SANITIZE(log->sites);
    HKI_SANITIZE(log->versions);
    HKI_SANITIZE(log->settings);
}

static void read_context(hk_flight_context *c, const uint8_t *bytes)
{
    memcpy(c, bytes, sizeof *c);
    if (*c->stack) c->threads = (hk_flight_threads){0};
    for (hk_flight_site *site = c->sites; site < c->sites + HK_FLIGHT_SITES; site++) {
        HKI_SANITIZE(site->function);
        HKI_SANITIZE(site->data);
        HKI_SANITIZE(site->group);
        HKI_SANITIZE(site->line);
    }
}

/* Stacks have several lines, which are escaped when printed. */
static void read_history(hk_flight *f, const uint8_t *bytes, size_t len, const uint8_t *ops)
{
    hk_flight_history *h = &f->history;
    hk_flight_sample *s = h->samples;
    s->calls = f->context.stack_calls;
    memcpy(s->activity, f->context.activity, sizeof s->activity);
    memcpy(s->line, f->context.line, sizeof s->line);
    memcpy(s->stack.frames, f->context.stack, sizeof f->context.stack);
    memcpy(h, bytes, hki_min(len, sizeof *h));
    uint64_t last_ns = 0;
    for (; s < h->samples + HK_FLIGHT_SAMPLES; s++) {
        HKI_SANITIZE(s->activity);
        HKI_SANITIZE(s->line);
        s->stack.frames[sizeof s->stack.frames - 1] = 0;
        const uint32_t thread = f->context.threads.samples[s - h->samples];
        if (s->last_ns <= last_ns || (thread && thread != f->context.threads.worker)) continue;
        last_ns = s->last_ns;
        f->sample = (uint32_t)(s - h->samples);
    }
    for (hk_flight_stack *stack = h->stacks; stack < h->stacks + HK_FLIGHT_STACKS; stack++)
        stack->frames[sizeof stack->frames - 1] = 0;
    for (hk_flight_comm *wait = h->waits; wait < h->waits + HK_FLIGHT_WAITS; wait++) {
        wait->call.signature.op = ops[wait->call.signature.op];
        check_peer(&wait->peer);
    }
    for (size_t i = 0; i < HK_FLIGHT_PATHS; i++)
        hki_path_sanitize(&h->paths[i]);
    HKI_SANITIZE(h->bootstrap.listens);
    HKI_SANITIZE(h->bootstrap.dials);
    HKI_SANITIZE(h->bootstrap.error);
    HKI_SANITIZE(h->message);
}

/* Records and failure reports have only the text of an exception. So these words, which releases
 * since 0.3 write, are part of the format. */
static hk_flight_exception classify(const char *text)
{
    if (strstr(text, "KeyboardInterrupt")) return HK_FLIGHT_INTERRUPT;
    if (strstr(text, "SystemExit") == text) return HK_FLIGHT_SYSTEM_EXIT;
    if (strstr(text, "PeerLost") == text || strstr(text, "PeerLeft") == text ||
        strstr(text, "time limit passed"))
        return HK_FLIGHT_SECONDARY_ERROR;
    return *text ? HK_FLIGHT_OWN_ERROR : HK_FLIGHT_NO_EXCEPTION;
}

static void classify_exceptions(hk_flight *f)
{
    static const char prefix[] = "ended with "; /* precedes the text of hk_fail */
    f->exception = classify(f->header.exception);
    if (strncmp(f->header.failure.reason, prefix, strlen(prefix)) != 0) return;
    f->reason_offset = strlen(prefix);
    f->reason = classify(f->header.failure.reason + f->reason_offset);
}

hk_flight *hki_flight_parse(const void *bytes, size_t len, char error[HK_TOOL_TEXT])
{
    hk_flight_header h = {0};
    if (!read_header(bytes, len, &h, error)) return NULL;
    const uint8_t *comms = (const uint8_t *)bytes + sizeof h;
    const size_t ring_offset = sizeof h + h.comms * sizeof(hk_flight_comm);
    const size_t ring_end = ring_offset + h.ring * sizeof(hk_flight_call);
    const bool whole = len >= ring_end;
    const size_t ncomms = hki_min(h.comms, (len - sizeof h) / sizeof(hk_flight_comm));
    const size_t ncalls = whole ? hki_min(h.now.calls, h.ring - 1) : 0;
    hk_flight *f = hki_alloc(sizeof *f + ncomms * sizeof *f->comms + ncalls * sizeof *f->calls);
    if (!f) {
        hki_no_memory(error);
        return NULL;
    }
    uint8_t ops[UINT8_MAX + 1];
    map_ops(&h, ops);
    HKI_SANITIZE(h.host);
    HKI_SANITIZE(h.program);
    HKI_SANITIZE(h.exception);
    HKI_SANITIZE(h.name);
    HKI_SANITIZE(h.stage);
    for (size_t i = 0; i < HK_FLIGHT_TAG_NAMES; i++)
        HKI_SANITIZE(h.tag_names[i].name);
    HKI_SANITIZE(h.failure.reason);
    HKI_SANITIZE(h.failure.text);
    check_peer(&h.failure.culprit);
    check_peer(&h.failure.reporter);
    h.failure.call.op = ops[h.failure.call.op];
    h.failure.theirs.op = ops[h.failure.theirs.op];
    f->header = h;
    f->truncated = !whole;
    f->now_ns = h.now.at_ns;
    f->comms = (hk_flight_comm *)(f + 1);
    f->calls = (hk_flight_call *)(f->comms + ncomms);
    read_comms(f, comms, ncomms, ops);
    if (whole) read_calls(f, (const uint8_t *)bytes + ring_offset, ncalls, ops);
    classify_exceptions(f);
    const size_t context_end = ring_end + sizeof f->context;
    if (len < context_end) return f;
    read_context(&f->context, (const uint8_t *)bytes + ring_end);
    read_history(f, (const uint8_t *)bytes + context_end, len - context_end, ops);
    if (*f->context.stack) f->context.log = (hk_flight_log){0};
    check_log(&f->context.log);
    return f;
}

void hki_flight_call_text(const hk_flight_signature *call, uint64_t seq, const hk_flight_site *site,
                          char out[HK_TOOL_TEXT])
{
    hki_signature signature;
    memcpy(&signature, call, sizeof signature);
    if (signature.op < HKI_OPS)
        hki_call_text(&signature, seq, site, out, HK_TOOL_TEXT);
    else
        snprintf(out, HK_TOOL_TEXT, "an unknown call");
}
