/* SPDX-License-Identifier: Apache-2.0 */
#include "why/job.h"

#include "control/query.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

flight_rank *flight_job_append(flight_job *job)
{
    job->ranks = tool_grow(job->ranks, job->n, sizeof *job->ranks);
    return &job->ranks[job->n++];
}

flight_rank *flight_job_find(const flight_job *job, uint64_t token)
{
    for (size_t i = 0; i < job->n; i++)
        if (job->ranks[i].token == token) return &job->ranks[i];
    return NULL;
}

const hk_flight_comm *flight_rank_comm(const flight_rank *r, uint32_t id)
{
    for (uint32_t i = 0; r->record && i < r->record->ncomms; i++)
        if (flight_comm_id(&r->record->comms[i]) == id) return &r->record->comms[i];
    return NULL;
}

bool flight_same_host(const flight_rank *a, const flight_rank *b)
{
    return a->record && b->record ? a->record->header.machine == b->record->header.machine
                                  : strcmp(a->host, b->host) == 0;
}

static bool is_better(const hk_flight *a, const hk_flight *b)
{
    const bool is_original = !a->header.copied_unix_ns;
    return is_original == !b->header.copied_unix_ns ? a->now_ns > b->now_ns : is_original;
}

flight_rank *flight_job_add(flight_job *job, hk_flight *record, const char *path)
{
    const hk_flight_header *h = &record->header;
    flight_rank *r = flight_job_find(job, h->token);
    if (!r) r = memset(flight_job_append(job), 0, sizeof *r);
    if (r->record && path && is_better(r->record, record)) {
        hki_free(record);
        return r;
    }
    hki_free(r->record);
    if (path) free(r->path);
    *r = (flight_rank){h->token, h->rank, h->pid, "", record->state, record, r->path, 0, 0};
    if (path) r->path = strdup(path);
    memcpy(r->host, h->host, sizeof r->host);
    return r;
}

static flight_rank *add_peer(flight_job *job, const hk_flight_peer *peer)
{
    flight_rank *r = flight_job_find(job, peer->token);
    if (r || !peer->token) return r;
    r = flight_job_append(job);
    *r = (flight_rank){.token = peer->token, .rank = peer->rank, .pid = peer->pid};
    snprintf(r->host, sizeof r->host, "%s", peer->host);
    return r;
}

typedef struct job_query {
    flight_job *job;
    uint64_t begin_ns;
} job_query;

/* A file of this kernel is current, and one from a shared file system may not be. */
static void take_reply(const hk_flight_peer *peer, const void *reply, size_t len, void *arg)
{
    const job_query *query = arg;
    hk_flight *record = len ? hki_flight_parse(reply, len, (char[HK_TOOL_TEXT]){0}) : NULL;
    const bool is_valid = record && record->header.token == peer->token;
    flight_rank *r = add_peer(query->job, peer);
    const bool is_current = r && r->record && r->record->same_pids;
    if (is_valid && !is_current) {
        record->state = HK_FLIGHT_RUNNING;
        flight_job_add(query->job, record, NULL)->reply_ns = hki_now_ns() - query->begin_ns;
        return;
    }
    hki_free(record);
    if (!is_valid && peer->state == HK_FLIGHT_RUNNING) return;
    if (!r || peer->state == HK_FLIGHT_UNKNOWN || (r->record && !flight_rank_lives(r))) return;
    if (!is_current || peer->state == HK_FLIGHT_UNREACHABLE) r->state = peer->state;
}

static int query_preference(const flight_rank *r)
{
    if (!r->path || !flight_rank_lives(r)) return 0;
    return (int)r->record->header.ranks * 2 + r->record->same_machine + 1;
}

