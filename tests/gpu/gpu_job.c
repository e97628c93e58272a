/* SPDX-License-Identifier: Apache-2.0
 * Runs ranks that use device memory; see gpu_job.h. */
#include "gpu_job.h"

#include "base/base.h"
#include "launch_env.h"

#include <signal.h>
#include <sys/mman.h>

enum { GUARD_BYTES = 64, FILLER = 0xa5, HANG_LIMIT_S = 120 };

#ifdef __SANITIZE_THREAD__
/* Each child would otherwise sleep for a second at its end, since the streams' threads live on. */
__attribute__((visibility("default"))) const char *__tsan_default_options(void);
const char *__tsan_default_options(void) { return "atexit_sleep_ms=0"; }
#endif

bool gpu_is_mock(void)
{
    const char *gpu = getenv("HOCKET_TEST_GPU");
    return !gpu || strcmp(gpu, "real");
}

const char *gpu_driver_file(void) { return gpu_is_mock() ? MOCK_CUDA_LIBRARY : "libcuda.so.1"; }

bool gpu_all_combinations(void) { return getenv("HOCKET_TEST_GPU_ALL"); }

void gpu_fail(const gpu_rank *r, const char *file, int line, const char *format, ...)
{
    char text[2000];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    fprintf(stderr, "%s:%d: rank %d: %s (%s)\n", file, line, r->rank, text, r->context);
    abort();
}

void gpu_expect(const gpu_rank *r, const char *file, int line, hk_status got, hk_status wanted,
                const char *text)
{
    if (got == wanted && (!text || strstr(hk_last_error(r->comm), text))) return;
    gpu_fail(r, file, line, "expected %s \"%s\", got %s \"%s\"", hk_status_name(wanted),
             text ? text : "", hk_status_name(got), hk_last_error(r->comm));
}

void gpu_destroy_broken(gpu_rank *r)
{
    GPU_CHECK(r, hk_breaks(hk_barrier(r->comm, NULL, NULL)));
    hk_comm_destroy(r->comm);
    r->comm = NULL;
}

void gpu_barrier(gpu_rank *r) { pthread_barrier_wait(r->barrier); }

/* ---- The arena */

static size_t offset_of(const gpu_rank *r, const void *device)
{
    return (size_t)((const uint8_t *)device - r->device);
}

void *gpu_initial(const gpu_rank *r, const void *device)
{
    return r->initial + offset_of(r, device);
}

void *gpu_expected(const gpu_rank *r, const void *device)
{
    return r->expected + offset_of(r, device);
}

void *gpu_allocate(gpu_rank *r, size_t bytes, size_t offset)
{
    const size_t start = r->used, size = (offset + bytes) / 64 * 64 + 3 * (size_t)GUARD_BYTES;
    GPU_CHECK(r, start + size <= r->job->arena_bytes);
    memset(r->initial + start, FILLER, size);
    memset(r->expected + start, FILLER, size);
    r->used += size;
    return r->device + start + GUARD_BYTES + offset;
}

static void sleep_on_stream(void *delay_us) { usleep((useconds_t)(uintptr_t)delay_us); }

void gpu_delay(gpu_rank *r, CUstream stream)
{
    void *delay_us = (void *)(uintptr_t)r->job->caller_delay_us;
    if (delay_us) GPU_CUDA(r, cuda.cuLaunchHostFunc(stream, sleep_on_stream, delay_us));
}

void gpu_upload(gpu_rank *r, CUstream stream)
{
    if (r->uploads++ % 4 != r->rank % 2 + 2) gpu_delay(r, stream);
    GPU_CUDA(r, cuda.cuMemcpyHtoDAsync((uintptr_t)r->device, r->initial, r->used, stream));
}

const void *gpu_read(gpu_rank *r, const void *device, size_t bytes)
{
    if (gpu_is_mock()) return cuda.mock_cuda_backing(device);
    uint8_t *actual = r->actual + offset_of(r, device);
    GPU_CUDA(r, cuda.cuMemcpyDtoHAsync(actual, (uintptr_t)device, bytes, r->read_stream));
    GPU_CUDA(r, cuda.cuStreamSynchronize(r->read_stream));
    return actual;
}

void gpu_verify_range(gpu_rank *r, const void *device, size_t bytes)
{
    if (!bytes) return;
    const uint8_t *actual = gpu_read(r, device, bytes), *expected = gpu_expected(r, device);
    if (!memcmp(actual, expected, bytes)) return;
    size_t i = 0;
    while (i < bytes - 1 && actual[i] == expected[i])
        i++;
    gpu_fail(r, __FILE__, __LINE__, "wrong device memory: byte %zu of %zu is 0x%02x, not 0x%02x", i,
             bytes, actual[i], expected[i]);
}

