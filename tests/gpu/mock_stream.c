/* SPDX-License-Identifier: Apache-2.0
 * The mock CUDA driver: streams. Each is a queue of jobs with a thread that runs them in order. */
#include "mock_internal.h"

#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <time.h>

enum { STREAMS_MAX = 1024, NS_PER_S = 1000000000 };

struct mock_stream {
    CUcontext context;
    uint64_t generation; /* part of the handle, so that a stale handle is recognized */
    bool live, has_thread, blocking, capturing;
    bool counted; /* made by cuStreamCreate */
    uint64_t delay_us, releases;
    mock_job *first, *last;
    uint64_t submitted; /* both counts continue when the slot is reused */
    _Atomic uint64_t completed;
    uint64_t idle_since_ns; /* when the last job was due to end */
    pthread_cond_t wakeup;
};

static mock_stream streams[STREAMS_MAX];
static size_t slots_used;
static pthread_cond_t progress = PTHREAD_COND_INITIALIZER;
static unsigned running_copies;
static bool copies_held;
static uint64_t copy_mb_s, link_idle_since_ns[2];
static _Thread_local CUstream per_thread_streams[MOCK_CUDA_DEVICES];

static uint64_t now_ns(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (uint64_t)t.tv_sec * NS_PER_S + (uint64_t)t.tv_nsec;
}

static void sleep_until(uint64_t ns)
{
    const struct timespec t = {(time_t)(ns / NS_PER_S), (long)(ns % NS_PER_S)};
    while (now_ns() < ns)
        clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &t, NULL);
}

static uint64_t later(uint64_t a, uint64_t b) { return a > b ? a : b; }

/* ---- Positions */

static mock_position end_of(const mock_stream *s)
{
    return s->submitted * STREAMS_MAX + (uint64_t)(s - streams);
}

bool mock_reached(mock_position position)
{
    return streams[position % STREAMS_MAX].completed >= position / STREAMS_MAX;
}

void mock_wait(mock_position position)
{
    while (!mock_reached(position))
        pthread_cond_wait(&progress, &mock_lock);
}

void mock_wait_for_context(CUcontext context)
{
    for (mock_stream *s = streams; s < streams + slots_used; s++)
        if (s->context == context) mock_wait(end_of(s));
}

void mock_cancel_copies(void)
{
    for (mock_stream *s = streams; s < streams + slots_used; s++)
        for (mock_job *job = s->first; job; job = job->next)
            job->canceled = job->kind == MOCK_COPY;
    while (running_copies)
        pthread_cond_wait(&progress, &mock_lock);
}

/* ---- A stream's thread */

void mock_set_copy_rate(uint64_t mb_s) { copy_mb_s = mb_s; }

/* Reserves the link for a copy, and returns when the copy is due to end, or 0 if it has no rate
 * limit. Times follow from when earlier copies were due, so late wakeups do not lower the rate. */
static uint64_t reserve_link(const mock_stream *s, const mock_job *job)
{
    if (job->kind != MOCK_COPY || job->direction == MOCK_ON_DEVICE || !copy_mb_s) return 0;
    uint64_t *link = &link_idle_since_ns[job->direction];
    *link = later(*link, later(s->idle_since_ns, job->earliest_ns)) + job->bytes * 1000 / copy_mb_s;
    return *link;
}

static void execute(const mock_job *job)
{
    if (job->kind == MOCK_COPY) {
        memmove(job->to, job->from, job->bytes);
    } else if (job->kind == MOCK_MEMSET) {
        for (size_t i = 0; i < job->bytes; i++)
            ((uint8_t *)job->to)[i] = ((const uint8_t *)&job->pattern)[i % sizeof job->pattern];
    } else {
        mock_in_callback = true;
        job->function(job->arg);
        mock_in_callback = false;
    }
}

/* Runs a job. Releases the lock meanwhile. */
static void run_job(mock_stream *s, const mock_job *job)
{
    uint64_t due_ns = 0;
    if (job->kind == MOCK_WAIT) {
        mock_wait(job->until);
    } else if (job->kind == MOCK_HANG) {
        while (s->releases < job->until)
            pthread_cond_wait(&s->wakeup, &mock_lock);
    } else {
        if (now_ns() < job->earliest_ns) {
            pthread_mutex_unlock(&mock_lock);
            sleep_until(job->earliest_ns);
            pthread_mutex_lock(&mock_lock);
        }
        while (copies_held && job->kind == MOCK_COPY)
            pthread_cond_wait(&progress, &mock_lock);
        if (job->canceled) return;
        due_ns = reserve_link(s, job);
        running_copies += job->kind == MOCK_COPY;
        pthread_mutex_unlock(&mock_lock);
        execute(job);
        sleep_until(due_ns);
        pthread_mutex_lock(&mock_lock);
        running_copies -= job->kind == MOCK_COPY;
    }
    s->idle_since_ns = due_ns ? due_ns : now_ns();
}

