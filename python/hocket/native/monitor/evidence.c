/* SPDX-License-Identifier: Apache-2.0
 * The work of a binding's monitor thread: keeps what `hocket why` needs after the job has ended. */
#include "monitor/evidence.h"

#include "base/wire.h"
#include "comm/records/peer_records.h"
#include "control/remote.h"
#include "os/os.h"
#include "os/thread_activity.h"

#define LONG_WAIT_NS (HK_FLIGHT_LONG_WAIT_NS / 2) /* so that a copy exists before it is needed */
/* A signal may be noticed this long after the wait that it has ended. */
#define SIGNAL_DELAY_NS (3 * HK_FLIGHT_MONITOR_NS)
#define MAX_COPY_AGE_NS 10000000000ULL
#define MAX_CHAIN 8
#define PUT_TEXT(field, text) hki_put_text((uint8_t *)(field), text, sizeof(field))

/* The ranks for which this one waits, directly or through remote ones. */
typedef struct wait_chain {
    uint64_t tokens[MAX_CHAIN], longest_ns;
    uint32_t n;
} wait_chain;

static _Thread_local wait_chain saved;
static _Atomic uint64_t saved_tokens[MAX_CHAIN]; /* the same, for the thread that exits */
static _Thread_local char *own_path;
static _Thread_local uint64_t own_token, last_calls, last_wait_ns;
/* Of the worker and the other thread. The time is 0 while only one makes calls. */
static _Thread_local struct {
    uint32_t id;
    uint64_t idle_since_ns;
} sampled[2];

hki_engine *hki_monitor_lock(void)
{
    hki_engine *e = hki_in_callback() ? NULL : hki_engine_present();
    if (e) hki_lock_take(&e->lock);
    return e;
}

void hki_monitor_unlock(hki_engine *e)
{
    hki_lock_give(&e->lock);
    hki_engine_put(e);
}

static bool contains(const wait_chain *chain, uint64_t token)
{
    for (uint32_t i = 0; i < chain->n; i++)
        if (chain->tokens[i] == token) return true;
    return false;
}

static void add_waits(wait_chain *chain, const hk_flight_comm *comms, uint32_t n)
{
    for (const hk_flight_comm *c = comms; c < comms + n && c->status.version; c++) {
        if (c->status.state != HK_STATUS_WAITING || c->failed || !c->peer.token ||
            c->side == HK_FLIGHT_LISTENS || c->checked_ns < c->call.begin_ns + LONG_WAIT_NS ||
            !(c->awaited || hki_op_is_collective(c->call.signature.op)))
            continue;
        chain->longest_ns = hki_max(chain->longest_ns, c->checked_ns - c->call.begin_ns);
        if (chain->n < HKI_COUNT(chain->tokens) && !contains(chain, c->peer.token))
            chain->tokens[chain->n++] = c->peer.token;
    }
}

/* A late rank's own record does not show the hang. So it adds a remote rank that keeps sending it
 * heartbeats, as only waiting ranks do. `longest_ns` is then the time since the first of them. */
static void add_waiter(wait_chain *chain, const hki_engine *e, bool is_idle, uint64_t now_ns)
{
    static _Thread_local uint64_t since_ns;
    uint64_t token = 0;
    for (const hki_end *end = e->ends; is_idle && end && !token; end = end->next)
        if (end->ops == &hki_control_plane)
            token = hki_remote_waiter((const hki_control *)end, hki_now_us());
    if (!token || !since_ns) since_ns = token ? now_ns : 0;
    if (token && now_ns >= since_ns + HK_FLIGHT_LONG_WAIT_NS)
        *chain = (wait_chain){{token}, now_ns - since_ns, 1};
}

/* A waiter that ends with a reset fails no idle rank. Its copy is then the only evidence. */
static bool has_lost_waiter(const hki_engine *e)
{
    for (const hki_end *end = e->ends; end && saved.n; end = end->next)
        if (end->ops == &hki_control_plane)
            return hki_remote_is_unannounced((const hki_control *)end, saved.tokens[0]);
    return false;
}

