/* SPDX-License-Identifier: Apache-2.0 */
#include "report/live.h"

#include "control/query.h"

#include <fcntl.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define START_TIMEOUT_US 1500000
#define PIECE_TIMEOUT_US 15000000 /* all ranks send one at once, perhaps over a slow link */
#define END_US 600000             /* in which an idle rank notices the begin, and then the end */

typedef struct live_job {
    const flight_job *job;
    live_rank *ranks;
    uint64_t *tokens; /* of the remote ranks that have more to send; 0: they have not */
    hki_query query;
} live_job;

static bool is_local(const flight_rank *r)
{
    return r->record && r->path && r->record->same_machine && flight_rank_lives(r);
}

static void take_piece(const hk_flight_peer *peer, const void *reply, size_t len, void *arg)
{
    const live_job *l = arg;
    const size_t i = (size_t)(flight_job_find(l->job, peer->token) - l->job->ranks);
    live_rank *r = &l->ranks[i];
    l->tokens[i] = 0;
    if (!r->data || len > hki_min(HKI_LIVE_PIECE_BYTES, sizeof *r->data - r->bytes)) return;
    if (len) memcpy((char *)r->data + r->bytes, reply, len);
    r->bytes += len;
}

/* Asks the remote ranks that have sent all earlier pieces. Without a communicator of the whole job,
 * each local rank knows other peers. */
static void ask(live_job *l, uint64_t timeout_us)
{
    const flight_job *job = l->job;
    for (size_t i = 0; i < job->n; i++) {
        const flight_rank *r = &job->ranks[i];
        const bool has_more = l->ranks[i].bytes == (size_t)l->query.index * HKI_LIVE_PIECE_BYTES;
        l->tokens[i] = has_more && r->state == HK_FLIGHT_RUNNING && !is_local(r) ? r->token : 0;
    }
    for (size_t i = 0, next = 0; i < job->n; i++) {
        while (next < job->n && !l->tokens[next])
            next++;
        if (next < job->n && is_local(&job->ranks[i]))
            hki_query_peers(job->ranks[i].path, &l->query, timeout_us, take_piece, l);
    }
}

static void start(live_job *l)
{
    const off_t offset = offsetof(hki_flight_record, context.log.trace_request);
    ask(l, START_TIMEOUT_US);
    for (const flight_rank *r = l->job->ranks; r < l->job->ranks + l->job->n; r++) {
        const int fd = is_local(r) ? open(r->path, O_WRONLY | O_CLOEXEC | O_NOFOLLOW) : -1;
        (void)!pwrite(fd, &l->query.trace_request, sizeof l->query.trace_request, offset);
        hki_close(fd);
    }
}

static size_t read_local(const flight_rank *r, hki_live_data *data)
{
    ssize_t n = 0;
    for (size_t i = 0; n <= 0 && hki_flight_folder(i); i++) {
        char path[PATH_MAX];
        snprintf(path, sizeof path, "%s/hocket-%016" PRIx64 HKI_LIVE_TRACE, hki_flight_folder(i),
                 r->token);
        n = hki_file_read(path, data, sizeof *data, &(hki_file_facts){0});
    }
    return n > 0 ? (size_t)n : 0;
}

static void fetch(live_job *l)
{
    const flight_job *job = l->job;
    for (size_t i = 0; i < job->n; i++) {
        live_rank *r = &l->ranks[i];
        r->data = tool_alloc(sizeof *r->data);
        if (is_local(&job->ranks[i])) r->bytes = read_local(&job->ranks[i], r->data);
    }
    for (; l->query.index <= sizeof(hki_live_data) / HKI_LIVE_PIECE_BYTES; l->query.index++)
        ask(l, PIECE_TIMEOUT_US);
}

live_rank *live_record(const flight_job *job, uint32_t ms)
{
    uint64_t previous = 0;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++)
        if (r->record) previous = hki_max(previous, r->record->context.log.trace_request);
    live_job l = {.job = job, .ranks = tool_alloc(job->n * sizeof *l.ranks)};
    l.tokens = tool_alloc(job->n * sizeof *l.tokens);
    l.query = (hki_query){0, HKI_LIVE_REQUEST(previous, ms), l.tokens, job->n};
    start(&l);
    usleep(ms * 1000 + END_US);
    fetch(&l);
    for (live_rank *r = l.ranks; r < l.ranks + job->n; r++) {
        if (hki_live_data_check(r->data, r->bytes) && r->data->request == l.query.trace_request)
            continue;
        free(r->data);
        r->data = NULL;
    }
    free(l.tokens);
    return l.ranks;
}
