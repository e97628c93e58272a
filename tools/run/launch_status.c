/* SPDX-License-Identifier: Apache-2.0
 * Prints what each rank is doing, stragglers first, from the flight records of its processes.
 *
 * In the table:
 * - A rank has one row per communicator that it waits on. If it is not waiting, its row shows
 *   its last operation.
 * - `for` is how long the rank has waited. For a straggler, it is how long local ranks have
 *   waited for it.
 * - `1a2b3c4d as 0 of 2` means that the process is rank 0 of 2 in the subcommunicator
 *   `1a2b3c4d`.
 * - `hk_comm_split` appears as an all_gather, and `hk_comm_destroy` as a barrier. */
#include "launch.h"

#include <stdlib.h>
#include <string.h>

typedef struct status_row {
    const launch_rank *process;
    hk_status_entry status;
    bool joining;      /* it is a replacement that has not been admitted */
    bool has_left;     /* it has joined, but has no record */
    uint64_t delay_us; /* how long others have waited for this rank; 0: they have not */
} status_row;

/* Begins with one row per rank. A rank that is busy on several communicators has further rows. */
typedef struct status_rows {
    status_row *at;
    size_t n;
} status_rows;

static status_row first_row(const launch_job *j, int i)
{
    const hk_status_entry s = {.job_rank = (uint32_t)(j->first_rank + i)};
    const bool joined = j->activity && j->activity[j->ranks[i].slot].uid;
    return (status_row){&j->ranks[i], s, launch_is_replacement(j, i) && !joined, joined, 0};
}

static void add_entry(status_rows *rows, uint32_t i, hk_status_entry s)
{
    status_row *row = &rows->at[i];
    s.job_rank = row->status.job_rank;
    if (row->status.state == HK_STATUS_IDLE)
        row->status = s;
    else if (s.state != HK_STATUS_IDLE)
        rows->at[rows->n++] = (status_row){.process = row->process, .status = s};
}

/* Adds the long waits of a process, or else its oldest pending call, or else its last one. */
static void add_record(status_rows *rows, const flight_rank *r)
{
    const hk_flight *f = r->record;
    rows->at[r->rank].has_left = false;
    const hk_flight_call *call = f->ncalls ? f->calls : NULL;
    for (const hk_flight_comm *c = f->comms; c < f->comms + f->ncomms; c++) {
        if (c->status.state != HK_STATUS_WAITING || c->failed) continue;
        add_entry(rows, r->rank, c->status);
        call = NULL;
    }
    if (!call) return;
    while (call->status != HK_FLIGHT_PENDING && call + 1 < f->calls + f->ncalls)
        call++;
    const hk_flight_comm *comm = flight_rank_comm(r, call->comm);
    hk_status_entry s = comm ? comm->status : (hk_status_entry){.version = HK_STATUS_VERSION};
    s.state = call->status == HK_FLIGHT_PENDING ? HK_STATUS_RUNNING : HK_STATUS_IDLE;
    s.seq = call->seq;
    s.op = call->signature.op;
    s.dtype = call->signature.dtype;
    s.count = call->signature.count;
    add_entry(rows, r->rank, s);
}

static uint64_t waited_us(const hk_status_entry *s, uint64_t now_us)
{
    return s->state == HK_STATUS_WAITING && now_us > s->since_us ? now_us - s->since_us : 0;
}

/* Ranks read no clock in operations that do not wait. So a straggler's delay is measured by those
 * that wait for it. */
static void set_delays(status_rows *rows, const launch_job *j, uint64_t now_us)
{
    for (const status_row *r = rows->at; r < rows->at + rows->n; r++) {
        const uint32_t i = r->status.waiting_for_job_rank - (uint32_t)j->first_rank;
        if (r->process->ended || i >= (uint32_t)j->o->ranks) continue;
        status_row *late = &rows->at[i];
        const uint64_t us = waited_us(&r->status, now_us);
        if (late->status.state != HK_STATUS_WAITING && us > late->delay_us) late->delay_us = us;
    }
}

/* Operation numbers are comparable only within a communicator. */
static int slowest_first(const void *a, const void *b)
{
    const status_row *left = a, *right = b;
    const hk_status_entry *x = &left->status, *y = &right->status;
    const int keys[] = {
        COMPARE(left->process->tolerated || left->joining,
                right->process->tolerated || right->joining),
        COMPARE(right->process->ended, left->process->ended),
        COMPARE(right->delay_us, left->delay_us),
        COMPARE(x->seq != 0, y->seq != 0),
        COMPARE(x->uid, y->uid),
        COMPARE(x->seq, y->seq),
        COMPARE(x->state != HK_STATUS_IDLE, y->state != HK_STATUS_IDLE),
        COMPARE(x->step, y->step),
    };
    for (size_t i = 0; i < sizeof keys / sizeof *keys; i++)
        if (keys[i]) return keys[i];
    return COMPARE(x->job_rank, y->job_rank);
}

