/* SPDX-License-Identifier: Apache-2.0
 *
 * State of the control plane between hosts; internal to net/control. It owns the TCP listener and
 * connections of the process, and outlives communicators. Heartbeats use a connection without
 * data, so unread messages cannot delay them. The engine's lock guards all of it. */
#ifndef HKI_CONTROL_REMOTE_H
#define HKI_CONTROL_REMOTE_H

#include "net/control/board.h"
#include "net/control/path_health.h"
#include "net/tcp/tcp_link.h"

#define HKI_ENDED 64
#define HKI_SILENT 64 /* processes that are asked at a time, at most */
/* Peers that get heartbeats at the full rate. More of them share the traffic of so many. */
#define HKI_FULL_RATE_PEERS 8

/* What this rank knows of another. Times are 0 if it never happened. */
typedef struct hki_remote_peer {
    bool left;            /* it said goodbye */
    uint64_t lost_us;     /* a link to it broke, or it left */
    bool disconnected;    /* it has sent a final RESET: it lives, but the pair cannot continue */
    uint64_t notified_us; /* it was last sent a final RESET */
    uint64_t reset_us;    /* a link to it broke that can reopen; a new control link clears it */
    uint64_t redialed_us; /* the control link was first checked after that */
    uint64_t setup_us;    /* the transport last sent it a setup message */
    uint64_t refused_us;  /* nobody listens there any more. It has died or left, and only matters to
                             who needs it */
    uint64_t waits_us;    /* its last WAIT came, which named this rank: */
    uint32_t waiting_for;
    uint64_t requested_us; /* its last heartbeat request came */
    uint64_t followed_us;  /* hki_remote_waits last found it waiting */
    uint64_t
        delegated_us; /* a rank that is closer to it in ring order last reported waiting for it */
    /* This rank waits for it since `since_us`, in its own call number `call`. */
    uint64_t call, since_us, looked_us;
    uint64_t sent_us, answered_us;    /* it was asked whether it is alive, and has answered */
    uint64_t entered, finished;       /* its last calls, by its last answer */
    uint64_t draining_us;             /* see hki_remote_last_inbound_us */
    hki_call_record known[HKI_KNOWN]; /* by seq % HKI_KNOWN */
} hki_remote_peer;

/* A process that was asked whether it is alive, and has not answered since. */
typedef struct hki_silence {
    uint64_t token;               /* 0: none */
    uint64_t asked_us, looked_us; /* first, and last that somebody here waited for it */
    uint64_t acknowledged_us;     /* when its host had last acknowledged everything; 0: never */
} hki_silence;

/* Per process. */
typedef struct hki_control {
    hki_tcp tcp; /* first */
    bool exits;  /* this process has announced its exit */
    uint8_t exit_code;
    bool asked; /* is any link's `asked` set? */
    /* Communicators that have ended here, latest HKI_ENDED: who still asks is told how. */
    struct {
        uint64_t uid;
        uint32_t rank;
        hki_failure_report failure_report;
    } ended[HKI_ENDED];
    uint32_t nended;
    uint64_t round_trip_us; /* to the most distant peer that was ever connected */
    uint64_t reassured_us;  /* when the peers of parked links last heard from it */
    /* Tokens of processes with which a link broke without a goodbye, latest HKI_ENDED. */
    uint64_t broken[HKI_ENDED];
    uint32_t nbroken;
    hki_silence silent[HKI_SILENT];
    hki_path_health paths[HK_FLIGHT_OWN_PATHS]; /* as in the flight record */
    uint64_t sampled_us, sampled_ns;            /* by the timeout clock, and the monotonic one */
    uint32_t next_path;                         /* to report */
} hki_control;

/* Per communicator. */
typedef struct hki_remote {
    hki_board board; /* first */
    hki_tcp_comm tcp;
    hki_control *control;
    hki_remote_peer *others; /* by peer */
    uint64_t told_wait_us;   /* when this rank last told that it waits, and for whom */
    uint32_t told_wait_for;
    /* Peers monitored in the period that began at `period_us`, and in the one before. */
    uint64_t period_us;
    uint32_t monitored, monitored_before;
    bool heard; /* a failure report came */
    hki_failure_report failure_report;
    hki_failure_report told; /* our own failure report, for links that come up later */
} hki_remote;