/* Never ends, and serves the later streams of its slot too. ThreadSanitizer would report a race
 * when a detached thread that ends frees the thread-local storage of earlier ones. */
static void *run_stream(void *arg)
{
    mock_stream *s = arg;
    prctl(PR_SET_TIMERSLACK, 1);
    pthread_mutex_lock(&mock_lock);
    for (;;) {
        mock_job *job = s->first;
        if (!job) {
            pthread_cond_wait(&s->wakeup, &mock_lock);
            continue;
        }
        run_job(s, job);
        s->first = job->next;
        if (job->pending) --*job->pending;
        free(job);
        s->completed++;
        pthread_cond_broadcast(&progress);
    }
    return NULL;
}

/* The thread blocks all signals that are meant for the program. */
static bool start_thread(mock_stream *s)
{
    sigset_t blocked, before;
    pthread_t thread;
    sigfillset(&blocked);
    sigdelset(&blocked, SIGSEGV);
    pthread_sigmask(SIG_SETMASK, &blocked, &before);
    s->has_thread = !pthread_create(&thread, NULL, run_stream, s);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    if (s->has_thread) pthread_detach(thread);
    return s->has_thread;
}

/* ---- Handles */

static mock_stream *create_stream(CUcontext context, bool blocking)
{
    mock_stream *s = streams;
    while (s < streams + slots_used && (s->live || s->first))
        s++;
    if (s == streams + STREAMS_MAX) return NULL;
    if (s == streams + slots_used) pthread_cond_init(&streams[slots_used++].wakeup, NULL);
    s->context = context;
    s->generation++;
    s->live = true;
    s->blocking = blocking;
    s->capturing = s->counted = false;
    s->delay_us = mock_setting("MOCK_CUDA_LATE_US");
    return s;
}

static void destroy_stream(mock_stream *s)
{
    s->live = false;
    mock_counters.streams -= s->counted;
}

void mock_destroy_streams(CUcontext context)
{
    for (mock_stream *s = streams; s < streams + slots_used; s++)
        if (s->live && s->context == context) destroy_stream(s);
    context->legacy = NULL;
}

static CUstream handle_of(const mock_stream *s)
{
    return (CUstream)(uintptr_t)(s->generation * STREAMS_MAX + (uint64_t)(s - streams));
}

static mock_stream *stream_of(CUstream handle)
{
    mock_stream *s = &streams[(uintptr_t)handle % STREAMS_MAX];
    return s->live && handle == handle_of(s) ? s : NULL;
}

static CUresult find_stream(CUstream handle, mock_stream **found)
{
    if (handle && handle != CU_STREAM_LEGACY && handle != CU_STREAM_PER_THREAD) {
        *found = stream_of(handle);
        if (*found) return CUDA_SUCCESS;
        mock_violation(CUDA_ERROR_INVALID_HANDLE, "the stream does not exist");
        return CUDA_ERROR_INVALID_HANDLE;
    }
    CUcontext context = mock_current_context();
    if (!context) {
        mock_violation(CUDA_ERROR_INVALID_CONTEXT, "a default stream needs a current context");
        return CUDA_ERROR_INVALID_CONTEXT;
    }
    if (handle == CU_STREAM_PER_THREAD) {
        *found = stream_of(per_thread_streams[context->device]);
        if (!*found) *found = create_stream(context, true);
        if (*found) per_thread_streams[context->device] = handle_of(*found);
    } else {
        if (!context->legacy) context->legacy = create_stream(context, true);
        *found = context->legacy;
    }
    return *found ? CUDA_SUCCESS : CUDA_ERROR_OUT_OF_MEMORY;
}

/* ---- Queueing */

static CUresult append(mock_stream *s, mock_job job)
{
    if (!s->has_thread && !start_thread(s)) return CUDA_ERROR_OUT_OF_MEMORY;
    mock_job *queued = malloc(sizeof *queued);
    if (!queued) return CUDA_ERROR_OUT_OF_MEMORY;
    *queued = job;
    queued->earliest_ns = now_ns() + s->delay_us * 1000;
    *(s->first ? &s->last->next : &s->first) = queued;
    s->last = queued;
    s->submitted++;
    if (job.pending) ++*job.pending;
    pthread_cond_signal(&s->wakeup);
    return CUDA_SUCCESS;
}