static void save_copies(wait_chain chain)
{
    const uint64_t max_age_ns = hki_min(chain.longest_ns / 3, MAX_COPY_AGE_NS);
    /* A wait names the missing ranks in turn, so the earlier ones stay for as long as it lasts. */
    for (uint32_t i = 0; i < saved.n && chain.n && chain.n < HKI_COUNT(chain.tokens) - 2; i++)
        if (!contains(&chain, saved.tokens[i])) chain.tokens[chain.n++] = saved.tokens[i];
    for (uint32_t i = 0; i < chain.n; i++) {
        saved_tokens[i] = chain.tokens[i];
        hk_flight *f = hki_peer_record(own_path, chain.tokens[i], max_age_ns);
        if (f && f->header.copied_unix_ns) add_waits(&chain, f->comms, f->ncomms);
        if (f && !f->header.copied_unix_ns && chain.tokens[i] != own_token)
            hki_peer_record_keep(own_path, chain.tokens[i]);
        hki_free(f);
    }
    for (uint32_t i = 0; i < saved.n; i++)
        if (!contains(&chain, saved.tokens[i]))
            hki_peer_record_remove_copy(own_path, saved.tokens[i]);
    for (uint32_t i = chain.n; i < MAX_CHAIN; i++)
        saved_tokens[i] = 0;
    saved = chain;
}

/* os._exit(0) removes the record without stopping the monitor thread. */
static void remove_copies(const char *record_path)
{
    for (uint32_t i = 0; i < MAX_CHAIN; i++)
        if (saved_tokens[i]) hki_peer_record_remove_copy(record_path, saved_tokens[i]);
}

/* The program's clean-up must not replace the evidence. */
static bool is_ending(const hk_flight_header *h)
{
    return h->interrupted ||
           (h->failure.status && h->now.calls < h->failure.calls + HK_FLIGHT_FEW_CALLS);
}

bool hki_monitor_start(void)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return false;
    hk_flight_context *c = &e->recorder.record->context;
    const bool has_file = e->recorder.file;
    if (has_file) {
        c->monitored_ns = hki_now_ns();
        e->recorder.file->lasts_until_exit = true;
        e->recorder.file->on_removal = remove_copies;
    }
    hki_monitor_unlock(e);
    return has_file;
}

static bool needs_copies(const hki_flight_record *r)
{
    return is_ending(&r->header) || hki_history_is_interrupted(r) ||
           r->header.exited == HK_FLIGHT_CLOSED;
}

void hki_monitor_stop(void)
{
    hki_engine *e = hki_monitor_lock();
    bool is_needed = true;
    if (e) {
        hki_flight_record *record = e->recorder.record;
        wait_chain chain = {0};
        add_waits(&chain, record->comms, HK_FLIGHT_COMMS);
        is_needed = chain.n || needs_copies(record);
        record->context.monitored_ns = 0;
        hki_monitor_unlock(e);
    } else if (saved.n) {
        hki_flight_record *record = hki_alloc(sizeof *record);
        is_needed = record &&
                    hki_file_read(own_path, record, sizeof *record, &(hki_file_facts){0}) > 0 &&
                    needs_copies(record);
        hki_free(record);
    }
    if (!is_needed) save_copies((wait_chain){0});
    hki_free(own_path);
    own_path = NULL;
}

/* Finds the threads that have made no call since the last turn. */
static void find_idle(hki_recorder *r, bool is_rank_idle, uint64_t now_ns, hki_caller idle[2])
{
    if (!r->record->context.threads.worker) {
        memset(sampled, 0, sizeof sampled);
        if (is_rank_idle) idle->id = (uint32_t)r->record->header.pid;
        return;
    }
    hki_callers_prune(r);
    for (int i = 0; i < 2; i++) {
        hki_caller *caller = i ? &r->callers.other : &r->callers.worker;
        if (caller->has_called || sampled[i].id != caller->id) sampled[i].idle_since_ns = now_ns;
        sampled[i].id = caller->id;
        if (is_rank_idle || !caller->has_called) idle[i] = *caller;
        caller->has_called = false;
    }
}

