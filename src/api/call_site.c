/* SPDX-License-Identifier: Apache-2.0
 * Records the lines and names of a program's calls, and finds them again. */
#include "api/call_site.h"

#include "base/wire.h"
#include "comm/comm.h"
#include "diag/call_sites.h"
#include "diag/history.h"
#include "comm/records/peer_records.h"
#include "os/os.h"

#include <stdio.h>

#define HAS_TEXT(field, text) (strncmp(field, text, sizeof(field) - 1) == 0)

uint64_t (*hki_runtime_thread_id)(void);

static bool is_usable(const hk_comm *comm) { return !hki_comm_usable(comm) && !hki_in_callback(); }

void hki_record_site_from(hk_comm *comm, uint64_t number, const hk_call_site *from,
                          const char *data)
{
    hki_recorder *r = &comm->engine->recorder;
    hk_flight_context *c = &r->record->context;
    hk_flight_site *site = &c->sites[c->nsites % HK_FLIGHT_SITES];
    site->first_call = number;
    site->comm = (uint32_t)(comm->routes.shape.uid >> 32);
    memcpy(site->function, from->function, sizeof site->function - 1);
    strncpy(site->data, data, sizeof site->data - 1);
    memcpy(site->line, from->line, sizeof site->line - 1);
    memcpy(site->group, comm->routes.group_name, sizeof site->group);
    hki_history_add_stack(r, &from->stack);
    c->nsites++;
}

void hki_record_call_site(hk_comm *comm, const hk_call_site *from, const char *data)
{
    const char *function = from->function, *line = from->line;
    const hk_flight_stack *stack = &from->stack;
    hki_recorder *r = &comm->engine->recorder;
    hk_flight_context *c = &r->record->context;
    const uint32_t id = (uint32_t)(comm->routes.shape.uid >> 32);
    const size_t last = (c->nsites - 1) % HK_FLIGHT_SITES;
    const hk_flight_site *site = &c->sites[last];
    if (site->comm != id || r->record->history.site_stacks[last] != stack->key ||
        !HAS_TEXT(site->data, data) ||
        (!stack->key && !(HAS_TEXT(site->function, function) && HAS_TEXT(site->line, line))))
        hki_record_site_from(comm, r->record->header.now.calls, from, data);
}

void hki_record_caller(hk_comm *comm, const hk_call_site *from)
{
    const char *function = from->function, *line = from->line;
    hki_recorder *r = &comm->engine->recorder;
    const hk_flight_context *c = &r->record->context;
    if (!*line && !*function)
        hki_callers_add_helper();
    else if (c->threads.worker && strstr(function, "_group")) /* any thread may create one */
        hki_callers_enter(r);
    else if (hki_callers_enter(r))
        hki_callers_add_call(r, comm->tasks.record.entry,
                             c->threads.worker && hki_runtime_thread_id ? hki_runtime_thread_id()
                                                                        : 0);
}

HK_API void hk_tool_call_site(hk_comm *comm, const hk_call_site *from, const char *data)
{
    if (!is_usable(comm)) return;
    hki_lock_take(&comm->engine->lock);
    hki_record_call_site(comm, from, data);
    hki_record_caller(comm, from);
    hki_lock_give(&comm->engine->lock);
}

void hki_name_group(hk_comm *comm, const char *name, const int *ranks)
{
    if (!is_usable(comm)) return;
    hki_routes *routes = &comm->routes;
    hki_lock_take(&comm->engine->lock);
    if (!routes->job_ranks) routes->job_ranks = hki_alloc(routes->shape.ranks * sizeof *ranks);
    for (uint32_t r = 0; routes->job_ranks && r < routes->shape.ranks; r++)
        routes->job_ranks[r] = (uint32_t)ranks[r] % HKI_MAX_RANKS;
    hki_put_text((uint8_t *)routes->group_name, name, sizeof routes->group_name);
    hki_lock_give(&comm->engine->lock);
}

const hk_flight_site *hki_flight_call_site(const hk_flight *f, const hk_flight_call *call)
{
    for (uint32_t age = 1; f && f->context.nsites && age <= f->ncalls; age++) {
        const hk_flight_call *own = &f->calls[f->ncalls - age];
        if (!hki_is_call(own, call->comm, call->signature.op, call->seq)) continue;
        hki_signature signature;
        memcpy(&signature, &own->signature, sizeof signature);
        if (hki_signature_leaves(&signature)) return NULL;
        return hki_site_of_number(&f->context, call->comm, f->header.now.calls - age);
    }
    return NULL;
}

static void append_line(hki_writer *out, uint32_t rank, const hk_flight_site *site)
{
    if (!site || !*site->line) return;
    char raw[HKI_TEXT], text[HKI_TEXT];
    snprintf(raw, sizeof raw, ". Rank %u %s%s%s%s at %s", rank,
             *site->function ? "called " : "made its call", site->function,
             *site->data ? " with " : "", site->data, site->line);
    hki_escape(text, sizeof text, raw);
    hki_append(out, "%s", text);
}

/* Names this rank, and the two that stand for the differing calls. */
HK_API const char *hk_tool_mismatch_lines(hk_comm *comm)
{
    static _Thread_local char text[HKI_TEXT];
    static _Thread_local uint64_t text_uid; /* each pending call asks */
    if (!is_usable(comm)) return "";
    const hki_routes *routes = &comm->routes;
    const hki_recorder *r = &comm->engine->recorder;
    const uint64_t uid = routes->shape.uid;
    if (text_uid == uid) return text;
    hki_writer out = {text, sizeof text, 0};
    *text = 0;
    hki_lock_take(&comm->engine->lock);
    const hki_failure_report report = comm->failure.report;
    const hki_failure_detail c = hki_failure_detail_of(&report);
    const uint32_t self = routes->shape.rank, ranks[] = {c.reporter, report.culprit};
    hk_flight_call calls[2] = {{c.seq, (uint32_t)(uid >> 32), .signature.op = c.mine.op}};
    calls[1] = c.their_seq ? (hk_flight_call){c.their_seq, calls->comm, .signature.op = c.theirs.op}
                           : *calls;
    const hk_flight_call *own = &calls[self == ranks[1]];
    text_uid = report.status == HK_MISMATCH ? uid : 0;
    if (text_uid && (hki_op_is_collective(c.mine.op) || self == ranks[0] || self == ranks[1]))
        append_line(&out, hki_routes_job_rank(routes, self),
                    hki_site_of_own_call(r, uid, own->signature.op, own->seq));
    hki_lock_give(&comm->engine->lock);
    for (int i = 0; i < 2 && text_uid && r->file; i++) {
        if (ranks[i] == self || ranks[i] >= routes->shape.ranks) continue;
        hk_flight *f = hki_peer_record(r->file->path, routes->peers[ranks[i]]->token, 0);
        append_line(&out, hki_routes_job_rank(routes, ranks[i]),
                    hki_flight_call_site(f, &calls[i]));
        hki_free(f);
    }
    return text;
}