/* Returns whether the rank has a communicator of which the job lacks a record. */
static bool knows_more(const flight_job *job, const flight_rank *r)
{
    for (uint32_t k = 0; k < r->record->ncomms; k++) {
        const hk_flight_comm *comm = &r->record->comms[k];
        if (!comm->status.open || flight_is_creation(&comm->call.signature)) continue;
        uint32_t known = 0;
        for (size_t i = 0; i < job->n; i++)
            known += flight_rank_comm(&job->ranks[i], flight_comm_id(comm)) != NULL;
        if (known < comm->status.ranks) return true;
    }
    return false;
}

/* Returns whether its communicators are all smaller than its job. */
static bool has_only_subgroups(const hk_flight *f)
{
    return f->ncomms && f->header.job == f->header.startup_key;
}

static bool has_heard_of_all(const flight_job *job)
{
    size_t known = 0;
    for (size_t i = 0; i < job->n; i++)
        known += job->ranks[i].state != HK_FLIGHT_UNKNOWN;
    return known >= job->size;
}

static void query_through(flight_job *job, size_t i, uint32_t calls, uint64_t timeout_us)
{
    job_query query = {job, hki_now_ns()};
    job->lacks_libcrypto |= !hki_query_peers(job->ranks[i].path, &(hki_query){.index = calls},
                                             timeout_us, take_reply, &query);
}

/* Without a communicator of the whole job, each rank knows other peers. */
void flight_job_query(flight_job *job, uint32_t calls, uint64_t timeout_us)
{
    size_t best = 0;
    const size_t n = job->n;
    for (size_t i = 0; i < n; i++)
        if (query_preference(&job->ranks[i]) > query_preference(&job->ranks[best])) best = i;
    const bool can_ask = query_preference(&job->ranks[best]);
    const bool asks_others = can_ask && has_only_subgroups(job->ranks[best].record);
    if (can_ask) query_through(job, best, calls, timeout_us);
    for (size_t i = 0; asks_others && i < n && !has_heard_of_all(job); i++)
        if (i != best && query_preference(&job->ranks[i]) && knows_more(job, &job->ranks[i]))
            query_through(job, i, calls, timeout_us);
    flight_job_complete(job);
}

static int by_rank(const void *a, const void *b)
{
    const flight_rank *x = a, *y = b;
    return x->rank != y->rank ? COMPARE(x->rank, y->rank) : COMPARE(x->token, y->token);
}

static uint64_t id_of(const hk_flight *f)
{
    return f->context.log.events.id ? f->context.log.events.id : f->header.job;
}

static uint32_t recoveries_of(const hk_flight *f) { return f->context.log.events.recoveries; }

/* Returns whether the rank's job has shrunk or grown. */
static bool has_changed(const hk_flight *f)
{
    return f && (f->header.replaced || id_of(f) != f->header.job);
}

/* Returns whether `member` is in a later communicator of the job, which is without `r`. */
static bool has_excluded(const flight_rank *member, const flight_rank *r)
{
    if (!has_changed(member->record)) return false;
    const uint64_t current = member->record->header.job, its = r->record->header.job;
    const bool is_later = flight_rank_comm(member, (uint32_t)(its >> 32)) ||
                          (id_of(member->record) == id_of(r->record) &&
                           recoveries_of(member->record) > recoveries_of(r->record));
    return current != its && is_later && !flight_rank_comm(r, (uint32_t)(current >> 32));
}

static void free_rank(flight_rank *r)
{
    hki_free(r->record);
    free(r->path);
}

/* Drops the ranks without which the job has continued. Queries still find those of other hosts,
 * which have no record: if there are too many ranks, only those that others name are added again.
 */
static void drop_former_ranks(flight_job *job)
{
    bool *former = tool_alloc(job->n);
    const flight_rank *member = NULL;
    size_t members = 0, kept = 0;
    for (size_t i = 0; i < job->n; i++) {
        const flight_rank *r = &job->ranks[i];
        for (size_t k = 0; r->record && !former[i] && k < job->n; k++)
            former[i] = has_excluded(&job->ranks[k], r);
        members += !former[i];
        if (!former[i] && has_changed(r->record)) member = r;
    }
    const bool too_many = member && members > member->record->header.ranks;
    for (size_t i = 0; i < job->n; i++) {
        if (member && (former[i] || (too_many && !job->ranks[i].record)))
            free_rank(&job->ranks[i]);
        else
            job->ranks[kept++] = job->ranks[i];
    }
    job->n = kept;
    free(former);
}

