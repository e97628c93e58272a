/* SPDX-License-Identifier: Apache-2.0
 *
 * A rank that runs the script in its arguments, for tests that need a certain call or fault.
 *
 *     scripted_rank [--position FILE] '[RANK:]INSTRUCTION [FIELD=NUMBER...] [TEXT]'...
 *     scripted_rank barrier 1:sigkill 'all_reduce size=7'
 *
 * Only RANK runs a line that names it. Fields are those of `script_line`, and 0 by default.
 * Communicator 0 is the world. FILE gets the number of the current line, as a binary int.
 * A failed call ends the rank with exit code 3, and a wrong script with 2.
 *
 *     all_reduce, send, ...   a call of `size` elements; `peer` is also the root
 *     group                   creates `comm` from the ranks in the bit mask `size`
 *     wait                    waits for the NONBLOCKING calls; a BACKGROUND call lasts to the end
 *     destroy                 destroys all communicators, and ignores errors
 *     timeout                 sets the timeout of all communicators to `size` ms
 *     linger, clean_up        after a failed call: stays alive; destroys the communicators first
 *     compute                 sleeps for `size` ms
 *     repeat                  goes back `size` lines, `times` times or else for ever
 *     print, fail             prints TEXT; gives it to hk_fail
 *     gather_pids             a collective that await_exit needs
 *     await_exit              waits until the process of `peer` is gone
 *     await_signal            waits for SIGUSR1
 *     return                  exits with `code`
 *     sigkill, sigstop, segfault, exception, exit, sleep, spin: faults */
#include <hocket/hocket.h>

#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define MAX_RANKS 64
#define MAX_COMMS 4
#define MAX_PENDING 2048

enum { BLOCKING, NONBLOCKING, BACKGROUND };

typedef struct script_line {
    char name[24];
    int comm, size, dtype, reduction, peer, tag, mode, times, code;
    int repeated;
    const char *text;
} script_line;

static script_line *script;
static hk_comm *comms[MAX_COMMS];
static hk_request *requests[MAX_PENDING], *background;
static void *buffers[MAX_PENDING];
static size_t npending;
static int lingers, cleans_up, pids[MAX_RANKS];
static sigset_t resume;

static _Noreturn void sleep_for_ever(void)
{
    for (;;)
        pause();
}

/* Returns the first error. */
static hk_status destroy_comms(void)
{
    hk_status first = HK_OK;
    for (int i = MAX_COMMS - 1; i >= 0; i--) {
        const hk_status status = hk_comm_destroy(comms[i]);
        comms[i] = NULL;
        if (!first) first = status;
    }
    return first;
}

static void check(hk_status status, const hk_comm *comm)
{
    if (!status) return;
    fprintf(stderr, "%s: %s\n", hk_status_name(status), hk_last_error(comm));
    if (lingers) sleep_for_ever();
    if (cleans_up) destroy_comms();
    exit(3);
}

static int is(const script_line *l, const char *name) { return strcmp(l->name, name) == 0; }

static hk_status start(const script_line *l, void *in, void *out, hk_request **request)
{
    const hk_dtype type = (const hk_dtype[]){HK_F32, HK_I32, HK_F64, HK_I64}[l->dtype];
    const hk_redop op = (const hk_redop[]){HK_SUM, HK_MAX, HK_MIN}[l->reduction];
    const size_t n = (size_t)l->size;
    hk_comm *comm = comms[l->comm];
    hk_options o = HK_OPTIONS_INIT;
    o.tag = l->tag;
    if (is(l, "all_reduce")) return hk_all_reduce(in, out, n, type, op, comm, &o, request);
    if (is(l, "all_gather")) return hk_all_gather(in, out, n, type, comm, &o, request);
    if (is(l, "reduce_scatter")) return hk_reduce_scatter(in, out, n, type, op, comm, &o, request);
    if (is(l, "all_to_all")) return hk_all_to_all(in, out, n, type, comm, &o, request);
    if (is(l, "broadcast")) return hk_broadcast(in, out, n, type, l->peer, comm, &o, request);
    if (is(l, "reduce")) return hk_reduce(in, out, n, type, op, l->peer, comm, &o, request);
    if (is(l, "gather")) return hk_gather(in, out, n, type, l->peer, comm, &o, request);
    if (is(l, "scan")) return hk_scan(in, out, n, type, op, comm, &o, request);
    if (is(l, "barrier")) return hk_barrier(comm, &o, request);
    if (is(l, "send")) return hk_send(in, n, type, l->peer, comm, &o, request);
    if (is(l, "recv")) return hk_recv(out, n, type, l->peer, comm, &o, request);
    fprintf(stderr, "scripted_rank: unknown instruction %s\n", l->name);
    exit(2);
}

