/* SPDX-License-Identifier: Apache-2.0
 * The public sends and receives. They check their arguments and issue a task. */
#include "api/check.h"
#include "comm/issue_fast.h"

static HKI_INLINED hk_status check(hk_comm *comm, const char *name, const void *buf, size_t count,
                                   hk_dtype dtype, int peer, bool any)
{
    const size_t elem = hki_dtype_size(dtype);
    size_t bytes;
    if (!elem)
        return hki_error(comm, HK_INVALID, "%s: dtype %d is not an element type: see hk_dtype",
                         name, (int)dtype);
    if (!(any && peer == HK_ANY_SOURCE) && (peer < 0 || peer >= (int)comm->routes.shape.ranks))
        return hki_error(comm, HK_INVALID,
                         "%s: peer %d is not a rank of this communicator (0 to %u)", name, peer,
                         comm->routes.shape.ranks - 1);
    if (__builtin_mul_overflow(count, elem, &bytes) || bytes > HKI_P2P_MAX_BYTES)
        return hki_error(comm, HK_INVALID, "%s: count exceeds the address space", name);
    if (bytes && !buf)
        return hki_error(comm, HK_INVALID, "%s: buf is NULL, but the call moves %zu bytes", name,
                         bytes);
    if (bytes && (uintptr_t)buf & (elem - 1))
        return hki_error(comm, HK_INVALID, "%s: buf is not aligned to its %zu-byte elements", name,
                         elem);
    return HK_OK;
}

static HKI_INLINED hk_status issue(hki_op op, const void *in, void *out, size_t count,
                                   hk_dtype dtype, int peer, const hki_recv_max *max, hk_comm *comm,
                                   const hk_options *options, hk_request **request)
{
    const void *buf = op == HKI_SEND ? in : out;
    hki_location where;
    hk_options complete;
    hk_status status = check(comm, hki_ops[op].name, buf, count, dtype, peer, op == HKI_RECV);
    if (HKI_UNLIKELY(status)) return status;
    if (options) {
        const hk_options *given = options; /* keeps `options` in a register */
        if ((status = hki_options_read(comm, op, buf, &given, &complete))) return status;
        options = given;
    }
    where.gpu = HKI_HOST;
    if (count && (status = hki_locate_buffers(comm, op, in, out, options, &where))) return status;
    const bool intact = !hki_comm_poll_failure(comm, comm->tasks.p2p.next_id);
    const hki_signature call = {.op = (uint8_t)op,
                                .dtype = (uint8_t)dtype,
                                .redop = HKI_NO_REDUCTION,
                                .root = peer,
                                .count = count,
                                .tag = options ? options->tag : 0};
    if (HKI_LIKELY(intact && where.gpu == HKI_HOST &&
                   hki_issue_fast(comm, op, &call, in, out, max, options, request, &status)))
        return status;
    return hki_issue_p2p(comm, &call, in, out, max, where.gpu == HKI_HOST ? NULL : &where, options,
                         request);
}

static HKI_INLINED hk_status p2p(hki_op op, const void *in, void *out, size_t count, hk_dtype dtype,
                                 int peer, const hki_recv_max *max, hk_comm *comm,
                                 const hk_options *options, hk_request **request)
{
    if (request) *request = NULL;
    hk_status status = hki_comm_usable(comm);
    if (status) return status;
    const uint64_t since = HKI_STATS_ENTER(comm->tasks.stats);
    hki_lock_take(&comm->engine->lock);
    status = issue(op, in, out, count, dtype, peer, max, comm, options, request);
    HKI_STATS_LEAVE(comm->tasks.stats, since, hki_ops[op].name, comm->tasks.p2p.next_id, !request);
    hki_lock_give(&comm->engine->lock);
    return status;
}

HK_API hk_status hk_send(const void *buf, size_t count, hk_dtype dtype, int peer, hk_comm *comm,
                         const hk_options *options, hk_request **request)
{
    return p2p(HKI_SEND, buf, NULL, count, dtype, peer, NULL, comm, options, request);
}

HK_API hk_status hk_recv(void *buf, size_t count, hk_dtype dtype, int peer, hk_comm *comm,
                         const hk_options *options, hk_request **request)
{
    return p2p(HKI_RECV, NULL, buf, count, dtype, peer, NULL, comm, options, request);
}

HK_API hk_status hk_recv_max(void *buf, size_t max_count, hk_dtype dtype, int peer, size_t *bytes,
                             hk_comm *comm, const hk_options *options, hk_request **request)
{
    const hki_recv_max max = {.enabled = true, .bytes = bytes};
    return p2p(HKI_RECV, NULL, buf, max_count, dtype, peer, &max, comm, options, request);
}