void flight_job_complete(flight_job *job)
{
    drop_former_ranks(job);
    for (size_t i = 0; i < job->n; i++) {
        const hk_flight *f = job->ranks[i].record;
        for (uint32_t k = 0; f && k < f->ncomms; k++)
            if (f->comms[k].status.state == HK_STATUS_WAITING) add_peer(job, &f->comms[k].peer);
        if (!f || !f->header.failure.status) continue;
        add_peer(job, &f->header.failure.culprit);
        add_peer(job, &f->header.failure.reporter);
    }
    qsort(job->ranks, job->n, sizeof *job->ranks, by_rank);
    job->header = NULL;
    const hk_flight *latest = NULL;
    job->running = job->has_processes = false;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        if (!r->record) continue;
        const hk_flight *f = r->record;
        const uint64_t seen_ns = MAX(f->history.samples[f->sample].last_ns,
                                     f->history.interrupt_seen_ns);
        job->updated_unix_ns = MAX(job->updated_unix_ns,
                                   flight_unix_ns(f, MAX(f->header.now.at_ns, seen_ns)));
        job->running |= flight_rank_lives(r);
        job->has_processes |= job->running || f->outlives_job;
        if (!job->header || r->record->header.ranks > job->header->ranks)
            job->header = &r->record->header;
        if (f->context.log.events.id && (!latest || recoveries_of(f) > recoveries_of(latest)))
            latest = f;
    }
    assert(job->header);                                  /* a job begins with a record */
    if (!latest) latest = (const hk_flight *)job->header; /* its first member */
    job->log = &latest->context.log;
    const hk_flight_event *start = job->log->events.at;
    job->started_unix_ns = start->kind ? start->unix_ns : job->header->created_unix_ns;
    job->size = job->header->ranks > job->n ? job->header->ranks : (uint32_t)job->n;
    snprintf(job->name, sizeof job->name, "%08x", (uint32_t)(id_of(latest) >> 32));
}

void flight_job_free(flight_job *job)
{
    for (size_t i = 0; i < job->n; i++)
        free_rank(&job->ranks[i]);
    free(job->ranks);
}

bool flight_job_matches(const flight_job *job, const char *word)
{
    if (*word && strncmp(job->header->name, word, sizeof job->header->name - 1) == 0) return true;
    if (strlen(word) >= 4 && strncasecmp(job->name, word, strlen(word)) == 0) return true;
    char *end;
    const long pid = strtol(word, &end, 10);
    for (size_t i = 0; *word && !*end && i < job->n; i++)
        if (job->ranks[i].path && job->ranks[i].pid == pid) return true;
    const uint32_t former_name = (uint32_t)strtoul(word, &end, 16); /* before a shrink or grow */
    for (size_t i = 0; job->header->replaced && strlen(word) == 8 && !*end && i < job->n; i++)
        if (flight_rank_comm(&job->ranks[i], former_name)) return true;
    return false;
}

typedef struct job_loader {
    flight_job all;
    flight_jobs *jobs;
} job_loader;

