/* SPDX-License-Identifier: Apache-2.0
 * Decides whether a call is on GPU buffers, and checks the rules for those. */
#include "api/check.h"

#include "device/gpu.h"

#include <stdio.h>

/* A buffer on a lost GPU, or behind one of its streams, breaks the communicator. The call cannot be
 * repeated, so the other ranks must not wait for it. */
static hk_status locate(hk_comm *comm, const char *call, const char *argument, const void *at,
                        bool has_stream, hki_location *where)
{
    *where = at ? hki_device_locate(&comm->engine->device, at) : (hki_location){.gpu = HKI_HOST};
    const bool is_lost = hki_gpu_is_lost(where->error);
    if (!where->error || (where->gpu == HKI_HOST && !(is_lost && has_stream))) return HK_OK;
    char name[56];
    hki_gpu_error_name(where->error, name, sizeof name);
    if (is_lost) {
        char reason[80];
        snprintf(reason, sizeof reason, "failed on its GPU: %s", name);
        hki_record_own_fault(&comm->tasks, reason);
        hki_comm_handle_fault(comm);
    }
    return hki_error(comm, HK_SYSTEM,
                     "%s: the CPU cannot read %s, and the CUDA driver failed when asked about it: "
                     "%s in cuPointerGetAttributes. Check earlier CUDA calls for errors",
                     call, argument, name);
}

hk_status hki_host_only(hk_comm *comm, const char *call, const char *argument, const void *at)
{
    hki_location where;
    const hk_status status = locate(comm, call, argument, at, false, &where);
    if (status || !hki_is_device_memory(&where)) return status;
    return hki_error(comm, HK_UNSUPPORTED,
                     "%s: %s is in the memory of GPU %d, but it must be in host memory", call,
                     argument, where.gpu);
}

hk_status hki_check_residual(hk_comm *comm, const void *residual, const hki_location *buffers)
{
    hki_location where;
    const hk_status status = locate(comm, "all_reduce", "options.residual", residual, false,
                                    &where);
    if (status || !hki_is_device_memory(&where)) return status;
    if (where.gpu == buffers->gpu && !buffers->host_access) return HK_OK;
    return hki_error(comm, HK_UNSUPPORTED,
                     "all_reduce: options.residual is on GPU %d, but the buffers are not: put it "
                     "beside them",
                     where.gpu);
}

static bool is_host_memory(const hki_location *where)
{
    return where->gpu == HKI_HOST || where->pinned;
}

static void place_text(const hki_location *where, char out[24])
{
    if (is_host_memory(where))
        snprintf(out, 24, "in host memory");
    else
        snprintf(out, 24, "on GPU %d", where->gpu);
}

static hk_status different_places(hk_comm *comm, const char *call, const hki_location *in,
                                  const hki_location *out)
{
    char send[24];
    char recv[24];
    place_text(in, send);
    place_text(out, recv);
    return hki_error(comm, HK_INVALID,
                     "%s: send is %s, but recv is %s: put both on one GPU, or both in host memory",
                     call, send, recv);
}

hk_status hki_query_buffers(hk_comm *comm, hki_op op, const void *send, const void *recv,
                            const hk_options *o, hki_location *where)
{
    const char *call = hki_op_name(op);
    const bool p2p = !hki_op_is_collective(op);
    hki_location in;
    hki_location out;
    void *stream = o ? o->stream : NULL;
    if (stream) hki_device_find_driver(&comm->engine->device);
    hk_status status = locate(comm, call, p2p ? "buf" : "send", send, stream, &in);
    out = in;
    if (!status && recv != send)
        status = locate(comm, call, p2p ? "buf" : "recv", recv, stream, &out);
    if (status) return status;
    const bool in_device = hki_is_device_memory(&in);
    const bool out_device = hki_is_device_memory(&out);
    *where = in_device || (in.gpu != HKI_HOST && !out_device) ? in : out;
    if (where->gpu == HKI_HOST) return HK_OK;
    /* Managed memory suits both the CPU and any GPU. It is staged if the call names a stream. */
    const bool some_host = (send && is_host_memory(&in)) || (recv && is_host_memory(&out));
    where->host_access = !in_device && !out_device && (some_host || !stream);
    if (where->host_access && !stream && (comm->tasks.flags & HK_TOOL_NO_DEFAULT_STREAM)) {
        *where = (hki_location){.gpu = HKI_HOST};
        return HK_OK;
    }
    if (where->host_access) {
        hki_gpu_locate_stream(stream, where);
        return HK_OK;
    }
    if (some_host || (in_device && out_device && in.gpu != out.gpu))
        return different_places(comm, call, &in, &out);
    if (o && o->after_count && !(comm->settings.flags & HK_TOOL_OWN_EVENTS))
        return hki_error(comm, HK_UNSUPPORTED,
                         "%s: options.after is not available with GPU buffers: order the call "
                         "with options.stream",
                         call);
    return HK_OK;
}

HK_API int hk_comm_gpu_busy(hk_comm *comm)
{
    if (hki_comm_usable(comm)) return 0;
    hki_lock_take(&comm->engine->lock);
    const bool busy = hki_staging_busy(&comm->tasks);
    hki_lock_give(&comm->engine->lock);
    return busy;
}
