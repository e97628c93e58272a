/* SPDX-License-Identifier: Apache-2.0
 * The functions of the library that Python calls, and a few of libc and CPython. */
#include "functions.h"

#include "api/call_site.h"
#include "bootstrap/launchers/identity.h"
#include "bootstrap/rendezvous.h"
#include "comm/lifecycle.h"
#include "kern/kern.h"
#include "monitor/stack.h"
#include "os/env.h"
#include "os/exit.h"
#include "os/pool.h"
#include "train/factors.h"
#include "train/replacement.h"
#include "watch/watch.h"

#include <hocket/unstable/layouts.h>
#include <hocket/unstable/ordering.h>
#include <hocket/unstable/routes.h>

/* Returns the choice that `text` spells for a variable with a fixed list of choices, or NULL. */
static const char *setting_choice(const char *variable, const char *text)
{
    const hki_setting *s = hki_setting_find(variable);
    uint64_t index;
    return s && s->choices && hki_setting_parse(s, text, &index) ? s->choices[index] : NULL;
}

static char notice[256];

static void print_notice(void *unused, int status)
{
    if (!status) fputs(notice, stderr);
}

/* Prints a copy of `line` to stderr if the process exits with code 0. Python's own exit handlers
 * cannot see that code. Call it at most once. */
static void print_on_success(const char *line)
{
    snprintf(notice, sizeof notice, "%s", line);
    hki_at_exit(print_notice);
}

