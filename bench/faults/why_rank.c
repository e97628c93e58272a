/* SPDX-License-Identifier: Apache-2.0
 *
 * The C rank of bench/faults/why. It runs a script, whose format why_script.py defines, and keeps
 * the number of the current line in a file.
 *     why_rank SCRIPT POSITION_FILE */
#include <hocket/hocket.h>

#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define MAX_LINES 16384
#define MAX_COMMS 4
#define MAX_PENDING 32

enum { BLOCKING, NONBLOCKING, BACKGROUND };

typedef struct script_line {
    char name[24];
    int comm, count, dtype, reduction, peer, tag, mode;
} script_line;

static script_line script[MAX_LINES];
static hk_comm *comms[MAX_COMMS];
static hk_request *requests[MAX_PENDING], *background;
static void *buffers[MAX_PENDING];
static size_t npending;
static int lingers;

static _Noreturn void sleep_for_ever(void)
{
    for (;;)
        pause();
}

static void check(hk_status status, const hk_comm *comm)
{
    if (!status) return;
    fprintf(stderr, "%s: %s\n", hk_status_name(status), hk_last_error(comm));
    if (lingers) sleep_for_ever();
    exit(3);
}

static int is(const script_line *l, const char *name) { return strcmp(l->name, name) == 0; }

static hk_status start(const script_line *l, void *in, void *out, hk_request **request)
{
    const hk_dtype type = (const hk_dtype[]){HK_F32, HK_I32, HK_F64, HK_I64}[l->dtype];
    const hk_redop op = (const hk_redop[]){HK_SUM, HK_MAX, HK_MIN}[l->reduction];
    const size_t n = (size_t)l->count;
    hk_comm *comm = comms[l->comm];
    hk_options o = HK_OPTIONS_INIT;
    o.tag = l->tag;
    if (is(l, "all_reduce")) return hk_all_reduce(in, out, n, type, op, comm, &o, request);
    if (is(l, "all_gather")) return hk_all_gather(in, out, n, type, comm, &o, request);
    if (is(l, "reduce_scatter")) return hk_reduce_scatter(in, out, n, type, op, comm, &o, request);
    if (is(l, "all_to_all")) return hk_all_to_all(in, out, n, type, comm, &o, request);
    if (is(l, "broadcast")) return hk_broadcast(in, out, n, type, l->peer, comm, &o, request);
    if (is(l, "reduce")) return hk_reduce(in, out, n, type, op, l->peer, comm, &o, request);
    if (is(l, "barrier")) return hk_barrier(comm, &o, request);
    if (is(l, "send")) return hk_send(in, n, type, l->peer, comm, &o, request);
    if (is(l, "recv")) return hk_recv(out, n, type, l->peer, comm, &o, request);
    fprintf(stderr, "why_rank: unknown instruction %s\n", l->name);
    exit(2);
}

static void communicate(const script_line *l)
{
    hk_comm *comm = comms[l->comm];
    const size_t n = (size_t)l->count * (size_t)hk_comm_ranks(comm) + 1;
    double *buffer = calloc(2 * n, sizeof *buffer);
    if (!buffer || npending == MAX_PENDING) abort();
    if (l->mode == BACKGROUND) {
        static double message;
        check(start(l, &message, &message, &background), comm);
    } else if (l->mode == NONBLOCKING) {
        check(start(l, buffer, buffer + n, &requests[npending]), comm);
        buffers[npending++] = buffer;
        return;
    } else {
        check(start(l, buffer, buffer + n, NULL), comm);
    }
    free(buffer);
}

static void wait_for_pending(void)
{
    check(hk_wait_all(requests, npending), comms[0]);
    while (npending)
        free(buffers[--npending]);
}

/* Returns only if the line is no fault that ends or blocks the process. */
static void inject(const script_line *l)
{
    if (is(l, "sigkill")) raise(SIGKILL);
    if (is(l, "segfault")) raise(SIGSEGV);
    if (is(l, "exception")) hk_fail("bad batch");
    if (is(l, "exception") || is(l, "exit")) exit(1);
    if (is(l, "sleep")) sleep_for_ever();
    for (volatile int spins = is(l, "spin"); spins;)
        continue;
}

static void execute(const script_line *l)
{
    inject(l);
    if (is(l, "sigstop")) {
        raise(SIGSTOP);
    } else if (is(l, "compute")) {
        usleep((useconds_t)l->count * 1000);
    } else if (is(l, "linger")) {
        lingers = 1;
    } else if (is(l, "timeout")) {
        for (int i = 0; i < MAX_COMMS; i++)
            if (comms[i]) hk_comm_set_timeout(comms[i], (uint64_t)l->count * 1000, HK_FROM_CALL);
    } else if (is(l, "group")) {
        const int rank = hk_comm_rank(comms[0]), color = (l->count >> rank) & 1 ? 0 : -1;
        check(hk_comm_split(comms[0], color, rank, &comms[l->comm]), comms[0]);
    } else if (is(l, "wait")) {
        wait_for_pending();
    } else {
        communicate(l);
    }
}

static int read_script(const char *path)
{
    FILE *file = fopen(path, "r");
    if (!file) return 0;
    int n = 0;
    for (char text[128]; n < MAX_LINES && fgets(text, sizeof text, file); n++) {
        script_line *l = &script[n];
        char *rest = text + strcspn(text, " ");
        snprintf(l->name, sizeof l->name, "%.*s", (int)(rest - text), text);
        int *fields[] = {&l->comm, &l->count, &l->dtype, &l->reduction,
                         &l->peer, &l->tag,   &l->mode};
        for (size_t i = 0; i < sizeof fields / sizeof *fields; i++)
            *fields[i] = (int)strtol(rest, &rest, 10);
    }
    fclose(file);
    return n;
}

int main(int argc, char **argv)
{
    const int n = argc == 3 ? read_script(argv[1]) : 0;
    const int position = n ? open(argv[2], O_WRONLY) : -1;
    if (position < 0) {
        fputs("usage: why_rank SCRIPT POSITION_FILE (both must exist)\n", stderr);
        return 2;
    }
    check(hk_comm_create_env(&comms[0], NULL), NULL);
    for (int i = 0; i < n; i++) {
        if (is(&script[i], "repeat")) i -= script[i].count;
        if (pwrite(position, &i, sizeof i, 0) != sizeof i) return 2;
        execute(&script[i]);
    }
    check(hk_wait(&background), comms[0]);
    for (int i = MAX_COMMS - 1; i >= 0; i--)
        check(hk_comm_destroy(comms[i]), NULL);
    return 0;
}
