/* SPDX-License-Identifier: Apache-2.0
 *
 * State of the control plane between hosts; internal to src/control. It owns the TCP listener and
 * connections of the process, and outlives communicators. Heartbeats use a connection without
 * data, so unread messages cannot delay them. The communicators of one bootstrap, a job, share
 * those connections and what is known of each process. The engine's lock guards all of it. */
#ifndef HKI_CONTROL_REMOTE_H
#define HKI_CONTROL_REMOTE_H

#include "control/control.h"
#include "control/job.h"
#include "control/path_health.h"

#define HKI_ENDED 64
/* Peers that get heartbeats at the full rate. More of them share the traffic of so many. */
#define HKI_FULL_RATE_PEERS 8

/* What this rank knows of another in one communicator. Times are 0 if it never happened. */
typedef struct hki_remote_peer {
    bool joined;          /* it has sent a control frame for this communicator */
    bool left;            /* it said goodbye */
    bool has_withdrawn;   /* see hki_board.withdraws */
    bool has_erred;       /* see hki_board.has_erred */
    bool disconnected;    /* it has sent a final RESET: it lives, but the pair cannot continue */
    bool told_end;        /* the failure report went out on the control link */
    uint64_t lost_us;     /* a link to it broke, or it left */
    uint64_t notified_us; /* it was last sent a final RESET */
    uint64_t setup_us;    /* the transport last sent it a setup message */
    uint64_t waits_us;    /* its last WAIT came, which named this rank: */
    uint32_t waiting_for;
    uint64_t requested_us; /* its last heartbeat request came */
    uint64_t followed_us;  /* hki_remote_waits last found it waiting */
    uint64_t
        delegated_us; /* a rank that is closer to it in ring order last reported waiting for it */
    /* This rank waits for it since `since_us`, in its own call number `call`. */
    uint64_t call, since_us, looked_us;
    uint64_t sent_us, answered_us; /* it was asked whether it is alive, and has answered */
    uint64_t entered, finished;    /* its last calls, by its last answer */
    uint64_t draining_us;          /* see hki_remote_last_inbound_us */
    uint64_t told, asked; /* the last call that it was told of, and one that it wants to hear of */
    uint64_t overtaker;   /* as in its status block, by its data frames */
    hki_call_record known[HKI_KNOWN]; /* by seq % HKI_KNOWN */
} hki_remote_peer;

/* Per process. */
typedef struct hki_control {
    hki_tcp tcp; /* first */
    hki_remote_job *jobs;
    bool exits; /* this process has announced its exit */
    uint8_t exit_code;
    bool asked; /* is any communicator's `asked` set? */
    /* Communicators that have ended here, latest HKI_ENDED: who still asks is told how. */
    hki_stored_report ended[HKI_ENDED];
    uint32_t nended;
    uint64_t round_trip_us; /* to the most distant peer that was ever connected */
    hki_path_health paths[HK_FLIGHT_OWN_PATHS]; /* as in the flight record */
    uint64_t sampled_us, sampled_ns;            /* by the timeout clock, and the monotonic one */
    uint64_t swept_us;                          /* the links were last checked */
    bool has_lost_sockets;                      /* a data link had lost its socket then */
    uint32_t next_path;                         /* to report */
} hki_control;

/* Per communicator. */
struct hki_remote {
    hki_board board; /* first */
    hki_tcp_comm tcp;
    hki_control *control;
    hki_remote_job *job;
    hki_remote *next;        /* of the job */
    hki_remote_peer *others; /* by peer */
    uint64_t told_wait_us;   /* when this rank last told that it waits, and for whom */
    uint32_t told_wait_for;
    /* Peers monitored in the period that began at `period_us`, and in the one before. */
    uint64_t period_us;
    uint32_t monitored, monitored_before;
    bool asked;                     /* is any peer's `asked` set? */
    bool heard;                     /* a failure report came */
    bool spared_p2p, has_ended_p2p; /* our first failure spared them, and a later one did not */
    hki_failure_report failure_report;
    hki_failure_report told; /* our own failure report, for links that come up later */
};