void hki_monitor_turn(hki_caller idle[2])
{
    idle[0] = idle[1] = (hki_caller){0};
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    hki_recorder *r = &e->recorder;
    const hk_flight_header *h = &r->record->header;
    const uint64_t now_ns = hki_now_ns();
    r->record->context.monitored_ns = now_ns;
    if (!own_path) own_path = hki_alloc(PATH_MAX);
    const bool is_active = own_path && r->file && !is_ending(h);
    const bool is_interrupted = hki_history_is_interrupted(r->record);
    const bool is_idle = h->now.calls == last_calls;
    last_calls = h->now.calls;
    own_token = h->token;
    wait_chain chain = {0};
    add_waits(&chain, r->record->comms, HK_FLIGHT_COMMS);
    add_waiter(&chain, e, is_idle && !chain.n, now_ns);
    const bool is_lost = is_idle && !chain.n && has_lost_waiter(e);
    if (is_lost) hki_recorder_peer_exit(r, (hk_flight_exit){.token = saved.tokens[0]});
    if (is_active) find_idle(r, is_idle, now_ns, idle);
    if (is_active) snprintf(own_path, PATH_MAX, "%s", r->file->path);
    hki_monitor_unlock(e);
    if (chain.n) last_wait_ns = now_ns;
    if (is_active && !is_interrupted && !is_lost &&
        (chain.n || now_ns > last_wait_ns + SIGNAL_DELAY_NS))
        save_copies(chain);
}

void hki_monitor_sample(int thread, bool is_worker, const char *activity, const char *line,
                        const hk_flight_stack *stack)
{
    const uint64_t now_ns = hki_now_ns();
    const uint64_t since_ns = sampled[!is_worker].idle_since_ns;
    hk_flight_sample sample = {since_ns ? since_ns : now_ns, now_ns, last_calls, .stack = *stack};
    PUT_TEXT(sample.activity, *activity ? activity : hki_thread_activity(thread));
    PUT_TEXT(sample.line, line);
    static _Thread_local char last_activities[2][sizeof sample.activity];
    char *last_activity = last_activities[is_worker];
    const bool is_repeated = strcmp(last_activity, sample.activity) == 0;
    memcpy(last_activity, sample.activity, sizeof sample.activity);
    static _Thread_local unsigned long last_bytes;
    unsigned long read = 0, written = 0;
    if (is_worker)
        hki_file_scan(HKI_PATH("/proc/self/task/%d/io", thread), "rchar: %lu wchar: %lu", &read,
                      &written);
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    if (is_worker && read + written != last_bytes) e->recorder.record->context.log.io_ns = now_ns;
    if (is_worker) last_bytes = read + written;
    hki_history_add_sample(e->recorder.record, &sample, sampled[!is_worker].id, is_repeated);
    hki_monitor_unlock(e);
}

bool hki_monitor_follow_live_trace(hki_caller *worker, bool *has_phases)
{
    *has_phases = false;
    hki_engine *e = hki_monitor_lock();
    if (!e) return false;
    hki_engine_follow_live_trace(e, hki_now_ns());
    const bool is_on = e->recorder.live.is_on;
    *worker = e->recorder.callers.worker;
    /* A GPU works asynchronously, so the host's phases would not show its time. */
    *has_phases = is_on && !e->device.get_attributes;
    hki_monitor_unlock(e);
    return is_on;
}

void hki_monitor_sample_live(const char *activity, const char *line)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    if (e->recorder.live.is_on) hki_live_trace_sample(&e->recorder.live, activity, line);
    hki_monitor_unlock(e);
}
