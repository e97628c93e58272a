/* SPDX-License-Identifier: Apache-2.0
 * Runs each driver call of pinning.h in a thread that its owner can abandon. */
#include "device/pinning.h"

#include "os/os.h"
#include "os/thread.h"

#include <stdatomic.h>

#define POLL_US 100

struct hki_pinning {
    hki_gpu gpu;  /* only the context, and the thread's own error */
    void *memory; /* NULL: it loads `kernels` */
    hki_gpu_kernels kernels;
    size_t bytes;
    bool pinned;
    pthread_t thread;
    /* Set by the thread when the driver returns, and by the owner when it stops waiting. If the
     * owner was first, the thread frees the object. */
    atomic_bool ended;
};

static void *pin_or_unpin(void *arg)
{
    hki_pinning *p = arg;
    if (p->memory)
        p->pinned = p->pinned ? !hki_gpu_unpin(&p->gpu, p->memory)
                              : hki_gpu_pin(&p->gpu, p->memory, p->bytes);
    else
        p->pinned = p->pinned ? !hki_gpu_unload(&p->gpu, &p->kernels)
                              : hki_gpu_load(&p->gpu, &p->kernels, p->bytes);
    if (atomic_exchange(&p->ended, true)) hki_free(p);
    return NULL;
}

static bool start_thread(hki_pinning *p)
{
    atomic_store(&p->ended, false);
    return !hki_thread_start(&p->thread, pin_or_unpin, p);
}

/* Returns false if the thread is still in the driver. It then owns `p`. */
static bool join_thread(hki_pinning *p, uint64_t deadline_us)
{
    const pthread_t thread = p->thread;
    while (!atomic_load(&p->ended) && hki_now_us() < deadline_us)
        hki_sleep_us(-1, POLL_US);
    const bool ended = atomic_exchange(&p->ended, true);
    if (ended)
        pthread_join(thread, NULL);
    else
        pthread_detach(thread);
    return ended;
}

hki_pinning *hki_pinning_start(const hki_gpu *gpu, void *memory, size_t bytes)
{
    hki_pinning *p = hki_alloc(sizeof *p);
    if (!p) return NULL;
    p->gpu.context = gpu->context;
    p->memory = memory;
    p->bytes = bytes;
    if (start_thread(p)) return p;
    hki_free(p);
    return NULL;
}

hki_pinning *hki_pinning_start_loading(const hki_gpu *gpu, size_t bytes)
{
    return hki_pinning_start(gpu, NULL, bytes);
}

const hki_gpu_kernels *hki_pinning_kernels(const hki_pinning *p) { return &p->kernels; }

bool hki_pinning_test(const hki_pinning *p, const char **error)
{
    if (!atomic_load(&p->ended)) return false;
    *error = p->pinned ? NULL : p->gpu.error;
    return true;
}

bool hki_pinning_end(hki_pinning *p, bool unpin, uint64_t deadline_us)
{
    if (!join_thread(p, deadline_us)) return false;
    if (unpin && p->pinned && start_thread(p) && !join_thread(p, deadline_us)) return false;
    const bool released = unpin && !p->pinned;
    hki_free(p);
    return released;
}