static void print_operation(const status_row *r, uint64_t now_us, FILE *to)
{
    static const char *const states[] = {"in its own code", "running", "waiting"};
    const hk_status_entry *s = &r->status;
    const bool waits = s->state == HK_STATUS_WAITING;
    char what[96], count[24] = "", step[32] = "-", peer[16] = "-", time[32] = "-";
    if (s->op >= HKI_OPS || !hki_op_has_counts(s->op))
        snprintf(count, sizeof count, "[%llu]", (unsigned long long)s->count);
    snprintf(what, sizeof what, "%s #%llu %s%s", hki_op_name(s->op), (unsigned long long)s->seq,
             hk_dtype_name((hk_dtype)s->dtype), count);
    if (waits) snprintf(step, sizeof step, "%u of %u", s->step, s->steps);
    if (waits && s->waiting_for_job_rank != HK_STATUS_NO_RANK)
        snprintf(peer, sizeof peer, "rank %u", s->waiting_for_job_rank);
    else if (waits && s->waiting_for != HK_STATUS_NO_RANK)
        snprintf(peer, sizeof peer, "peer %u", s->waiting_for);
    const uint64_t us = waits ? waited_us(s, now_us) : r->delay_us;
    if (us) snprintf(time, sizeof time, "%.1f s", (double)us / 1e6);
    fprintf(to, "%-15s  %-36s  %-10s  %-9s  %10s", states[s->state < 3 ? s->state : 0], what, step,
            peer, time);
}

static void print_row(const status_row *r, bool name_communicator, uint64_t now_us, FILE *to)
{
    const hk_status_entry *s = &r->status;
    fprintf(to, "  %4u %8d  ", s->job_rank, (int)r->process->pid);
    if (r->process->signal)
        fprintf(to, "killed by signal %d", r->process->signal);
    else if (r->process->ended)
        fprintf(to, "ended with exit code %d", r->process->code);
    else if (r->joining)
        fputs("replacement, not admitted yet", to);
    else if (!s->seq)
        fputs(r->has_left ? "has no communicator now" : "no operation yet", to);
    else
        print_operation(r, now_us, to);
    if (r->process->tolerated) fputs(" (tolerated by --min-ranks)", to);
    if (name_communicator && s->uid)
        fprintf(to, "  %08x as %u of %u", (uint32_t)(s->uid >> 32), s->rank, s->ranks);
    fputc('\n', to);
}

/* Returns whether all rows belong to one communicator that numbers its ranks as the job does. */
static bool only_job_communicator(const status_rows *rows, const launch_job *j)
{
    uint64_t uid = 0;
    for (size_t i = 0; i < rows->n; i++) {
        const hk_status_entry *s = &rows->at[i].status;
        if (!s->uid) continue;
        if (uid && s->uid != uid) return false;
        if (s->rank != s->job_rank || (int)s->ranks != j->o->ranks * j->o->nodes) return false;
        uid = s->uid;
    }
    return true;
}

void launch_status_print(const launch_job *j, FILE *to)
{
    const size_t ranks = (size_t)j->o->ranks;
    flight_job job = launch_flight_read(j);
    status_rows rows = {tool_alloc((ranks + job.n * HK_FLIGHT_COMMS) * sizeof *rows.at), ranks};
    for (size_t i = 0; i < ranks; i++)
        rows.at[i] = first_row(j, (int)i);
    for (size_t i = 0; i < job.n; i++)
        add_record(&rows, &job.ranks[i]);
    flight_job_free(&job);
    const uint64_t now_us = hki_now_ns() / 1000;
    set_delays(&rows, j, now_us);
    qsort(rows.at, rows.n, sizeof *rows.at, slowest_first);
    const bool named = !only_job_communicator(&rows, j);
    fprintf(to, "%s: %zu ranks, slowest first\n", j->o->name, ranks);
    fprintf(to, "  %4s %8s  %-15s  %-36s  %-10s  %-9s  %10s%s\n", "rank", "pid", "state",
            "operation (the last one)", "step", "waits for", "for", named ? "  communicator" : "");
    for (size_t i = 0; i < rows.n; i++)
        print_row(&rows.at[i], named, now_us, to);
    launch_flight_print_cause(j, to);
    fflush(to);
    free(rows.at);
}
