/* SPDX-License-Identifier: Apache-2.0
 * Prints what each rank is doing, stragglers first, from the status tables of its processes. */
#include "launch.h"

#include <hocket/unstable/status.h>

#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define COMPARE(a, b) (((a) > (b)) - ((a) < (b)))

typedef struct status_row {
    const launch_rank *process;
    hk_status_entry status;
    bool joining;      /* it is a replacement that has not been admitted */
    uint64_t delay_us; /* how long others have waited for this rank; 0: they have not */
} status_row;

/* Begins with one row per rank. A rank that is busy on several communicators has further rows. */
typedef struct status_rows {
    status_row *at;
    size_t n, capacity;
} status_rows;

/* A library that has no status table writes its rank's hk_tool_activity instead. */
static status_row first_row(const launch_job *j, int i)
{
    hk_status_entry s = {.job_rank = (uint32_t)(j->first_rank + i)};
    if (j->activity) memcpy(&s, &j->activity[j->ranks[i].slot], offsetof(hk_status_entry, uid));
    s.waiting_for_job_rank = s.waiting_for;
    const bool joining = launch_is_replacement(j, i) && !launch_status_has_joined(j, i);
    return (status_row){.process = &j->ranks[i], .status = s, .joining = joining};
}

/* A replacement's tables may still hold the entries of the process that it replaces. */
static bool belongs_to(const launch_job *j, int i, const hk_status_entry *s)
{
    return s->job_rank == (uint32_t)(j->first_rank + i) &&
           (!launch_is_replacement(j, i) || s->since_us >= j->ranks[i].started_us);
}

static bool read_entry(const launch_job *j, size_t table, size_t i, hk_status_entry *s)
{
    const off_t offset = (off_t)(table * HK_STATUS_TABLE_BYTES + i * sizeof *s);
    return i < HK_STATUS_ENTRIES && pread(j->status_fd, s, sizeof *s, offset) == sizeof *s &&
           s->version == HK_STATUS_VERSION;
}

bool launch_status_has_joined(const launch_job *j, int i)
{
    const size_t first = (size_t)i * HK_STATUS_TABLES_PER_RANK;
    hk_status_entry s = {0};
    /* A replacement may create a communicator of its own while it waits. Once admitted, it may also
     * shrink to one rank, so hk_comm_create_env notes the admission in its activity record. */
    const uint32_t least = launch_is_replacement(j, i) ? 2 : 1;
    if (j->activity) memcpy(&s, &j->activity[j->ranks[i].slot], sizeof s);
    if (s.uid) return true;
    for (size_t table = first; table < first + HK_STATUS_TABLES_PER_RANK; table++)
        for (size_t k = 0; read_entry(j, table, k, &s); k++)
            if (s.uid && s.ranks >= least && belongs_to(j, i, &s)) return true;
    return false;
}

static bool is_stopped(pid_t pid)
{
    char path[32], text[128] = "";
    snprintf(path, sizeof path, "/proc/%d/stat", (int)pid);
    const int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return false;
    const char *name_end = read(fd, text, sizeof text - 1) > 0 ? strrchr(text, ')') : NULL;
    close(fd);
    return name_end && name_end[1] && (name_end[2] == 'T' || name_end[2] == 't');
}

/* Returns the process that has locked a table, 0 if none has, or -1 if that is not known. */
static pid_t table_owner(const launch_job *j, size_t table)
{
    struct flock lock = {.l_type = F_WRLCK,
                         .l_start = (off_t)(table * HK_STATUS_TABLE_BYTES),
                         .l_len = 1};
    if (fcntl(j->status_fd, F_GETLK, &lock)) return -1;
    if (lock.l_type == F_UNLCK) return 0;
    return lock.l_pid > 0 ? lock.l_pid : -1;
}

bool launch_status_is_stopped(const launch_job *j, int i)
{
    for (size_t k = 0; k < HK_STATUS_TABLES_PER_RANK; k++) {
        const pid_t pid = table_owner(j, (size_t)i * HK_STATUS_TABLES_PER_RANK + k);
        if (pid > 0 && is_stopped(pid)) return true;
    }
    return false;
}

static void add_entry(status_rows *rows, const launch_job *j, const hk_status_entry *s)
{
    const uint32_t i = s->job_rank - (uint32_t)j->first_rank;
    if (i >= (uint32_t)j->o->ranks || j->ranks[i].ended || !s->seq) return;
    if (!belongs_to(j, (int)i, s)) return;
    hk_status_entry *first = &rows->at[i].status;
    if (first->state == HK_STATUS_IDLE) {
        if (s->state != HK_STATUS_IDLE || s->order > first->order) *first = *s;
        return;
    }
    if (s->state != HK_STATUS_IDLE && rows->n < rows->capacity)
        rows->at[rows->n++] = (status_row){.process = &j->ranks[i], .status = *s};
}

static void add_table(status_rows *rows, const launch_job *j, size_t table)
{
    hk_status_entry s;
    for (size_t i = 0; read_entry(j, table, i, &s); i++) {
        if (!table_owner(j, table))
            s.state = HK_STATUS_IDLE; /* its process has ended, but not the rank's wrapper */
        add_entry(rows, j, &s);
    }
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
        COMPARE(x->finished, y->finished),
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
    hk_tool_op op = {.name = "?"};
    char what[96], count[24] = "", step[32] = "-", peer[16] = "-", time[32] = "-";
    hk_tool_op_at(s->op, &op);
    if (!op.has_counts) snprintf(count, sizeof count, "[%llu]", (unsigned long long)s->count);
    snprintf(what, sizeof what, "%s #%llu %s%s", op.name, (unsigned long long)s->seq,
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
        fputs("no operation yet", to);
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
    status_rows rows = {.n = ranks, .capacity = ranks + HK_STATUS_ENTRIES};
    rows.at = tool_alloc(rows.capacity * sizeof *rows.at);
    for (size_t i = 0; i < ranks; i++)
        rows.at[i] = first_row(j, (int)i);
    for (size_t i = 0; i < ranks * HK_STATUS_TABLES_PER_RANK; i++)
        add_table(&rows, j, i);
    const uint64_t now_us = tool_now_ns() / 1000;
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