static bool synchronize_implicitly(const mock_stream *a, const mock_stream *b)
{
    const mock_stream *legacy = a->context->legacy;
    return a != b && a->context == b->context && a->blocking && b->blocking &&
           (a == legacy || b == legacy);
}

static bool depends_on_capture(const mock_stream *s)
{
    for (const mock_stream *other = streams; other < streams + slots_used; other++)
        if (other->live && other->capturing && synchronize_implicitly(s, other)) return true;
    return false;
}

/* Finds a stream for new work, and queues the waits that the legacy default stream implies. */
static CUresult prepare(CUstream handle, mock_stream **found)
{
    MOCK_TRY(find_stream(handle, found));
    mock_stream *s = *found;
    if (s->capturing || !s->blocking) return CUDA_SUCCESS;
    if (depends_on_capture(s))
        return mock_violation(CUDA_ERROR_STREAM_CAPTURE_IMPLICIT, "a blocking stream is capturing");
    for (const mock_stream *other = streams; other < streams + slots_used; other++)
        if (other->first && synchronize_implicitly(s, other))
            MOCK_TRY(append(s, (mock_job){.kind = MOCK_WAIT, .until = end_of(other)}));
    return CUDA_SUCCESS;
}

CUresult mock_submit(CUstream handle, mock_job job, bool blocking)
{
    mock_stream *s;
    MOCK_TRY(prepare(handle, &s));
    if (s->capturing) return CUDA_SUCCESS;
    if (job.kind == MOCK_HANG) job.until = s->releases + 1;
    MOCK_TRY(append(s, job));
    if (blocking) mock_wait(end_of(s));
    return CUDA_SUCCESS;
}

CUresult mock_record(CUstream handle, CUcontext context, mock_position *position)
{
    mock_stream *s;
    MOCK_TRY(prepare(handle, &s));
    if (s->context != context)
        return mock_violation(CUDA_ERROR_INVALID_HANDLE,
                              "the event and the stream belong to different contexts");
    *position = s->capturing ? MOCK_CAPTURED : end_of(s);
    return CUDA_SUCCESS;
}

/* ---- Driver functions */

static CUresult create_user_stream(CUstream *handle, unsigned flags)
{
    if (flags & ~(unsigned)CU_STREAM_NON_BLOCKING)
        return mock_violation(CUDA_ERROR_INVALID_VALUE, "unknown flags");
    mock_stream *s = create_stream(mock_current_context(), !flags);
    if (!s) return CUDA_ERROR_OUT_OF_MEMORY;
    s->counted = true;
    mock_counters.streams++;
    *handle = handle_of(s);
    return CUDA_SUCCESS;
}

static CUresult destroy_user_stream(CUstream handle)
{
    mock_stream *s = stream_of(handle);
    if (!s) return mock_violation(CUDA_ERROR_INVALID_HANDLE, "the stream does not exist");
    destroy_stream(s);
    return CUDA_SUCCESS;
}

static CUresult query_stream(CUstream handle, bool blocking)
{
    mock_stream *s;
    MOCK_TRY(prepare(handle, &s));
    if (s->capturing)
        return mock_violation(CUDA_ERROR_STREAM_CAPTURE_UNSUPPORTED, "the stream is capturing");
    const mock_position end = end_of(s);
    if (blocking) mock_wait(end);
    return mock_reached(end) ? CUDA_SUCCESS : CUDA_ERROR_NOT_READY;
}

CUresult cuStreamCreate(CUstream *phStream, unsigned Flags)
{
    MOCK_LOCKED(create_user_stream(phStream, Flags));
}

CUresult cuStreamCreateWithPriority(CUstream *phStream, unsigned flags, int priority)
{
    MOCK_LOCKED(create_user_stream(phStream, flags));
}

CUresult cuStreamDestroy(CUstream hStream) { MOCK_LOCKED(destroy_user_stream(hStream)); }
CUresult cuStreamQuery(CUstream hStream) { MOCK_LOCKED(query_stream(hStream, false)); }
CUresult cuStreamSynchronize(CUstream hStream) { MOCK_LOCKED(query_stream(hStream, true)); }

CUresult cuLaunchHostFunc(CUstream hStream, CUhostFn fn, void *userData)
{
    const mock_job job = {.kind = MOCK_CALL, .function = fn, .arg = userData};
    MOCK_LOCKED(mock_submit(hStream, job, false));
}

/* ---- Capture. Captured work is discarded, so every graph is the same empty one. */

