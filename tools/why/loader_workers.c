/* SPDX-License-Identifier: Apache-2.0
 * Finds the DataLoader workers of a late rank. They have no flight record, so this uses py-spy. */

#include "os/process.h"
#include "why/lines.h"

#include <dirent.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#define WORKER_NAME "pt_data_worker" /* which PyTorch gives to the process */
#define MAX_WORKERS 32
#define SHOWN_WORKERS 4
#define PY_SPY_SECONDS 5
#define FRAME_TEXT 256

typedef struct worker_stack {
    bool is_read, is_idle;
    char innermost[FRAME_TEXT], own[FRAME_TEXT]; /* "data.py:9 in __iter__"; own: the user's */
} worker_stack;

static bool is_rank(const flight_job *job, int pid)
{
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++)
        if (r->pid == pid && r->record && r->record->same_pids) return true;
    return false;
}

/* Under `forkserver`, workers are grandchildren. So are those of the ranks that this one started.
 */
static size_t find_workers(const flight_job *job, int rank_pid, int pids[MAX_WORKERS])
{
    size_t n = 0;
    DIR *proc = opendir("/proc");
    if (!proc) return 0;
    for (const struct dirent *entry; n < MAX_WORKERS && (entry = readdir(proc));) {
        const int pid = (int)strtol(entry->d_name, NULL, 10);
        const hki_process_facts facts = hki_process_facts_of(pid);
        const int parent = strstr(facts.name, WORKER_NAME) ? facts.parent : 0;
        if (parent &&
            (is_rank(job, parent) ? parent : hki_process_facts_of(parent).parent) == rank_pid)
            pids[n++] = pid;
    }
    closedir(proc);
    return n;
}

/* Frames look like "    Data.__iter__ (/src/data.py:9)", innermost first, below a line for each
 * thread.
 */
static void parse_dump(FILE *dump, worker_stack *stack)
{
    char line[1024], function[128], place[900];
    while (!stack->is_read && fgets(line, sizeof line, dump)) {
        if (*line != ' ') *stack = (worker_stack){0};
        if (*line != ' ' || sscanf(line, " %127s (%899[^\n]", function, place) != 2) continue;
        place[strlen(place) - 1] = 0;
        if ((stack->is_read = !strcmp(function, "_worker_loop"))) break;
        stack->is_idle = strstr(place, "/multiprocessing/queues.py:") != NULL;
        const char *slash = strrchr(place, '/'), *dot = strrchr(function, '.');
        char *text = strstr(place, "/lib/python3") || *place == '<' ? stack->innermost : stack->own;
        if (!*text)
            snprintf(text, FRAME_TEXT, "%.120s in %s", slash ? slash + 1 : place,
                     dot ? dot + 1 : function);
    }
}

/* With --nonblocking, py-spy does not stop the worker. */
static worker_stack read_stack(int pid)
{
    worker_stack stack = {0};
    char number[16];
    snprintf(number, sizeof number, "%d", pid);
    FILE *dump = tmpfile();
    if (!dump) return stack;
    const pid_t child = fork();
    if (!child) {
        dup2(fileno(dump), STDOUT_FILENO);
        dup2(fileno(dump), STDERR_FILENO);
        alarm(PY_SPY_SECONDS);
        execlp("py-spy", "py-spy", "dump", "--nonblocking", "--full-filenames", "--pid", number,
               (char *)NULL);
        _exit(EXIT_FAILURE);
    }
    if (child > 0 && waitpid(child, NULL, 0) == child && !fseek(dump, 0, SEEK_SET))
        parse_dump(dump, &stack);
    fclose(dump);
    return stack;
}

static void say_workers(char *advice, const int *pids, size_t n)
{
    size_t i = 0;
    for (size_t shown = 0; i < n; i++) {
        const worker_stack stack = read_stack(pids[i]);
        if (!stack.is_read) break;
        const char *line = *stack.own ? stack.own : stack.innermost;
        if (stack.is_idle || !*line) continue;
        cause_say(advice, " Its worker with pid %d is at %s.", pids[i], line);
        if (++shown == SHOWN_WORKERS) return;
    }
    if (i < n)
        cause_say(advice, " To see where its worker is, run `py-spy dump --pid %d`", pids[i]);
    for (size_t k = i + 1; k < n; k++)
        cause_say(advice, k == i + 1 ? ", and likewise for %d" : ", %d", pids[k]);
    if (i < n) cause_say(advice, ". That may need sudo.");
}

void loader_workers_advise(cause *c)
{
    for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        if (c->kind != CAUSE_LATE || !c->is_culprit[r - c->job->ranks]) continue;
        if (!flight_rank_lives(r) || !strstr(lines_place(c->job, r).activity, "DataLoader")) return;
        int pids[MAX_WORKERS];
        const size_t n = r->record->same_pids ? find_workers(c->job, r->pid, pids) : 0;
        if (n) return say_workers(c->advice, pids, n);
        return cause_say(
            c->advice,
            " To see where its workers are, run `py-spy dump --subprocesses --pid %d` on %s.",
            r->pid, r->host);
    }
}
