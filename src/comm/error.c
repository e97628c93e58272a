/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/comm.h"

#include "base/escape.h"

#include <stdarg.h>
#include <stdio.h>

/* Errors without a usable communicator belong to the calling thread, like errno. */
static _Thread_local char thread_error[HKI_TEXT];
/* The message of a call that broke nothing. The communicator's own message is for what broke it. */
static _Thread_local const hk_comm *complaint_of;
static _Thread_local char complaint[HKI_TEXT];

hk_status hki_error(hk_comm *comm, hk_status status, const char *format, ...)
{
    char *text = comm ? complaint : thread_error;
    int n = comm
                ? snprintf(text, HKI_TEXT,
                           "rank %u: ", hki_routes_job_rank(&comm->routes, comm->routes.shape.rank))
                : 0;
    char raw[HKI_TEXT];
    va_list args;
    va_start(args, format);
    vsnprintf(raw, sizeof raw, format, args);
    va_end(args);
    hki_escape(text + n, HKI_TEXT - (size_t)n, raw);
    if (comm) complaint_of = comm;
    return status;
}

void hki_error_forget(const hk_comm *comm)
{
    if (complaint_of == comm) complaint_of = NULL;
}

const char *hki_last_error(const hk_comm *comm)
{
    if (!comm || comm->engine->generation != hki_fork_generation()) return thread_error;
    if (hki_is_broken(&comm->tasks)) return comm->failure.text;
    if (complaint_of == comm) return complaint;
    return hki_has_failed(&comm->tasks) ? comm->failure.text : "";
}

hk_status hki_error_lost_peer(hk_comm *comm, const hki_signature *call, uint64_t seq, uint32_t peer)
{
    char text[HKI_TEXT];
    const hk_status status = hki_failure_peer_text(&comm->failure, &comm->tasks, call, seq, peer,
                                                   text);
    return hki_error(comm, status, "%s", text);
}

hk_status hki_comm_unusable(const hk_comm *comm)
{
    if (!comm) return hki_error(NULL, HK_INVALID, "comm is NULL: create a communicator first");
    if (comm->magic != HKI_COMM_MAGIC)
        return hki_error(NULL, HK_INVALID, "comm is not a communicator, or was destroyed");
    return hki_error(
        NULL, HK_FORKED,
        "rank %u: this communicator was created before fork(): a child process must create its own",
        comm->routes.shape.rank);
}