#define FUNCTIONS(X)                                                                               \
    X(INT, memcmp, P0, P1, N2)                                                                     \
    X(TEXT, PyCapsule_GetName, O0)                                                                 \
    X(INT, PyCapsule_GetPointer, O0, P1)                                                           \
    X(INT, hk_version, )                                                                           \
    X(TEXT, hk_last_error, P0)                                                                     \
    X(INT, hk_fail, P0)                                                                            \
    X(VOID, hk_announce_exit, )                                                                    \
    X(VOID, hk_announce_startup, P0, P1, N2, N3, N4, N5)                                           \
    X(INT, hk_op_premul_sum, F0, P1)                                                               \
    X(INT, hk_op_free, P0)                                                                         \
    X(INT, hk_id_create, P0)                                                                       \
    X(INT, hk_comm_create, P0, N1, N2, P3, P4)                                                     \
    X(INT, hk_comm_create_env, P0, P1)                                                             \
    X(INT, hk_comm_create_local_config, P0, N1, P2)                                                \
    X(INT, hk_comm_split, P0, N1, N2, P3)                                                          \
    X(INT, hk_comm_create_group, P0, P1, N2, N3, P4)                                               \
    X(INT, hk_comm_shrink, P0, N1, P2, P3)                                                         \
    X(INT, hk_comm_grow, P0, N1, P2, N3, P4, P5)                                                   \
    X(INT, hk_comm_admit, P0, N1, P2)                                                              \
    X(INT, hk_comm_destroy, P0)                                                                    \
    X(INT, hk_comm_abort, P0)                                                                      \
    X(INT, hk_comm_leave, P0)                                                                      \
    X(INT, hk_comm_closing, P0)                                                                    \
    X(INT, hk_comm_in_flight, P0)                                                                  \
    X(INT, hk_comm_rank, P0)                                                                       \
    X(INT, hk_comm_ranks, P0)                                                                      \
    X(INT, hk_comm_set_failure_scope, P0, N1)                                                      \
    X(INT, hk_comm_set_flags, P0, N1)                                                              \
    X(INT, hk_comm_set_timeout, P0, N1, N2)                                                        \
    X(INT, hk_mem_share_on_fork, P0, P1)                                                           \
    X(INT, hk_mem_register, P0, P1, N2)                                                            \
    X(INT, hk_mem_deregister, P0, P1)                                                              \
    X(INT, hk_stats, P0, P1)                                                                       \
    X(INT, hk_all_reduce, P0, P1, N2, N3, P4, P5, P6, P7)                                          \
    X(INT, hk_all_gather, P0, P1, N2, N3, P4, P5, P6)                                              \
    X(INT, hk_reduce_scatter, P0, P1, N2, N3, P4, P5, P6, P7)                                      \
    X(INT, hk_broadcast, P0, P1, N2, N3, N4, P5, P6, P7)                                           \
    X(INT, hk_reduce, P0, P1, N2, N3, P4, N5, P6, P7, P8)                                          \
    X(INT, hk_all_to_all, P0, P1, N2, N3, P4, P5, P6)                                              \
    X(INT, hk_all_to_all_v, P0, P1, P2, P3, P4, P5, N6, P7, P8, P9)                                \
    X(INT, hk_all_gather_v, P0, P1, P2, P3, N4, P5, P6, P7)                                        \
    X(INT, hk_reduce_scatter_v, P0, P1, P2, P3, N4, P5, P6, P7, P8)                                \
    X(INT, hk_gather_v, P0, N1, P2, P3, P4, N5, N6, P7, P8, P9)                                    \
    X(INT, hk_scatter_v, P0, P1, P2, P3, N4, N5, N6, P7, P8, P9)                                   \
    X(INT, hk_send, P0, N1, N2, N3, P4, P5, P6)                                                    \
    X(INT, hk_recv, P0, N1, N2, N3, P4, P5, P6)                                                    \
    X(INT, hk_recv_max, P0, N1, N2, N3, P4, P5, P6, P7)                                            \
    X(INT, hk_barrier, P0, P1, P2)                                                                 \
    X(INT, hk_run, P0)                                                                             \
    X(INT, hk_group_start, P0)                                                                     \
    X(INT, hk_group_end, P0, P1)                                                                   \
    X(INT, hk_test, P0, P1)                                                                        \
    X(INT, hk_wait_for, P0, N1)                                                                    \
    X(INT, hk_request_event, P0, P1)                                                               \
    X(INT, hk_event_create, P0)                                                                    \
    X(INT, hk_event_record, P0)                                                                    \
    X(INT, hk_event_wait, P0, N1)                                                                  \
    X(VOID, hk_event_destroy, P0)                                                                  \
    X(VOID, hk_tool_routes_read, P0, P1)                                                           \
    X(INT, hk_tool_release_memory, P0, P1, N2, N3)                                                 \
    X(VOID, hk_tool_request_holds_back, P0)                                                        \
    X(INT, hk_tool_share_byte, N0, N1, P2, N3, N4, N5, P6, N7)                                     \
    X(INT, hk_tool_are_separate, P0, N1, N2)                                                       \
    X(INT, hk_tool_find_aliases, P0, N1, N2, N3)                                                   \
    X(INT, hk_tool_should_scatter, N0, N1)                                                         \
    X(INT, hk_tool_plan_packing, P0, N1, N2, P3, N4, N5)                                           \
    X(INT, hk_tool_staging_alloc, N0)                                                              \
    X(VOID, hk_tool_staging_free, P0)                                                              \
    X(TEXT, hk_tool_mismatch_lines, P0)                                                            \
    X(VOID, hk_tool_trace_phase, P0)                                                               \
    X(VOID, hk_tool_trace_counter, P0, N1)                                                         \
    X(INT, hk_tool_watch_start, P0)                                                                \
    X(VOID, hki_watch_mute, )                                                                      \
    X(VOID, hki_watch_settle, N0)                                                                  \
    X(VOID, hki_name_group, P0, P1, P2)                                                            \
    X(VOID, hki_flight_files_defer, )                                                              \
    X(VOID, hki_flight_files_exit, N0)                                                             \
    X(INT, hki_name_is, P0, P1)                                                                    \
    X(INT, hki_is_on, P0)                                                                          \
    X(INT, hki_is_off, P0)                                                                         \
    X(INT, hki_parse_size, P0, P1)                                                                 \
    X(INT, hki_parse_time, P0, P1)                                                                 \
    X(TEXT, hki_wire_name, P0)                                                                     \
    X(TEXT, setting_choice, P0, P1)                                                                \
    X(INT, hki_available_bytes, )                                                                  \
    X(VOID, hki_pool_counts, P0, P1)                                                               \
    X(VOID, hki_copy_streaming, P0, P1, N2)                                                        \
    X(VOID, hki_factor_orthonormalize, P0, N1, N2)                                                 \
    X(VOID, hki_factor_round, P0, N1, N2)                                                          \
    X(VOID, hki_replacement_init, P0, N1, N2, P3, P4, N5)                                          \
    X(VOID, hki_replacement_step, P0, N1, P2, P3, P4, N5)                                          \
    X(VOID, hki_replacement_next_interval, P0)                                                     \
    X(INT, hki_replacement_find_partial_load, P0, N1, P2, P3)                                      \
    X(VOID, hki_comm_set_bootstrap_flags, N0)                                                      \
    X(VOID, hki_env_override, P0)                                                                  \
    X(VOID, hki_rendezvous_set_store, P0, P1)                                                      \
    X(INT, hki_id_listen_back, P0, N1, P2)                                                         \
    X(VOID, hki_id_add_back, P0, N1, P2)                                                           \
    X(VOID, hki_identity_read, N0, N1, P2)                                                         \
    X(INT, hki_identity_conflict, P0, P1, P2)                                                      \
    X(VOID, hki_python_set_folders, P0, P1, P2, P3)                                                \
    X(INT, hk_python_site_add, P0, P1, N2, P3)                                                     \
    X(VOID, hk_python_interrupt, )                                                                 \
    X(VOID, hk_python_check_interrupt, N0)                                                         \
    X(VOID, hki_python_gc_trace, )                                                                 \
    X(VOID, print_on_success, P0)
HKI_PY_TABLE(hki_py_library_functions, FUNCTIONS);