static void take_file(const char *path, hk_flight *record, const char *error, void *arg)
{
    job_loader *loader = arg;
    if (!record) {
        if (!loader->jobs->unreadable++)
            snprintf(loader->jobs->problem, sizeof loader->jobs->problem, "%s: %s", path, error);
        return;
    }
    /* A bootstrap has the same name in each run. Of one that has ended, only the ranks that know
     * who was missing, or have an error, are kept. */
    hk_flight_header *h = &record->header;
    const bool is_past_bootstrap = !record->ncomms && !record->truncated &&
                                   (record->state == HK_FLIGHT_DEAD ||
                                    record->state == HK_FLIGHT_EXITED);
    const bool has_facts = h->startup_key || h->missing_rank != HK_STATUS_NO_RANK ||
                           *record->history.bootstrap.error;
    if (!h->startup_key && !record->ncomms) h->startup_key = h->job;
    /* A peer's record may have been read just before it got its communicator. */
    const hk_flight_log *log = &record->context.log;
    const bool is_new = h->bootstrap_ns || flight_unix_ns(record, record->now_ns) <
                                               log->events.at->unix_ns + CAUSE_HANG_NS;
    if (!h->startup_key && record->state == HK_FLIGHT_RUNNING && is_new)
        h->startup_key = log->bootstrap_key;
    if (is_past_bootstrap) h->job = h->token;
    if (!h->ranks || (is_past_bootstrap && !has_facts))
        hki_free(record);
    else
        flight_job_add(&loader->all, record, path);
}

uint64_t flight_starting_ns(const hk_flight *f)
{
    /* A framework's stage includes the bootstrap. */
    const uint64_t ns = !f ? 0 : f->header.stage_ns ? f->header.stage_ns : f->header.bootstrap_ns;
    return ns && f->now_ns > ns ? f->now_ns - ns : 0;
}

static uint64_t last_seen_unix_ns(const hk_flight *f)
{
    const hk_flight_header *h = &f->header;
    return h->created_unix_ns + (MAX(f->now_ns, f->context.monitored_ns) - h->created_ns);
}

bool flight_overlap(const hk_flight *a, const hk_flight *b)
{
    return a->header.created_unix_ns <= last_seen_unix_ns(b) + STAGE_NS &&
           b->header.created_unix_ns <= last_seen_unix_ns(a) + STAGE_NS;
}

/* Under a framework, only its store has a port that the user has chosen. */
static const char *master_port(const hk_flight *f)
{
    if (flight_starting_ns(f) < CAUSE_HANG_NS || f->ncomms) return NULL;
    const hk_flight_bootstrap *b = &f->history.bootstrap;
    if (*f->header.stage && (f->header.bootstrap_ns || *b->error)) return NULL;
    return strrchr(f->header.rank || !*b->listens ? b->dials : b->listens, ':');
}

bool flight_ports_differ(const hk_flight *a, const hk_flight *b)
{
    const char *x = master_port(a), *y = master_port(b);
    return x && y && strcmp(x, y) != 0 && a->header.startup_key != b->header.startup_key;
}

static bool are_peers(const hk_flight *a, const hk_flight *b)
{
    const hk_flight_header *x = &a->header, *y = &b->header;
    if (id_of(a) == id_of(b) && !has_only_subgroups(a)) return true;
    for (uint32_t i = 0; i < a->ncomms; i++)
        for (uint32_t k = 0; k < b->ncomms; k++)
            if (a->comms[i].status.uid == b->comms[k].status.uid &&
                !flight_is_creation(&a->comms[i].call.signature))
                return true;
    /* Other runs may start with the same key, but not at the same time. */
    const bool are_held_up = flight_starting_ns(a) >= CAUSE_HANG_NS &&
                             flight_starting_ns(b) >= CAUSE_HANG_NS;
    const bool may_be_peers = x->rank != y->rank ||
                              (are_held_up &&
                               (x->machine != y->machine || strcmp(x->host, y->host) != 0));
    return x->startup_key && x->startup_key == y->startup_key && may_be_peers &&
           (!a->ncomms || !b->ncomms) && flight_overlap(a, b);
}

static bool is_known_dead(const flight_job *job, uint64_t token)
{
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const hk_flight_failure *f = &r->record->header.failure;
        if (r->record->header.first_exit.token == token ||
            (f->status && f->culprit.token == token && f->culprit.state == HK_FLIGHT_DEAD))
            return true;
    }
    return false;
}

/* A copy of a remote record counts only once its rank cannot be asked any more: it has died, or the
 * ranks here have ended. */
