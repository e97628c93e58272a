/* SPDX-License-Identifier: Apache-2.0
 *
 * The last part of a flight record, which follows its hk_flight_context: whole stacks, and the
 * evidence that a program's clean-up must not overwrite. Releases before 0.6 neither write nor read
 * it. It may be cut off anywhere, and the rest is then zero. */
#ifndef HOCKET_UNSTABLE_FLIGHT_HISTORY_H
#define HOCKET_UNSTABLE_FLIGHT_HISTORY_H

#include <hocket/unstable/flight_path.h>
#include <hocket/unstable/flight_record.h>

#define HK_FLIGHT_FRAMES 120
#define HK_FLIGHT_WAITS 4
#define HK_FLIGHT_STACKS 14
#define HK_FLIGHT_LONG_WAIT_NS 1000000000U
#define HK_FLIGHT_MONITOR_NS 250000000ULL /* between two turns of a binding's monitor thread */
#define HK_FLIGHT_FEW_CALLS 3 /* more show that a program went on after a failure or wait */
/* A program that does more than this after handling a signal has continued. */
#define HK_FLIGHT_CLEAN_UP_CALLS 16
#define HK_FLIGHT_CLEAN_UP_NS 60000000000ULL

typedef enum hk_flight_file {
    HK_FLIGHT_RUNTIME_FILE, /* of hocket, PyTorch or the standard library; or not known */
    HK_FLIGHT_PACKAGE_FILE,
    HK_FLIGHT_USER_FILE
} hk_flight_file;

typedef struct hk_flight_stack {
    uint64_t key;                    /* a hash of `frames`; 0: none */
    uint8_t files[HK_FLIGHT_FRAMES]; /* an hk_flight_file per frame */
    char frames[3872];               /* one per line, innermost first: "a/train.py:31 in main" */
} hk_flight_stack;

/* A line at which the monitor thread has seen the program, between the same two calls. */
typedef struct hk_flight_sample {
    uint64_t first_ns, last_ns;
    uint64_t calls; /* hk_flight_counters.calls */
    char activity[40], line[152];
    hk_flight_stack stack;
} hk_flight_sample;

/* What has become of the error from a Python rank's failure. */
typedef enum hk_flight_error {
    HK_FLIGHT_NOT_RAISED,
    HK_FLIGHT_RAISED,
    HK_FLIGHT_DROPPED /* the program exited at once, as it may if a signal was pending */
} hk_flight_error;

/* A bootstrap that is in progress or has failed. An empty text is not known. */
typedef struct hk_flight_bootstrap {
    char listens[96], dials[96]; /* "10.0.0.1:41234", or a list of such addresses */
    char error[256];             /* the last one */
} hk_flight_bootstrap;

typedef struct hk_flight_history {
    /* When the program began to handle SIGINT or SIGTERM; 0: never. Then the time and
     * hk_flight_counters.calls when it was last seen doing so. */
    uint64_t interrupt_ns, interrupt_seen_ns, interrupt_calls;
    uint64_t first_exit_ns; /* of hk_flight_header.first_exit */
    uint64_t exit_ns;       /* when the process began to exit; 0: not known */
    uint16_t interrupt_signal;
    uint16_t error; /* an hk_flight_error */
    int32_t parent_pid;
    /* The longest of the recent ones, in no order. A wait's `calls` is that of its last check. */
    hk_flight_comm waits[HK_FLIGHT_WAITS];
    hk_flight_sample samples[HK_FLIGHT_SAMPLES];
    uint64_t site_stacks[HK_FLIGHT_SITES];    /* keys, by index in hk_flight_context.sites */
    hk_flight_stack stacks[HK_FLIGHT_STACKS]; /* of the latest sites */
    /* hk_flight_counters.calls when it was first seen handling that signal */
    uint64_t calls_before_interrupt;
    /* It gets SIGINT when its parent ends, which marks a worker of torch.multiprocessing. Releases
     * before 0.7 leave it 0. */
    uint64_t is_spawned;
    hk_flight_path paths[HK_FLIGHT_PATHS];
    /* Releases before 0.8 leave these 0. */
    hk_flight_bootstrap bootstrap;
    char message[288]; /* of the last exception that was cut to fit hk_flight_header.exception */
    uint64_t step;     /* from flight_step; 0: not known */
} hk_flight_history;

#endif