static inline hki_remote *hki_remote_of(hki_board *b) { return (hki_remote *)b; }
/* Not for the links of a job. */
static inline hki_remote *hki_tcp_remote(const hki_tcp_comm *c)
{
    return (hki_remote *)((uintptr_t)c - offsetof(hki_remote, tcp));
}
static inline hki_control *hki_job_control(const hki_remote_job *job)
{
    return (hki_control *)job->tcp.tcp;
}
static inline hki_control *hki_link_control(const hki_link *l) { return (hki_control *)l->tcp; }
static inline uint64_t hki_remote_refused_us(const hki_remote *c, uint32_t rank)
{
    const hki_remote_process *p = hki_tcp_process(&c->tcp, rank);
    return p->state == HKI_PROCESS_REFUSED ? p->since_us : 0;
}

/* Can the other end be told something? Right behind our hello is soon enough. */
static inline bool hki_link_takes_notes(const hki_link *l)
{
    return l && (l->state == HKI_UP || (l->out && l->state == HKI_GREETING));
}

/* Functions that take an hki_board implement hki_board_ops. */

/* ---- job.c */
/* Returns the job of a communicator, and creates it for the first one. NULL without memory. */
hki_remote_job *hki_job_join(hki_control *, const hki_joining *, bool *is_new);
void hki_job_leave(hki_remote_job *);
/* Returns a process's rank in a communicator, or the number of its ranks. */
uint32_t hki_remote_rank_of(const hki_remote *, uint32_t process);
/* Returns the control link to a process: one that is up, or else this side's, or NULL. */
hki_link *hki_job_link(const hki_remote_job *, uint32_t process);
/* The same, but dials this side's link first, or again if that is due. */
hki_link *hki_job_dial(hki_remote_job *, uint32_t process);
/* Tells each process whose control link has ended here, and handles that frame. */
void hki_job_notify_dialers(hki_remote_job *, uint64_t now_us);
bool hki_job_on_lost_link(const hki_link *, const hki_frame *);
static inline hki_link *hki_remote_link(const hki_remote *c, uint32_t rank)
{
    return hki_job_link(c->job, c->tcp.peers[rank]->process);
}
static inline hki_link *hki_remote_dial(const hki_remote *c, uint32_t rank)
{
    return hki_job_dial(c->job, c->tcp.peers[rank]->process);
}
/* Send a frame that concerns a communicator on any link, as hki_link_note. */
bool hki_group_note(hki_link *, hki_group_address, const hki_frame *, const void *payload);
bool hki_remote_note(const hki_remote *, uint32_t rank, hki_link *, const hki_frame *,
                     const void *payload);
/* Returns the process if it owes the reply to a heartbeat and is still awaited, or NULL. */
hki_remote_process *hki_job_silent(const hki_remote_job *, uint32_t process, uint64_t now_us);
void hki_job_set_state(hki_remote_job *, uint32_t process, hki_reachability);
/* Marks a process as lost in every communicator that has it now. */
void hki_job_lose(hki_remote_job *, uint32_t process, uint64_t since_us);
void hki_remote_record_leave(hki_remote *, uint32_t rank);
void hki_remote_record_exit(const hki_tcp *, uint64_t token, bool announced, uint8_t code);
void hki_remote_record_break(const hki_link *);

/* ---- hub.c */
void hki_hub_open(hki_remote_job *);
/* Dials anew if a process has not replied for long on that link, the only one with the hub. */
void hki_hub_replace_silent(hki_remote_job *, hki_link *, uint64_t now_us);
/* Keeps the link to the hub, and decides about processes that refuse. Called periodically. */
void hki_hub_check(hki_remote_job *, uint64_t now_us);
/* A link is refused, or does not connect. */
void hki_hub_on_blocked(const hki_link *, bool is_refused);
/* Takes CONNECT_BACK and PROCESS frames. Returns false if the frame is invalid. */
bool hki_hub_on_frame(hki_link *, const hki_frame *);
/* Returns whether a process that could never be dialed keeps confirming requests to connect back.
 */
bool hki_hub_awaits_connection(const hki_remote_job *, const hki_remote_process *, uint64_t now_us);

/* ---- bootstrap_link.c */
typedef enum hki_bootstrap_end {
    HKI_BOOTSTRAP_BROKEN,
    HKI_BOOTSTRAP_UNNEEDED,
    HKI_BOOTSTRAP_LEFT,
    HKI_BOOTSTRAP_EXITS
} hki_bootstrap_end;
/* Says why it closes the connection, if that is still open. */
void hki_bootstrap_link_end(hki_remote_process *, hki_bootstrap_end, uint8_t exit_code);
/* Returns once why the process has closed it, and otherwise UNNEEDED. */
hki_bootstrap_end hki_bootstrap_link_read(hki_remote_process *, uint8_t *exit_code);