static void communicate(const script_line *l)
{
    hk_comm *comm = comms[l->comm];
    const int has_blocks = strstr(l->name, "gather") || is(l, "reduce_scatter") ||
                           is(l, "all_to_all");
    const size_t n = (size_t)l->size * (size_t)(has_blocks ? hk_comm_ranks(comm) : 1) + 1;
    double *buffer = calloc(2 * n, sizeof *buffer);
    if (!buffer || npending == MAX_PENDING) abort();
    buffers[npending] = buffer; /* no leak if a failed call ends the process */
    if (l->mode == BACKGROUND) {
        static double message;
        check(start(l, &message, &message, &background), comm);
    } else if (l->mode == NONBLOCKING) {
        check(start(l, buffer, buffer + n, &requests[npending]), comm);
        npending++;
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
    if (is(l, "return")) exit(l->code);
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
        usleep((useconds_t)l->size * 1000);
    } else if (is(l, "linger")) {
        lingers = 1;
    } else if (is(l, "clean_up")) {
        cleans_up = 1;
    } else if (is(l, "print")) {
        puts(l->text);
        fflush(stdout);
    } else if (is(l, "fail")) {
        if (hk_fail(l->text) || hk_fail(NULL) != HK_INVALID) exit(4);
    } else if (is(l, "gather_pids")) {
        if (hk_comm_ranks(comms[0]) > MAX_RANKS) abort();
        check(hk_all_gather(&(int){getpid()}, pids, 1, HK_I32, comms[0], NULL, NULL), comms[0]);
    } else if (is(l, "await_exit")) {
        while (pids[l->peer] && !kill(pids[l->peer], 0))
            usleep(1000);
    } else if (is(l, "await_signal")) {
        sigwait(&resume, &(int){0});
    } else if (is(l, "destroy")) {
        destroy_comms();
    } else if (is(l, "timeout")) {
        for (int i = 0; i < MAX_COMMS; i++)
            if (comms[i]) hk_comm_set_timeout(comms[i], (uint64_t)l->size * 1000, HK_FROM_CALL);
    } else if (is(l, "group")) {
        const int rank = hk_comm_rank(comms[0]), color = (l->size >> rank) & 1 ? 0 : -1;
        check(hk_comm_split(comms[0], color, rank, &comms[l->comm]), comms[0]);
    } else if (is(l, "wait")) {
        wait_for_pending();
    } else {
        communicate(l);
    }
}

/* Sets the field that `text` starts with, and returns the rest, or NULL if there is none. */
static const char *parse_field(script_line *l, const char *text)
{
    const struct {
        const char *prefix;
        int *value;
    } fields[] = {
        {" comm=", &l->comm}, {" size=", &l->size},   {" dtype=", &l->dtype},
        {" peer=", &l->peer}, {" tag=", &l->tag},     {" reduction=", &l->reduction},
        {" mode=", &l->mode}, {" times=", &l->times}, {" code=", &l->code},
    };
    for (size_t i = 0; i < sizeof fields / sizeof *fields; i++) {
        const size_t length = strlen(fields[i].prefix);
        if (strncmp(text, fields[i].prefix, length) != 0) continue;
        char *rest;
        *fields[i].value = (int)strtol(text + length, &rest, 10);
        return rest;
    }
    return NULL;
}

/* Leaves the name empty if the line is for another rank. */
static void parse_line(script_line *l, const char *text, int rank)
{
    char *colon;
    const long only = strtol(text, &colon, 10);
    if (*colon == ':' && only != rank) return;
    if (*colon == ':') text = colon + 1;
    const size_t length = strcspn(text, " ");
    snprintf(l->name, sizeof l->name, "%.*s", (int)length, text);
    for (text += length; text; text = parse_field(l, text))
        l->text = text + (*text == ' ');
    if (*l->text && !is(l, "print") && !is(l, "fail")) {
        fprintf(stderr, "scripted_rank: unknown field %s\n", l->text);
        exit(2);
    }
}

int main(int argc, char **argv)
{
    const int has_position = argc > 2 && strcmp(argv[1], "--position") == 0;
    const int position = has_position ? open(argv[2], O_WRONLY) : -1;
    char **lines = argv + (has_position ? 3 : 1);
    const int n = argc - (int)(lines - argv);
    script = calloc((size_t)argc, sizeof *script);
    if (!script || !n || (has_position && position < 0)) {
        fputs("usage: scripted_rank [--position EXISTING_FILE] LINE...\n", stderr);
        return 2;
    }
    sigemptyset(&resume);
    sigaddset(&resume, SIGUSR1);
    sigprocmask(SIG_BLOCK, &resume, NULL);
    check(hk_comm_create_env(&comms[0], NULL), NULL);
    for (int i = 0; i < n; i++)
        parse_line(&script[i], lines[i], hk_comm_rank(comms[0]));
    for (int i = 0; i < n; i++) {
        script_line *l = &script[i];
        if (is(l, "repeat")) {
            if (!l->times || l->repeated++ < l->times) i -= l->size + 1;
        } else if (*l->name) {
            if (has_position && pwrite(position, &i, sizeof i, 0) != sizeof i) return 2;
            execute(l);
        }
    }
    if (background) check(hk_wait(&background), comms[0]);
    check(destroy_comms(), NULL);
    return 0;
}
