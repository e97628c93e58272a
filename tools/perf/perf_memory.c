/* SPDX-License-Identifier: Apache-2.0
 * Allocates the buffers of a case, in host or GPU memory. */
#include "perf.h"

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static void *host_memory(const perf_run *r, size_t bytes)
{
    void *p = NULL;
    if (!r->o->registered) {
        /* Page-aligned, so that times do not depend on what was allocated before. */
        if (posix_memalign(&p, (size_t)getpagesize(), bytes ? bytes : 1))
            tool_fail(TOOL_COMMUNICATOR, "out of memory for %zu bytes", bytes);
        return memset(p, 0, bytes);
    }
    perf_must(r->comm, "hk_mem_alloc", hk_mem_alloc(r->comm, bytes ? bytes : 1, &p));
    return p;
}

perf_buffer perf_memory(const perf_run *r, size_t bytes)
{
    void *device = r->o->cuda ? perf_cuda_alloc(bytes) : NULL;
    void *host = host_memory(r, bytes);
    return (perf_buffer){.data = device ? device : host, .host = host, .bytes = bytes};
}

void perf_memory_free(const perf_run *r, const perf_buffer *b)
{
    if (b->data != b->host) perf_cuda_free(b->data);
    if (!r->o->registered)
        free(b->host);
    else
        perf_must(r->comm, "hk_mem_free", hk_mem_free(r->comm, b->host));
}