static void drop_unneeded_copies(flight_job *job)
{
    size_t originals = 0, running = 0;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        originals += !r->record->header.copied_unix_ns;
        running += flight_rank_lives(r);
    }
    for (size_t i = running || !originals ? job->n : 0; i-- > 0;) {
        if (!job->ranks[i].record->header.copied_unix_ns) continue;
        if (originals && is_known_dead(job, job->ranks[i].token)) continue;
        free_rank(&job->ranks[i]);
        job->ranks[i] = job->ranks[--job->n];
    }
}

/* Moves a rank from `all` to `job`, with its peers and theirs. */
static void take_job(flight_job *job, flight_job *all)
{
    *flight_job_append(job) = all->ranks[--all->n];
    for (size_t i = 0; i < job->n; i++)
        for (size_t k = all->n; k-- > 0;) {
            if (!are_peers(job->ranks[i].record, all->ranks[k].record)) continue;
            *flight_job_append(job) = all->ranks[k];
            all->ranks[k] = all->ranks[--all->n];
        }
    drop_unneeded_copies(job);
    if (job->n) flight_job_complete(job);
}

/* Other runs may have the same key: at another time, or at the loopback address of a container. */
static bool share_default_group(const hk_flight *a, const hk_flight *b)
{
    const hk_flight_header *x = &a->header, *y = &b->header;
    return (has_only_subgroups(a) || has_only_subgroups(b)) && x->startup_key == y->startup_key &&
           (x->local_ranks < x->ranks || x->machine == y->machine);
}

/* Returns whether two jobs look like parts of one. Its ranks were given different ports, or only
 * the default group of another backend connects them. */
static bool are_parts(const flight_job *a, const flight_job *b)
{
    const hk_flight_header *x = a->header, *y = b->header;
    if (x->ranks != y->ranks || strcmp(x->name, y->name) != 0) return false;
    const bool is_one_program = strcmp(x->program, y->program) == 0;
    bool are_related = false;
    for (const flight_rank *r = a->ranks; r < a->ranks + a->n; r++)
        for (const flight_rank *s = b->ranks; s < b->ranks + b->n; s++) {
            if (!r->record || !s->record) continue;
            if (r->rank == s->rank) return false;
            are_related |= (share_default_group(r->record, s->record) ||
                            (is_one_program && flight_ports_differ(r->record, s->record))) &&
                           flight_overlap(r->record, s->record);
        }
    return are_related;
}

/* Moves the ranks of `part` to an earlier job, if they belong there. */
static void merge_part(flight_jobs *jobs, flight_job *part)
{
    for (flight_job *job = jobs->at; part->n && job < jobs->at + jobs->n; job++) {
        if (!are_parts(job, part)) continue;
        while (part->n) {
            const flight_rank r = part->ranks[--part->n];
            flight_rank *named = flight_job_find(job, r.token);
            if (!named || r.record) *(named ? named : flight_job_append(job)) = r;
        }
        flight_job_complete(job);
    }
}

/* A process that is killed after a clean end of its job cannot remove its record. */
static bool has_ended_cleanly(const flight_job *job)
{
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++)
        if (r->record && r->record->header.exited != HK_FLIGHT_CLOSED_CLEANLY) return false;
    return !job->has_processes;
}

static bool is_child(const flight_rank *r, const flight_rank *parent)
{
    return r->record && parent->record && r->record->history.parent_pid == parent->pid &&
           r->record->header.pid_namespace == parent->record->header.pid_namespace &&
           r->record->header.created_ns > parent->record->header.created_ns &&
           flight_overlap(r->record, parent->record);
}

/* A process that starts several ranks is their launcher, even if it has a record. */
static bool is_helper_of(const flight_job *helper, const flight_job *job)
{
    size_t most = 0;
    for (const flight_rank *parent = job->ranks; parent < job->ranks + job->n; parent++) {
        size_t children = 0;
        for (const flight_rank *r = helper->ranks; r < helper->ranks + helper->n; r++)
            children += is_child(r, parent);
        most = MAX(most, children);
    }
    return most == 1 && helper != job && helper->size <= job->size;
}