void gpu_free_all(gpu_rank *r)
{
    GPU_CUDA(r, cuda.cuStreamSynchronize(r->stream));
    r->used = 0;
}

void gpu_verify(gpu_rank *r)
{
    GPU_CUDA(r, cuda.cuStreamSynchronize(r->stream));
    gpu_verify_range(r, r->device, r->used);
    r->used = 0;
}

/* ---- A rank */

static CUstream create_stream(gpu_rank *r)
{
    CUstream stream;
    GPU_CUDA(r, cuda.cuStreamCreate(&stream, CU_STREAM_NON_BLOCKING));
    if (gpu_is_mock()) GPU_CUDA(r, cuda.mock_cuda_set_delay(stream, 0));
    return stream;
}

static void set_up_rank(gpu_rank *r)
{
    const size_t bytes = r->job->arena_bytes;
    CUdeviceptr device;
    void *host;
    GPU_CUDA(r, r->job->stream_ordered_arena ? cuda.cuMemAllocAsync(&device, bytes, NULL)
                                             : cuda.cuMemAlloc(&device, bytes));
    GPU_CUDA(r, cuda.cuStreamSynchronize(NULL));
    GPU_CUDA(r, cuda.cuMemAllocHost(&host, (gpu_is_mock() ? 1 : 2) * bytes));
    r->device = gpu_pointer(device);
    r->initial = host;
    r->actual = r->initial + bytes;
    r->expected = malloc(bytes);
    GPU_CHECK(r, r->expected);
    r->stream = create_stream(r);
    r->read_stream = create_stream(r);
    r->options = (hk_options)HK_OPTIONS_INIT;
    r->options.stream = r->stream;
}

static CUcontext job_context;

static void *run_rank(void *arg)
{
    gpu_rank *r = arg;
    CUcontext current;
    GPU_CUDA(r, cuda.cuCtxSetCurrent(job_context));
    r->job->run(r);
    if (r->comm) GPU_OK(r, hk_comm_destroy(r->comm));
    r->comm = NULL;
    GPU_CUDA(r, cuda.cuCtxGetCurrent(&current));
    GPU_CHECK(r, current == job_context);
    return NULL;
}

/* ---- A process */

static void check_counters(const gpu_rank *r, int ranks, const mock_cuda_counters *before)
{
    const mock_cuda_counters after = cuda.mock_cuda_read_counters();
    const uint64_t pools = (uint64_t)ranks * r->job->communicators;
    GPU_CHECK(r, after.violations == r->violations);
    const mock_cuda_profile *profile = cuda.mock_cuda_get_profile();
    if (!r->may_stay_unpinned && !profile->registration_error && !profile->registration_waits)
        GPU_CHECK(r, after.pageable_copies == 0);
    if (r->may_leak_driver_objects) return;
    GPU_CHECK(r, after.peak_pinned_bytes - before->pinned_bytes <= pools * r->job->pool_bytes);
    GPU_CHECK(r, after.streams == before->streams);
    GPU_CHECK(r, after.modules == before->modules);
    GPU_CHECK(r, after.events == before->events);
    GPU_CHECK(r, after.pinned_bytes == before->pinned_bytes);
    GPU_CHECK(r, after.context_retains == before->context_retains);
}

static void start_driver(const gpu_job *job)
{
    set("HOCKET_DEVICE_POOL", (long)job->pool_bytes);
    set("MOCK_CUDA_LATE_US", (long)job->library_delay_us);
    if (job->profile) setenv("MOCK_CUDA_PROFILE", job->profile, 1);
    MUST(cuda_load(gpu_driver_file()));
    MUST(cuda_use_device(0));
    MUST(cuda.cuCtxGetCurrent(&job_context) == CUDA_SUCCESS);
}

/* Runs rank `first` if ranks are processes, and else all ranks. */
static void run_process(const gpu_job *job, int first, pthread_barrier_t *barrier)
{
    const int n = job->processes ? 1 : job->ranks;
    const uint64_t allocations = hki_alloc_live();
    gpu_rank ranks[GPU_RANKS_MAX] = {0};
    hk_comm *comms[GPU_RANKS_MAX];
    mock_cuda_counters before = {0};
    MUST(n > 0 && n <= GPU_RANKS_MAX);
    start_driver(job);
    set("HOCKET_RANK", first);
    set("HOCKET_RANKS", job->ranks);
    if (job->hosts) set("HOCKET_HOST_KEY", job->hosts[first]);
    if (job->sites) set("HOCKET_SITE", job->sites[first]);
    GPU_OK(ranks, job->processes ? hk_comm_create_env(comms, &job->config)
                                 : hk_comm_create_local_config(comms, n, &job->config));
    for (int i = 0; i < n; i++) {
        ranks[i] = (gpu_rank){job, first + i, job->ranks, comms[i], .barrier = barrier};
        set_up_rank(&ranks[i]);
    }
    if (gpu_is_mock()) before = cuda.mock_cuda_read_counters();
    run_in_threads(run_rank, ranks, sizeof *ranks, n);
    if (gpu_is_mock()) check_counters(ranks, n, &before);
    /* An abandoned pinning thread frees its state when the driver returns. */
    for (int i = 0; ranks->may_leak_driver_objects && hki_alloc_live() != allocations && i < 10000;
         i++)
        usleep(1000);
    GPU_CHECK(ranks, hki_alloc_live() == allocations);
}

