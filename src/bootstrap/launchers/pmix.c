/* SPDX-License-Identifier: Apache-2.0
 *
 * A PMIx client for Open MPI's mpirun and `srun --mpi=pmix`, through libpmix. Rank 0 puts a key,
 * all ranks pass a fence, and the others get the key. Each then puts a copy, which the task's later
 * programs read without a fence. A later fence is unreliable: PMIx 4's server may count a client
 * that has just finalized as lost, and then stops waiting for its rank.
 *
 * libpmix counts its users. hocket drops its reference at once, so the process may exit in any way,
 * and MPI_Finalize stops libpmix's thread before it unloads the plugin that this thread calls. Only
 * before MPI_Init is the reference kept until exit: Open MPI 4 fails in a second session. */
#include "bootstrap/launchers/launcher_env.h"
#include "bootstrap/launchers/pmi.h"
#include "bootstrap/launchers/pmix_abi.h"
#include "os/os.h"
#include "os/library.h"

#include <dlfcn.h>
#include <limits.h>
#include <link.h>
#include <poll.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

// NOLINTNEXTLINE(bugprone-macro-parentheses)
#define MEMBER(result, name, parameters) result(*name) parameters;
static struct {
    HKI_PMIX_FUNCTIONS(MEMBER, hki_pmix_proc, hki_pmix_value, hki_pmix_info)
} pmix;

enum { PENDING = 1 };
/* The pending request. It is static because its callback may come after the timeout. */
static struct {
    _Atomic int status;
    char value[HKI_PMI_VALUE_BYTES];
} request;

static pid_t session_owner;

static bool load(void)
{
#define SYMBOL(result, name, parameters) {&pmix.name, "PMIx_" #name, false},
    static const hki_function functions[] = {HKI_PMIX_FUNCTIONS(SYMBOL, , , )};
    static const char *const names[] = {"libpmix.so.2", NULL};
    return hki_library("HOCKET_LIBPMIX", names, functions, HKI_COUNT(functions));
}

static int put(const char *text)
{
    hki_pmix_value value = {.type = HKI_PMIX_STRING, .data.string = (char *)text};
    const int status = pmix.Put(HKI_PMIX_GLOBAL, HKI_PMI_KEY, &value);
    return status ? status : pmix.Commit();
}

/* Takes the status of a nonblocking call. Polls, because not every server honors PMIX_TIMEOUT, and
 * that would count a suspension. */
static int wait_for_callback(int status, uint64_t deadline_us)
{
    if (status) return status == HKI_PMIX_OPERATION_SUCCEEDED ? HKI_PMIX_SUCCESS : status;
    while ((status = atomic_load(&request.status)) == PENDING && hki_now_us() < deadline_us)
        poll(NULL, 0, 1);
    return status == PENDING ? HKI_PMIX_ERR_TIMEOUT : status;
}

static void on_fence(int status, void *unused) { atomic_store(&request.status, status); }

static int fence(uint64_t deadline_us)
{
    static const hki_pmix_info collect = {HKI_PMIX_COLLECT_DATA, 0, {HKI_PMIX_BOOL, {true}}};
    atomic_store(&request.status, PENDING);
    return wait_for_callback(pmix.Fence_nb(NULL, 0, &collect, 1, on_fence, NULL), deadline_us);
}

static void on_value(int status, hki_pmix_value *value, void *unused)
{
    if (!status && !(value && value->type == HKI_PMIX_STRING && value->data.string))
        status = HKI_PMIX_ERR_TYPE_MISMATCH;
    if (!status) snprintf(request.value, sizeof request.value, "%s", value->data.string);
    atomic_store(&request.status, status);
}

/* Leaves `value` unchanged on failure. Unless `cached`, the server may ask another node and wait,
 * which PMIx 5 needs even after a collecting fence. */
static int get(const hki_pmix_proc *owner, bool cached, char value[HKI_PMI_VALUE_BYTES],
               uint64_t deadline_us)
{
    /* Asks for the server's own copy: a second session may get another shared-memory store. */
    static const hki_pmix_info from_cache[2] = {
        {HKI_PMIX_IMMEDIATE, 0, {HKI_PMIX_BOOL, {true}}},
        {HKI_PMIX_DATA_SCOPE, 0, {HKI_PMIX_SCOPE, {.scope = HKI_PMIX_REMOTE}}}};
    atomic_store(&request.status, PENDING);
    const int status = wait_for_callback(
        pmix.Get_nb(owner, HKI_PMI_KEY, cached ? from_cache : NULL, cached ? 2 : 0, on_value, NULL),
        deadline_us);
    if (status) return status;
    memcpy(value, request.value, sizeof request.value);
    explicit_bzero(request.value, sizeof request.value);
    return HKI_PMIX_SUCCESS;
}