static char empty_graph;

static CUresult set_capturing(CUstream handle, bool capturing)
{
    mock_stream *s;
    MOCK_TRY(find_stream(handle, &s));
    if (s == s->context->legacy)
        return mock_violation(CUDA_ERROR_STREAM_CAPTURE_UNSUPPORTED, "it is the legacy stream");
    if (s->capturing == capturing)
        return mock_violation(CUDA_ERROR_ILLEGAL_STATE, "captures must begin and end in turn");
    s->capturing = capturing;
    return CUDA_SUCCESS;
}

static CUresult query_capture(CUstream handle, CUstreamCaptureStatus *status)
{
    mock_stream *s;
    MOCK_TRY(find_stream(handle, &s));
    if (depends_on_capture(s)) return CUDA_ERROR_STREAM_CAPTURE_IMPLICIT;
    *status = s->capturing ? CU_STREAM_CAPTURE_STATUS_ACTIVE : CU_STREAM_CAPTURE_STATUS_NONE;
    return CUDA_SUCCESS;
}

static CUresult query_context(CUstream handle, CUcontext *context)
{
    mock_stream *s;
    MOCK_TRY(find_stream(handle, &s));
    *context = s->context;
    return CUDA_SUCCESS;
}

CUresult cuStreamGetCtx(CUstream hStream, CUcontext *pctx)
{
    MOCK_TRY(mock_enter(__func__, false));
    pthread_mutex_lock(&mock_lock);
    return mock_unlock(query_context(hStream, pctx));
}

CUresult cuStreamBeginCapture(CUstream hStream, CUstreamCaptureMode mode)
{
    MOCK_LOCKED(set_capturing(hStream, true));
}

CUresult cuStreamEndCapture(CUstream hStream, CUgraph *phGraph)
{
    *phGraph = (CUgraph)&empty_graph;
    MOCK_LOCKED(set_capturing(hStream, false));
}

CUresult cuStreamIsCapturing(CUstream hStream, CUstreamCaptureStatus *captureStatus)
{
    MOCK_TRY(mock_enter(__func__, false));
    pthread_mutex_lock(&mock_lock);
    return mock_unlock(query_capture(hStream, captureStatus));
}

CUresult cuThreadExchangeStreamCaptureMode(CUstreamCaptureMode *mode)
{
    static _Thread_local CUstreamCaptureMode current = CU_STREAM_CAPTURE_MODE_GLOBAL;
    MOCK_TRY(mock_enter(__func__, false));
    if (*mode > CU_STREAM_CAPTURE_MODE_RELAXED) return CUDA_ERROR_INVALID_VALUE;
    const CUstreamCaptureMode previous = current;
    current = *mode;
    *mode = previous;
    return CUDA_SUCCESS;
}

CUresult cuGraphDestroy(CUgraph hGraph)
{
    MOCK_TRY(mock_enter(__func__, false));
    return hGraph == (CUgraph)&empty_graph ? CUDA_SUCCESS : CUDA_ERROR_INVALID_VALUE;
}

/* ---- Test controls. They are not driver calls: they are not counted, and never made to fail. */

CUresult mock_cuda_launch(CUstream stream, void (*kernel)(void *), void *arg)
{
    const mock_job job = {.kind = MOCK_CALL, .function = kernel, .arg = arg};
    pthread_mutex_lock(&mock_lock);
    return mock_unlock(mock_submit(stream, job, false));
}

CUresult mock_cuda_hang(CUstream stream)
{
    pthread_mutex_lock(&mock_lock);
    return mock_unlock(mock_submit(stream, (mock_job){.kind = MOCK_HANG}, false));
}

CUresult mock_cuda_release(CUstream stream)
{
    mock_stream *s;
    pthread_mutex_lock(&mock_lock);
    const CUresult result = find_stream(stream, &s);
    if (result == CUDA_SUCCESS) {
        s->releases++;
        pthread_cond_signal(&s->wakeup);
    }
    return mock_unlock(result);
}

void mock_cuda_hold_copies(bool hold)
{
    pthread_mutex_lock(&mock_lock);
    copies_held = hold;
    pthread_cond_broadcast(&progress);
    pthread_mutex_unlock(&mock_lock);
}

CUresult mock_cuda_set_delay(CUstream stream, uint64_t delay_us)
{
    mock_stream *s;
    pthread_mutex_lock(&mock_lock);
    const CUresult result = find_stream(stream, &s);
    if (result == CUDA_SUCCESS) s->delay_us = delay_us;
    return mock_unlock(result);
}