static int running_and_newest_first(const void *a, const void *b)
{
    const flight_job *x = a, *y = b;
    if (x->is_helper != y->is_helper) return COMPARE(x->is_helper, y->is_helper);
    if (x->is_finished != y->is_finished) return COMPARE(x->is_finished, y->is_finished);
    if (x->running != y->running) return COMPARE(y->running, x->running);
    if (x->has_processes != y->has_processes) return COMPARE(y->has_processes, x->has_processes);
    if (!x->running) return COMPARE(y->updated_unix_ns, x->updated_unix_ns);
    return COMPARE(y->header->created_unix_ns, x->header->created_unix_ns);
}

static void scan(job_loader *loader, char *const *folders, size_t nfolders, const char *suffix)
{
    for (size_t i = 0; i < nfolders || !i; i++) {
        const char *folder = nfolders ? folders[i] : NULL;
        const int error = hki_flight_scan(folder, suffix, take_file, loader);
        if (error) tool_fail(TOOL_USAGE, "%s: %s", folder ? folder : "records", strerror(-error));
    }
}

static bool has_peer(const flight_job *job, const hk_flight *f)
{
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++)
        if (r->record && are_peers(r->record, f)) return true;
    return false;
}

/* Other records of the job count instead, unless it has gone on without their ranks, or they hide
 * this rank's exit code. */
static void add_finished(flight_jobs *jobs, flight_rank done)
{
    flight_job *job = jobs->at;
    while (job < jobs->at + jobs->n && !has_peer(job, done.record))
        job++;
    const bool has_code = job->is_finished && done.record->header.end;
    for (const flight_rank *r = job->ranks; r && r < job->ranks + job->n; r++)
        if (r->record && !has_excluded(&done, r) && (!has_code || has_excluded(r, &done)))
            return free_rank(&done);
    jobs->n += job == jobs->at + jobs->n;
    flight_job_free(job);
    *job = (flight_job){
        .updated_unix_ns = flight_unix_ns(done.record, done.record->history.exit_ns),
        .is_finished = true};
    done.state = HK_FLIGHT_EXITED;
    done.record->outlives_job = false;
    *flight_job_append(job) = done;
    flight_job_complete(job);
}

void flight_jobs_load(flight_jobs *jobs, char *const *folders, size_t nfolders, bool with_finished)
{
    *jobs = (flight_jobs){0};
    job_loader loader = {.jobs = jobs}, finished = loader;
    scan(&loader, folders, nfolders, HKI_FLIGHT_RECORD);
    if (with_finished) scan(&finished, folders, nfolders, HKI_FLIGHT_FINISHED);
    jobs->at = tool_alloc((loader.all.n + finished.all.n) * sizeof *jobs->at);
    while (loader.all.n) {
        flight_job job = {0};
        take_job(&job, &loader.all);
        merge_part(jobs, &job);
        if (job.n && !has_ended_cleanly(&job))
            jobs->at[jobs->n++] = job;
        else
            flight_job_free(&job);
    }
    for (size_t i = 0; i < finished.all.n; i++)
        add_finished(jobs, finished.all.ranks[i]);
    free(finished.all.ranks);
    for (flight_job *helper = jobs->at; helper < jobs->at + jobs->n; helper++)
        for (const flight_job *job = jobs->at; job < jobs->at + jobs->n; job++)
            helper->is_helper |= is_helper_of(helper, job);
    qsort(jobs->at, jobs->n, sizeof *jobs->at, running_and_newest_first);
    free(loader.all.ranks);
}

void flight_jobs_free(flight_jobs *jobs)
{
    for (size_t i = 0; i < jobs->n; i++)
        flight_job_free(&jobs->at[i]);
    free(jobs->at);
}
