/* SPDX-License-Identifier: Apache-2.0
 *
 * Flight records, peer files and query replies. Each input is parsed as it is. It is also applied
 * as a list of changes to the records of a valid job, which is then analyzed and printed. */
#include "diag/recorder.h"
#include "control/query.h"
#include "plan/call.h"
#include "why/job_events.h"
#include "why/lines.h"
#include "why/view.h"
#include "target.h"

enum { RANKS = 3, COMMS = 2, RING = 13 };

typedef struct small_record {
    hk_flight_header header;
    hk_flight_comm comms[COMMS];
    hk_flight_call ring[RING];
} small_record;

static void parse_peer_file(const uint8_t *data, size_t size)
{
    hki_peer_file_header header;
    for (size_t n = hki_peer_file_parse(data, size, &header); n-- > 0;) {
        hki_peer_file_entry entry;
        hki_peer_file_entry_at(data, n, &entry);
        MUST(memchr(entry.peer.host, 0, sizeof entry.peer.host));
    }
}

/* Each rank has waited for the next one for some seconds, rank 0 on another communicator. */
static void make_record(small_record *r, uint32_t rank)
{
    *r = (small_record){.header = {.version = HK_FLIGHT_VERSION,
                                   .comms = COMMS,
                                   .ring = RING,
                                   .token = rank + 1,
                                   .now = {.calls = RING - 1, .at_ns = 1ULL << 33},
                                   .job = 1ULL << 32,
                                   .rank = rank,
                                   .ranks = RANKS}};
    memcpy(r->header.magic, HK_FLIGHT_MAGIC, sizeof r->header.magic);
    for (uint32_t op = 0; op < HKI_OPS; op++)
        snprintf(r->header.ops[op], sizeof *r->header.ops, "%s", hki_op_name((hki_op)op));
    for (uint32_t i = 0; i < RING; i++)
        r->ring[i] = (hk_flight_call){.seq = i + 1, .comm = 1, .signature.op = i % 3};
    for (uint32_t k = 0; k < COMMS; k++) {
        const bool waits = k == !rank;
        r->comms[k] = (hk_flight_comm){
            .status = {.version = HK_STATUS_VERSION,
                       .uid = (k + 1ULL) << 32,
                       .rank = rank,
                       .ranks = RANKS,
                       .state = waits ? HK_STATUS_WAITING : HK_STATUS_IDLE},
            .call = {.seq = RING - 1, .comm = k + 1, .begin_ns = 1},
            .peer = {.token = (rank + 1) % RANKS + 1, .rank = (rank + 1) % RANKS},
            .entered = RING - 2 + waits,
            .checked_ns = 1ULL << 33,
            .awaited = 1};
    }
}

static void add(flight_job *job, const void *bytes, size_t size, uint8_t state)
{
    char error[HK_TOOL_TEXT] = "";
    hk_flight *f = hki_flight_parse(bytes, size, error);
    MUST(f ? f->ncalls <= HK_FLIGHT_CALLS && f->ncomms <= HK_FLIGHT_COMMS : *error != 0);
    if (!f) return;
    f->state = (hk_flight_state)(state % HK_FLIGHT_STATES);
    flight_job_add(job, f, NULL);
}

/* Adds a Python rank's record. The changes also apply to its waits, first sample and first stack.
 */
