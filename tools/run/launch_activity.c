/* SPDX-License-Identifier: Apache-2.0
 * Ctrl-\: prints what each rank is doing, the slowest first, from the records that the ranks
 * write. */
#include "launch.h"

#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

/* A file that ranks inherit. It is sealed so that a rank can tell it from whatever else may carry
 * that number, and can neither shrink nor grow it. -1: the kernel refuses. */
static int inherited(const char *name, size_t bytes)
{
    const int fd = memfd_create(name, MFD_ALLOW_SEALING);
    if (fd >= 0 && !ftruncate(fd, (off_t)bytes) &&
        !fcntl(fd, F_ADD_SEALS, F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_SEAL))
        return fd;
    if (fd >= 0) close(fd);
    return -1;
}

void launch_activity_open(launch_job *j)
{
    const size_t ranks = (size_t)j->o->ranks, bytes = ranks * sizeof(hk_tool_activity);
    j->activity_fd = inherited("hocket-activity", bytes);
    if (j->activity_fd < 0) return;
    void *p = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, j->activity_fd, 0);
    if (p == MAP_FAILED) {
        close(j->activity_fd);
        return;
    }
    j->activity = p;
    j->heads_fd = inherited("hocket-heads", ranks * (size_t)sysconf(_SC_PAGESIZE));
}

typedef struct row {
    int rank;
    const launch_rank *process;
    hk_tool_activity activity;
} row;

/* Fewest operations entered first, then fewest finished, then the one still in its own code, then
 * the earliest step. */
static int laggard(const void *a, const void *b)
{
    const row *x = a, *y = b;
    if (x->process->ended != y->process->ended) return x->process->ended ? -1 : 1;
    if (x->activity.seq != y->activity.seq) return x->activity.seq < y->activity.seq ? -1 : 1;
    if (x->activity.finished != y->activity.finished)
        return x->activity.finished < y->activity.finished ? -1 : 1;
    if ((x->activity.state == HK_ACTIVITY_OUTSIDE) != (y->activity.state == HK_ACTIVITY_OUTSIDE))
        return x->activity.state == HK_ACTIVITY_OUTSIDE ? -1 : 1;
    if (x->activity.step != y->activity.step) return x->activity.step < y->activity.step ? -1 : 1;
    return x->rank - y->rank;
}

static void print_row(const row *r, uint64_t now_us, FILE *to)
{
    static const char *const states[] = {"in its own code", "running", "waiting"};
    const hk_tool_activity *n = &r->activity;
    hk_tool_op op = {.name = "?"};
    char what[48] = "-", count[24] = "", step[32] = "-", whom[16] = "-";
    fprintf(to, "  %4d %8d  ", r->rank, (int)r->process->pid);
    if (r->process->signal) {
        fprintf(to, "killed by signal %d\n", r->process->signal);
        return;
    }
    if (r->process->ended) {
        fprintf(to, "ended with exit code %d\n", r->process->code);
        return;
    }
    if (n->seq == 0) {
        fputs("no operation yet\n", to);
        return;
    }
    hk_tool_op_at(n->op, &op);
    if (!op.has_counts) snprintf(count, sizeof count, "[%llu]", (unsigned long long)n->count);
    snprintf(what, sizeof what, "%s #%llu %s%s", op.name, (unsigned long long)n->seq,
             hk_dtype_name((hk_dtype)n->dtype), count);
    if (n->state != HK_ACTIVITY_OUTSIDE) snprintf(step, sizeof step, "%u of %u", n->step, n->steps);
    if (n->state == HK_ACTIVITY_WAITING && n->waiting_for != HK_ACTIVITY_NOBODY)
        snprintf(whom, sizeof whom, "rank %u", n->waiting_for);
    fprintf(to, "%-15s  %-36s  %-10s  %-9s  %8.1f s\n", states[n->state < 3 ? n->state : 0], what,
            step, whom, now_us > n->since_us ? (double)(now_us - n->since_us) / 1e6 : 0.0);
}

void launch_activity_print(const launch_job *j, FILE *to)
{
    const int n = j->o->ranks;
    row *rows = tool_alloc((size_t)n * sizeof *rows);
    for (int i = 0; i < n; i++) {
        rows[i] = (row){.rank = j->first_rank + i, .process = &j->ranks[i]};
        if (j->activity)
            memcpy(&rows[i].activity, (const void *)&j->activity[i], sizeof rows[i].activity);
    }
    qsort(rows, (size_t)n, sizeof *rows, laggard);
    fprintf(to, "%s: %d ranks, slowest first\n", j->o->name, n);
    fprintf(to, "  %4s %8s  %-15s  %-36s  %-10s  %-9s  %10s\n", "rank", "pid", "state",
            "operation (the last one)", "step", "waits for", "for");
    for (int i = 0; i < n; i++)
        print_row(&rows[i], tool_now_ns() / 1000, to);
    fflush(to);
    free(rows);
}
