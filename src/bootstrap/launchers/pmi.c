/* SPDX-License-Identifier: Apache-2.0
 *
 * A PMI-1 client for MPICH's Hydra and `srun --mpi=pmi2`, over the socket PMI_FD. Rank 0 puts a
 * key, all ranks pass a barrier, and all get the key. Each line is "cmd=NAME key=value ...".
 *
 * A task has one session. The launcher closes it on `finalize`, and Hydra kills the job if a task
 * ends without. So:
 *   - Without an MPI library the session is finalized at once. If a rank dies later, the others
 *     live to report it.
 *   - With one, MPI_Finalize does that, or the exit of a process that never called MPI_Init.
 *   - The reply with the value is left unread in the socket, where the task's next program (as in
 *     `sh -c './a; ./b'`) finds it. */
#include "bootstrap/launchers/pmi.h"

#include "os/os.h"

#include <dlfcn.h>
#include <errno.h>
#include <poll.h>
#include <stdio.h>
#include <sys/socket.h>
#include <unistd.h>

enum { LINE_BYTES = 1200, EXIT_TIMEOUT_US = 2000000 };

typedef struct pmi_session {
    int fd;
    uint64_t deadline_us;
    char kvs[300];
    char reply[LINE_BYTES];
    const char *command; /* the last one sent */
} pmi_session;

static struct {
    pmi_session session;
    pid_t pid; /* 0: there is none */
} left_open;

/* ---- The program's MPI library */

typedef int (*mpi_query)(int *flag);

static mpi_query find_mpi_query(const char *name)
{
    /* Python loads these with RTLD_LOCAL. */
    static const char *const libraries[] = {"libmpi.so.12", "libmpich.so.12", "libmpi.so.40"};
    void *symbol = dlsym(RTLD_DEFAULT, name);
    for (size_t i = 0; !symbol && i < HKI_COUNT(libraries); i++) {
        void *library = dlopen(libraries[i], RTLD_LAZY | RTLD_NOLOAD);
        if (!library) continue;
        symbol = dlsym(library, name);
        dlclose(library);
    }
    mpi_query query = NULL;
    memcpy(&query, &symbol, sizeof query);
    return query;
}

static bool mpi_reports(const char *name)
{
    const mpi_query query = find_mpi_query(name);
    int flag = 0;
    return query && !query(&flag) && flag;
}

bool hki_pmi_shared_with_mpi(void) { return find_mpi_query("MPI_Initialized") != NULL; }

bool hki_pmi_mpi_may_start(void)
{
    return hki_pmi_shared_with_mpi() && !mpi_reports("MPI_Initialized");
}

/* ---- The wire protocol */

/* Copies what has arrived to `reply`, and leaves it in the socket. Returns as recv. */
static ssize_t peek(pmi_session *s)
{
    const ssize_t bytes = recv(s->fd, s->reply, LINE_BYTES - 1, MSG_PEEK | MSG_DONTWAIT);
    s->reply[bytes > 0 ? bytes : 0] = 0;
    return bytes;
}

/* Sends a command, and waits until the unread replies contain a whole line with `expected`. */
static bool request(pmi_session *s, const char *command, const char *arguments,
                    const char *expected)
{
    char line[LINE_BYTES];
    const int bytes = snprintf(line, sizeof line, "cmd=%s%s\n", command, arguments);
    s->command = command;
    if (hki_write_full(s->fd, line, (size_t)bytes, s->deadline_us)) return false;
    for (bool closed = false; hki_poll_fd(s->fd, false, s->deadline_us);) {
        peek(s);
        const char *found = strstr(s->reply, expected);
        if (found && strchr(found, '\n')) return !strstr(found, " rc=") || strstr(found, " rc=0");
        if (closed || hki_now_us() >= s->deadline_us) break;
        /* Unread bytes keep the socket readable, so more of them cannot be awaited. */
        closed = poll(&(struct pollfd){.fd = s->fd, .events = POLLRDHUP}, 1, 1) > 0;
    }
    return false;
}

static bool consume(pmi_session *s)
{
    return !hki_read_full(s->fd, s->reply, strlen(s->reply), s->deadline_us);
}