static pid_t start_process(const gpu_job *job, int first, pthread_barrier_t *barrier,
                           const char *name)
{
    fflush(NULL);
    const pid_t child = fork();
    assert_true(child >= 0);
    if (child) return child;
    signal(SIGSEGV, SIG_DFL); /* cmocka's handler would go on with the next test */
    alarm(HANG_LIMIT_S);
    setenv("HOCKET_JOB", name, 1);
    setenv("HOCKET_DEBUG_FILE", "/dev/null", 0); /* a failed check prints the last error */
    run_process(job, first, barrier);
    _exit(0);
}

/* ---- A job */

static pthread_barrier_t *create_barrier(int ranks)
{
    pthread_barrier_t *barrier = map_shared(sizeof *barrier);
    pthread_barrierattr_t attributes;
    pthread_barrierattr_init(&attributes);
    pthread_barrierattr_setpshared(&attributes, PTHREAD_PROCESS_SHARED);
    assert_int_equal(pthread_barrier_init(barrier, &attributes, (unsigned)ranks), 0);
    return barrier;
}

static void apply_defaults(gpu_job *job)
{
    if (!job->transport) job->transport = getenv("HOCKET_TEST_NETWORK") ? test_network() : "auto";
    if (!strcmp(job->transport, "ib") && getenv("HOCKET_LIBIBVERBS"))
        job->processes = false; /* the mock libibverbs connects only threads */
    if (!job->pool_bytes) job->pool_bytes = GPU_SMALLEST_POOL;
    if (!job->arena_bytes) job->arena_bytes = 2 << 20;
    if (!job->communicators) job->communicators = 1;
    if (!job->config.timeout_us) job->config.timeout_us = 60000000; /* only guards against hangs */
    job->config.size = sizeof job->config;
    job->config.transport = job->transport;
}

/* Waits for all children. Returns 0, or the first unexpected status, after which it kills the
 * others, since they may be waiting in gpu_barrier. */
static int wait_for_children(const gpu_job *job, pid_t *children, int n)
{
    int failure = 0;
    for (int left = n; left > 0; left--) {
        int status;
        const pid_t child = wait(&status);
        const bool victim = job->last_rank_is_killed && child == children[n - 1];
        const int code = WIFEXITED(status) ? WEXITSTATUS(status) : -WTERMSIG(status);
        if (!failure && code != (victim ? -SIGKILL : 0)) failure = code ? code : 1;
        for (int i = 0; i < n; i++) {
            if (children[i] == child) children[i] = 0;
            if (failure && children[i]) kill(children[i], SIGKILL);
        }
    }
    return failure;
}

void gpu_run(gpu_job job)
{
    static int jobs;
    apply_defaults(&job);
    const int n = job.processes ? job.ranks : 1;
    pid_t children[GPU_RANKS_MAX];
    char name[64];
    pthread_barrier_t *barrier = create_barrier(job.ranks);
    snprintf(name, sizeof name, "gpu-test-%d-%d", (int)getpid(), ++jobs);
    for (int i = 0; i < n; i++)
        children[i] = start_process(&job, i, barrier, name);
    const int failure = wait_for_children(&job, children, n);
    munmap(barrier, sizeof *barrier);
    if (failure)
        fail_msg("a rank ended with %d: %d %s, transport %s, delays %d us (caller), %d us (hocket)",
                 failure, job.ranks, job.processes ? "processes" : "threads", job.transport,
                 (int)job.caller_delay_us, (int)job.library_delay_us);
}

void gpu_run_on_transports(gpu_job job)
{
    static unsigned turn;
    const bool only_network = getenv("HOCKET_TEST_NETWORK") || (INSTRUMENTED && turn++ % 2);
    job.transport = "auto";
    if (!only_network) gpu_run(job);
    job.transport = test_network();
    if (only_network || !INSTRUMENTED) gpu_run(job);
}

void gpu_run_with_late_streams(gpu_job job, uint64_t delay_us)
{
    job.caller_delay_us = delay_us;
    gpu_run(job);
    job.caller_delay_us = 0;
    job.library_delay_us = delay_us;
    if (gpu_is_mock()) gpu_run(job);
}
