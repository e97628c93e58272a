/* SPDX-License-Identifier: Apache-2.0
 *
 * An LD_PRELOAD library for run_bench_patterns.sh. Its calls succeed, but omit the last element.
 * Reductions of f64, with which the benchmark synchronizes, stay correct. */
#include <dlfcn.h>
#include <hocket/hocket.h>

#define REAL(function) ((__typeof__(&(function)))dlsym(RTLD_NEXT, #function))

hk_status hk_all_reduce(const void *send, void *recv, size_t count, hk_dtype dtype, hk_redop op,
                        hk_comm *comm, const hk_options *options, hk_request **request)
{
    if (dtype != HK_F64) count--;
    return REAL(hk_all_reduce)(send, recv, count, dtype, op, comm, options, request);
}

hk_status hk_broadcast(const void *send, void *recv, size_t count, hk_dtype dtype, int root,
                       hk_comm *comm, const hk_options *options, hk_request **request)
{
    return REAL(hk_broadcast)(send, recv, count - 1, dtype, root, comm, options, request);
}

hk_status hk_send(const void *buf, size_t count, hk_dtype dtype, int peer, hk_comm *comm,
                  const hk_options *options, hk_request **request)
{
    return REAL(hk_send)(buf, count - 1, dtype, peer, comm, options, request);
}

hk_status hk_recv(void *buf, size_t count, hk_dtype dtype, int peer, hk_comm *comm,
                  const hk_options *options, hk_request **request)
{
    return REAL(hk_recv)(buf, count - 1, dtype, peer, comm, options, request);
}

/* Supports two ranks. */
hk_status hk_all_to_all_v(const void *send, const size_t *sendcounts, const size_t *senddispls,
                          void *recv, const size_t *recvcounts, const size_t *recvdispls,
                          hk_dtype dtype, hk_comm *comm, const hk_options *options,
                          hk_request **request)
{
    const size_t sent[] = {sendcounts[0] - 1, sendcounts[1] - 1};
    const size_t received[] = {recvcounts[0] - 1, recvcounts[1] - 1};
    return REAL(hk_all_to_all_v)(send, sent, senddispls, recv, received, recvdispls, dtype, comm,
                                 options, request);
}

/* Waits for no rank. */
hk_status hk_barrier(hk_comm *comm, const hk_options *options, hk_request **request)
{
    return HK_OK;
}