/* Copies the value that follows `prefix` in the reply. */
static bool read_field(const pmi_session *s, const char *prefix, char *value, size_t capacity)
{
    const char *found = strstr(s->reply, prefix);
    if (!found) return false;
    found += strlen(prefix);
    const size_t bytes = strcspn(found, " \n");
    if (!bytes || bytes >= capacity) return false;
    memcpy(value, found, bytes);
    value[bytes] = 0;
    return true;
}

static bool open_session(pmi_session *s)
{
    return request(s, "init", " pmi_version=1 pmi_subversion=1", "cmd=response_to_init") &&
           consume(s) && request(s, "get_my_kvsname", "", "cmd=my_kvsname") &&
           read_field(s, " kvsname=", s->kvs, sizeof s->kvs) && consume(s);
}

static bool put(pmi_session *s, const char *value)
{
    char arguments[sizeof s->kvs + HKI_PMI_VALUE_BYTES + 64];
    snprintf(arguments, sizeof arguments, " kvsname=%s key=" HKI_PMI_KEY " value=%s", s->kvs,
             value);
    return request(s, "put", arguments, "cmd=put_result") && consume(s);
}

/* Leaves the reply unread. */
static bool get(pmi_session *s)
{
    char arguments[sizeof s->kvs + 64];
    snprintf(arguments, sizeof arguments, " kvsname=%s key=" HKI_PMI_KEY, s->kvs);
    return request(s, "get", arguments, "cmd=get_result");
}

static bool finalize(pmi_session *s) { return request(s, "finalize", "", "cmd=finalize_ack"); }

/* A destructor runs after the atexit handlers, which may call MPI. */
__attribute__((destructor)) static void finalize_at_exit(void)
{
    pmi_session *s = &left_open.session;
    if (left_open.pid != getpid() || mpi_reports("MPI_Initialized")) return;
    s->deadline_us = hki_now_us() + EXIT_TIMEOUT_US;
    if (get(s)) finalize(s);
}

static bool exchange(pmi_session *s, uint32_t rank, char value[HKI_PMI_VALUE_BYTES])
{
    if (!open_session(s) || (rank == 0 && !put(s, value)) ||
        !request(s, "barrier_in", "", "cmd=barrier_out") || !consume(s) || !get(s) ||
        !read_field(s, " value=", value, HKI_PMI_VALUE_BYTES))
        return false;
    if (!hki_pmi_shared_with_mpi()) return finalize(s);
    left_open.session = (pmi_session){.fd = s->fd};
    memcpy(left_open.session.kvs, s->kvs, sizeof s->kvs);
    left_open.pid = getpid();
    return consume(s);
}

hki_pmi_result hki_pmi_broadcast(int fd, uint32_t rank, char value[HKI_PMI_VALUE_BYTES],
                                 uint64_t deadline_us, char text[HKI_RENDEZVOUS_TEXT])
{
    pmi_session s = {.fd = fd, .deadline_us = deadline_us};
    /* After MPI_Finalize the descriptor may belong to something else. */
    const bool finalized = mpi_reports("MPI_Finalized");
    const bool idle = !finalized && peek(&s) < 0 && errno == EAGAIN;
    hki_pmi_result result = HKI_PMI_FAILED;
    if (idle ? exchange(&s, rank, value) : read_field(&s, " value=", value, HKI_PMI_VALUE_BYTES)) {
        result = HKI_PMI_OK;
    } else if (!idle) {
        snprintf(text, HKI_RENDEZVOUS_TEXT, "PMI_FD=%d was closed by MPI_Finalize or a wrapper",
                 fd);
        result = HKI_PMI_UNAVAILABLE;
    } else if (hki_now_us() >= deadline_us && !strcmp(s.command, "barrier_in")) {
        snprintf(text, HKI_RENDEZVOUS_TEXT,
                 "some rank did not reach the launcher's PMI barrier within HOCKET_INIT_TIMEOUT");
    } else {
        snprintf(text, HKI_RENDEZVOUS_TEXT,
                 "the launcher's PMI-1 service at PMI_FD=%d gave an unexpected answer to '%s'", fd,
                 s.command);
    }
    explicit_bzero(s.reply, sizeof s.reply);
    return result;
}