static int exchange(const hki_pmix_proc *self, uint32_t rank, char value[HKI_PMI_VALUE_BYTES],
                    uint64_t deadline_us)
{
    static hki_pmix_proc root;
    memcpy(root.nspace, self->nspace, sizeof root.nspace);
    int status = rank ? HKI_PMIX_SUCCESS : put(value);
    if (!status) status = fence(deadline_us);
    if (status || rank == 0) return status;
    status = get(&root, false, value, deadline_us);
    return status ? status : put(value);
}

static void finalize(void)
{
    if (session_owner == getpid()) pmix.Finalize(NULL, 0);
}

static int find_plugin(struct dl_phdr_info *library, size_t size, void *path)
{
    return strstr(library->dlpi_name, "/mca_pmix_") &&
           snprintf(path, PATH_MAX, "%s", library->dlpi_name) > 0;
}

/* Keeps Open MPI 4's PMIx plugin loaded, because libpmix's thread will outlive MPI_Finalize. */
static void on_mpi_init(size_t handler, int event, const hki_pmix_proc *source, hki_pmix_info *info,
                        size_t infos, hki_pmix_info *result, size_t results,
                        void (*done)(int, hki_pmix_info *, size_t, void (*)(int, void *), void *,
                                     void *),
                        void *done_arg)
{
    char path[PATH_MAX];
    if (dl_iterate_phdr(find_plugin, path)) dlopen(path, RTLD_LAZY | RTLD_NOLOAD | RTLD_NODELETE);
    if (done) done(HKI_PMIX_SUCCESS, NULL, 0, NULL, NULL, done_arg);
}

static void on_registered(int status, size_t handler, void *unused) {}

/* Returns false if the session must be closed now. */
static bool keep_session_for_mpi(void)
{
    static int event = HKI_PMIX_MODEL_DECLARED;
    /* Behind Open MPI's own handler, ours could run after MPI_Finalize. */
    static hki_pmix_info first = {HKI_PMIX_EVENT_HDLR_FIRST, 0, {HKI_PMIX_BOOL, {true}}};
    /* Open MPI 5's launcher allows a second session, and its MPI_Init fails in an open one. */
    if (HKI_LAUNCHER_ENV("PRTE_LAUNCHED")) return false;
    if (!hki_pmi_mpi_may_start() || atexit(finalize)) return false;
    pmix.Register_event_handler(&event, 1, &first, 1, on_mpi_init, on_registered, NULL);
    return true;
}

hki_pmi_result hki_pmix_broadcast(uint32_t rank, char value[HKI_PMI_VALUE_BYTES],
                                  uint64_t deadline_us, char text[HKI_RENDEZVOUS_TEXT])
{
    static hki_pmix_proc self;
    if (!load()) {
        snprintf(text, HKI_RENDEZVOUS_TEXT,
                 "cannot load libpmix.so.2: install it (Debian: libpmix2), or set HOCKET_LIBPMIX "
                 "to the launcher's");
        return HKI_PMI_UNAVAILABLE;
    }
    int status = pmix.Init(&self, NULL, 0);
    if (status) {
        snprintf(
            text, HKI_RENDEZVOUS_TEXT,
            "PMIx_Init failed (%.24s): use an MPI_Comm (docs/guides/mpi.md), or set HOCKET_LIBPMIX "
            "if the launcher has its own libpmix",
            pmix.Error_string(status));
        return HKI_PMI_UNAVAILABLE;
    }
    if (get(&self, true, value, deadline_us)) status = exchange(&self, rank, value, deadline_us);
    if (status == HKI_PMIX_ERR_TIMEOUT)
        snprintf(text, HKI_RENDEZVOUS_TEXT,
                 "some rank did not reach the launcher's PMIx fence within HOCKET_INIT_TIMEOUT");
    else if (status)
        snprintf(text, HKI_RENDEZVOUS_TEXT,
                 "PMIx did not deliver rank 0's address (%.40s): check that all ranks have started",
                 pmix.Error_string(status));
    session_owner = getpid();
    if (!keep_session_for_mpi()) finalize();
    return status ? HKI_PMI_FAILED : HKI_PMI_OK;
}
