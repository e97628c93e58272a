/* SPDX-License-Identifier: Apache-2.0
 * Loads libibverbs at run time. */
#include "net/ib/verbs.h"

#include "os/library.h"

#include <pthread.h>

static hki_verbs verbs;
static bool loaded;

static void load(void)
{
#define FUNCTION(name, abi)                                                                        \
    {                                                                                              \
        &verbs.name, "ibv_" #name "@IBVERBS_" abi, false                                           \
    }
    static const char *const names[] = {"libibverbs.so.1", NULL};
    const hki_function functions[] = {
        FUNCTION(get_device_list, "1.1"),
        FUNCTION(free_device_list, "1.1"),
        FUNCTION(open_device, "1.1"),
        FUNCTION(close_device, "1.1"),
        FUNCTION(query_device, "1.1"),
        FUNCTION(query_port, "1.1"),
        FUNCTION(query_gid, "1.1"),
        FUNCTION(query_pkey, "1.1"),
        FUNCTION(get_async_event, "1.1"),
        FUNCTION(ack_async_event, "1.1"),
        FUNCTION(event_type_str, "1.1"),
        FUNCTION(alloc_pd, "1.1"),
        FUNCTION(dealloc_pd, "1.1"),
        FUNCTION(reg_mr, "1.1"),
        FUNCTION(dereg_mr, "1.1"),
        FUNCTION(create_comp_channel, "1.0"),
        FUNCTION(destroy_comp_channel, "1.0"),
        FUNCTION(create_cq, "1.1"),
        FUNCTION(destroy_cq, "1.1"),
        FUNCTION(get_cq_event, "1.1"),
        FUNCTION(ack_cq_events, "1.1"),
        FUNCTION(create_qp, "1.1"),
        FUNCTION(modify_qp, "1.1"),
        FUNCTION(destroy_qp, "1.1"),
        FUNCTION(wc_status_str, "1.1"),
        FUNCTION(fork_init, "1.1"),
        {&verbs.reg_mr_iova2, "ibv_reg_mr_iova2", true},
        {&verbs.is_fork_initialized, "ibv_is_fork_initialized", true}};
#undef FUNCTION
    loaded = hki_library("HOCKET_LIBIBVERBS", names, functions, HKI_COUNT(functions));
}

const hki_verbs *hki_verbs_load(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, load);
    return loaded ? &verbs : NULL;
}