static inline hki_remote *hki_remote_of(hki_board *b) { return (hki_remote *)b; }
static inline hki_remote *hki_tcp_remote(const hki_tcp_comm *c)
{
    return (hki_remote *)((uintptr_t)c - offsetof(hki_remote, tcp));
}
static inline hki_remote *hki_link_remote(const hki_link *l) { return hki_tcp_remote(l->comm); }
static inline hki_control *hki_link_control(const hki_link *l) { return (hki_control *)l->tcp; }

/* Can the other end be told something? Right behind our hello is soon enough. */
static inline bool hki_link_takes_notes(const hki_link *l)
{
    return l->state == HKI_UP || (l->out && l->state == HKI_GREETING);
}

/* Functions that take an hki_board implement hki_board_ops. */

/* ---- calls.c */
void hki_remote_send_calls(hki_link *, bool ask);
void hki_remote_answer_calls(hki_control *);
void hki_remote_describe_call(const hki_tcp_comm *, hki_frame *);
void hki_remote_record_call(hki_remote *, uint32_t peer, const hki_frame *);
bool hki_remote_entered(hki_board *, uint32_t rank, uint64_t seq, hki_call_record *);
bool hki_remote_calls(hki_board *, uint32_t rank, uint64_t *entered, uint64_t *finished);
void hki_remote_send_wait(hki_board *, uint32_t waiting_for, uint64_t now_us);
void hki_remote_record_wait(hki_remote *, uint32_t peer, uint32_t waiting_for);
uint64_t hki_remote_waits(hki_board *, uint32_t rank, uint64_t now_us, uint32_t *waiting_for);

/* ---- heartbeat.c */
/* NULL: that process owes no answer, or nobody has looked at it for a while. */
hki_silence *hki_silence_of(hki_control *, uint64_t token, uint64_t now_us);
void hki_silence_end(hki_control *, uint64_t token);
void hki_remote_record_reply(const hki_link *, uint64_t entered, uint64_t finished);
/* Returns the token of a process that has just requested a heartbeat, or 0. */
uint64_t hki_remote_waiter(const hki_control *, uint64_t now_us);
void hki_remote_on_heartbeat(hki_link *, const hki_frame *);
void hki_remote_greet_parked(hki_control *, uint64_t now_us);
bool hki_remote_keep_listening(hki_link *);
void hki_remote_record_break(const hki_link *);
hki_link *hki_remote_link(hki_remote *, uint32_t rank);
void hki_remote_probe_broken(hki_remote *);
/* Returns the time of the last call at which data of `rank` was in flight or being consumed. The
 * end of one link can overtake the data on another by any time. */
uint64_t hki_remote_last_inbound_us(hki_remote *, uint32_t rank, uint64_t now_us);
hk_status hki_remote_gone(hki_board *, uint32_t rank, uint64_t now_us);
uint64_t hki_remote_lost_since(const hki_remote *, uint32_t rank);
hki_presence hki_remote_presence(hki_board *, uint32_t rank, uint64_t now_us, uint64_t *since_us);

/* ---- paths.c */
/* Does nothing until a period has passed. */
void hki_remote_sample_paths(hki_control *, uint64_t now_us);
void hki_remote_on_path(hki_control *, const void *payload);

/* ---- reports.c */
/* Once: why the communicator broke here, if it did. Also announces the exit of this process. */
void hki_remote_send_end(hki_link *);
bool hki_remote_reply_ended(hki_link *, const hki_tcp_comm *failed);
void hki_remote_record_exit(const hki_link *, bool announced, uint8_t code);
/* Sends the RESET frames of ended links that are due by `now_us`; all if that is UINT64_MAX. */
void hki_remote_send_counts(hki_remote *, uint64_t now_us);
/* Returns false if the frame is invalid. */
bool hki_remote_on_reset(const hki_link *, const hki_frame *);
bool hki_remote_fail(hki_board *, const hki_failure_report *);
bool hki_remote_failed(hki_board *, hki_failure_report *, uint64_t now_us);

#endif