static void add_with_history(flight_job *job, const small_record *start, uint32_t rank,
                             const uint8_t *data, size_t size)
{
    static struct {
        small_record start;
        hk_flight_context context;
        hk_flight_history history;
    } r;
    enum { STACK_BYTES = offsetof(hk_flight_stack, frames) + 64 };
    hk_flight_history *h = &r.history;
    r.start = *start;
    r.context.nsites = 1;
    r.context.sites[0] = (hk_flight_site){.comm = 1, .line = "a.py:1 in f"};
    hk_flight_log *log = &r.context.log;
    *log = (hk_flight_log){0};
    if (data[rank] & 64) memcpy(&log->events, data, hki_min(size, sizeof log->events));
    memset(h, 0, offsetof(hk_flight_history, samples));
    h->interrupt_ns = start->header.now.at_ns;
    h->waits[0] = start->comms[!rank];
    h->samples[0] = (hk_flight_sample){
        1,  h->interrupt_ns, RING - 1,
        "", "a.py:1 in f",   {rank + 1, {1, 1, 2}, "p/b.py:3 in _h\np/c.py:2 in g\n/a.py:1 in f"}};
    for (size_t i = RANKS + 3 * rank; i + 3 <= size; i += 3 * (size_t)RANKS)
        ((uint8_t *)h)[(data[i] | (size_t)data[i + 1] << 8) %
                       (offsetof(hk_flight_history, samples[0].stack) + STACK_BYTES)] = data[i + 2];
    memset(h->paths, 0, sizeof h->paths);
    memcpy(h->paths, data, size < sizeof h->paths ? size : sizeof h->paths);
    h->paths[0].first_ns = h->paths[0].last_ns = start->header.now.at_ns;
    memset(&h->bootstrap, 0, sizeof h->bootstrap);
    memcpy(&h->bootstrap, data, size < sizeof h->bootstrap ? size : sizeof h->bootstrap);
    memset(h->message, 0, sizeof h->message);
    memcpy(h->message, data, size < sizeof h->message ? size : sizeof h->message);
    if (data[rank] & 32) { /* it is still in its first bootstrap */
        memset(r.start.comms, 0, sizeof r.start.comms);
        r.start.header.bootstrap_ns = 1;
    }
    h->stacks[0] = h->samples[0].stack;
    h->site_stacks[0] = h->stacks[0].key;
    add(job, &r, sizeof r - data[rank], data[rank]);
}

static void analyze(flight_job *job)
{
    if (!job->n) return;
    cause c;
    char *text = NULL;
    size_t bytes;
    FILE *to = open_memstream(&text, &bytes);
    MUST(to);
    flight_job_complete(job);
    cause_find(&c, job);
    fputs(view_title(job, (char[2 * HK_TOOL_TEXT]){0}), to);
    view_ranks(&c, &(view_table){.rates = true, .rows = 2, .columns = 120}, to);
    view_startup(&c, RANKS, to);
    for (int all = 0; all < 2; all++) {
        lines_print(&c, all, to);
        lines_print_stacks(&c, all, to);
    }
    job_events_print(&c, 1, to);
    view_calls(job, job->ranks, RING, to);
    view_json(&c, 0, RING, to);
    fclose(to);
    MUST(*c.sentence && !memchr(text, '\033', bytes));
    free(text);
    cause_free(&c);
    flight_job_free(job);
}

/* The input is a state per rank, then changes of three bytes: offset (two) and value. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    parse_peer_file(data, size);
    flight_job job = {0};
    add(&job, data, size, HK_FLIGHT_DEAD);
    analyze(&job);
    if (size < RANKS) return 0;

    static small_record records[RANKS];
    size_t sizes[RANKS];
    for (uint32_t r = 0; r < RANKS; r++) {
        make_record(&records[r], r);
        sizes[r] = sizeof *records - (data[r] < 192 ? 0 : (data[r] - 192U) * 32);
    }
    for (size_t i = RANKS; i + 3 <= size; i += 3)
        ((uint8_t *)records)[(data[i] | (size_t)data[i + 1] << 8) % sizeof records] = data[i + 2];
    job = (flight_job){0};
    for (uint32_t r = 0; r < RANKS; r++)
        add(&job, &records[r], sizes[r], data[r]);
    analyze(&job);
    job = (flight_job){0};
    for (uint32_t r = 0; r < RANKS; r++)
        add_with_history(&job, &records[r], r, data, size);
    analyze(&job);
    return 0;
}