/* ---- calls.c */
/* Sends the calls after `told` on a link. Returns the last one. */
uint64_t hki_remote_send_calls(hki_remote *, uint32_t rank, hki_link *, uint64_t told, bool ask);
void hki_remote_answer_calls(hki_control *);
void hki_remote_describe_call(const hki_tcp_comm *, hki_frame *);
void hki_remote_record_call(hki_remote *, uint32_t peer, const hki_frame *);
bool hki_remote_entered(hki_board *, uint32_t rank, uint64_t seq, hki_call_record *);
bool hki_remote_calls(hki_board *, uint32_t rank, uint64_t *entered, uint64_t *finished);
void hki_remote_send_wait(hki_board *, uint32_t waiting_for, uint64_t now_us);
void hki_remote_record_wait(hki_remote *, uint32_t peer, uint32_t waiting_for);
uint64_t hki_remote_waits(hki_board *, uint32_t rank, uint64_t now_us, uint32_t *waiting_for);

/* ---- heartbeat.c */
void hki_remote_record_reply(hki_remote *, uint32_t rank, uint64_t entered, uint64_t finished);
/* Returns the token of a process that has just requested a heartbeat, or 0. */
HKI_EXPORT uint64_t hki_remote_waiter(const hki_control *, uint64_t now_us);
/* Returns whether a process has ended without a goodbye. */
HKI_EXPORT bool hki_remote_is_unannounced(const hki_control *, uint64_t token);
void hki_remote_request_heartbeat(hki_remote *, uint32_t rank, hki_link *, uint64_t now_us);
void hki_remote_on_heartbeat(hki_remote *, uint32_t rank, hki_link *, const hki_frame *);
void hki_remote_probe_broken(hki_remote *);
/* Returns the time of the last call at which data of `rank` was in flight or being consumed. The
 * end of one link can overtake the data on another by any time. */
uint64_t hki_remote_last_inbound_us(hki_remote *, uint32_t rank, uint64_t now_us);
hk_status hki_remote_gone(hki_board *, uint32_t rank, uint64_t now_us);
/* Returns whether a lost rank's port has just accepted, so that its answer may yet show it alive.
 */
bool hki_remote_awaits_answer(const hki_remote *, uint32_t rank, uint64_t now_us);
uint64_t hki_remote_lost_since(const hki_remote *, uint32_t rank);
hki_presence hki_remote_presence(hki_board *, uint32_t rank, uint64_t now_us, uint64_t *since_us);

/* ---- peer_file.c */
/* Removes the addresses of a process that cannot be dialed. It would look unreachable or dead. */
void hki_query_hide(hki_remote_job *, uint32_t process);

/* ---- paths.c */
/* Does nothing until a period has passed. */
void hki_remote_sample_paths(hki_control *, uint64_t now_us);
/* Implements hki_control_exclude. */
void hki_remote_exclude(hki_control *, uint64_t token);
void hki_remote_on_path(hki_control *, const void *payload);

/* ---- reports.c */
/* Once: why the link's communicators broke here. Also announces the exit of this process. */
void hki_remote_send_end(hki_link *);
bool hki_remote_reply_ended(hki_link *, const hki_tcp_comm *failed);
/* Answers or stores a frame on a control link whose communicator does not exist here. */
void hki_remote_on_unknown(hki_link *, const hki_frame *, const void *payload);
void hki_remote_record_report(hki_remote *, const hki_failure_report *);
/* Sends the RESET frames of ended links that are due by `now_us`; all if that is UINT64_MAX. */
void hki_remote_send_counts(hki_remote *, uint64_t now_us);
/* Returns false if the frame is invalid. */
bool hki_remote_on_reset(hki_remote *, uint32_t rank, const hki_link *, const hki_frame *);
bool hki_remote_fail(hki_board *, const hki_failure_report *, bool is_death);
bool hki_remote_reaches_all(hki_board *);
bool hki_remote_failed(hki_board *, hki_failure_report *, uint64_t now_us);

#endif
