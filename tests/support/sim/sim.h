/* SPDX-License-Identifier: Apache-2.0
 *
 * Simulates the ranks of one call in one thread, with virtual time. The real executors run over
 * simulated lanes. The seed determines everything that can vary: delays, who runs first, which
 * executor runs, and when a run is handed over. So the same seed gives the same events in the same
 * order.
 *
 * Lanes behave like those in shared memory: they are first in, first out, and hold 16 messages. The
 * payload of a rank is in a ring of slots that all its destinations share. A slot is free when the
 * sender has seen that all readers have released it. A message is visible `delay + below(jitter +
 * 1)` after it was sent, and so is its release. Every message with a payload takes a slot, unless
 * `cells` is set. Tokens take none.
 *
 * When something may have changed for a rank, it runs as far as it can, in no virtual time. The
 * simulation ends when no rank can run. */
#ifndef HKI_SIM_H
#define HKI_SIM_H

#include "exec/exec.h"

#define HKI_SIM_NEVER UINT64_MAX

typedef enum hki_sim_executor {
    HKI_SIM_HANDED, /* inline, handed over at one of the blocks that last: which one is chance */
    HKI_SIM_EVENT,
    HKI_SIM_MIXED,  /* each rank one of these two */
    HKI_SIM_INLINE, /* to the end: may deadlock where slots are fewer than the plan needs in line */
} hki_sim_executor;

typedef struct hki_sim_params {
    uint32_t ranks, slots;
    uint32_t channels; /* each with slots and lanes of its own; 0 counts as 1 */
    size_t slot_bytes;
    bool cells; /* payloads up to 48 bytes take no slot, as in shared memory */
    uint64_t seed, delay_us, jitter_us;
    hki_sim_executor executor;
    uint32_t hesitate; /* one in so many questions to a lane is answered "not yet" although it could
                          be yes; 0: none */
    bool lends;        /* messages may go by reference and by put, and results may bypass the
                          caches; which do is chance */
    size_t transcript_bytes; /* room for the transcript; 0: none is kept */
} hki_sim_params;

typedef enum hki_sim_state {
    HKI_SIM_RUNNING, /* the time limit came first */
    HKI_SIM_DONE,
    HKI_SIM_BLOCKED, /* for good: nothing is on its way that could help */
    HKI_SIM_FAILED,
    HKI_SIM_KILLED,
} hki_sim_state;

typedef struct hki_sim_verdict {
    hki_sim_state state;
    uint64_t at_us;       /* when it last ran */
    uint32_t waiting_for; /* BLOCKED: as the run says */
    bool waits_to_send;
    hk_status status; /* FAILED */
    uint32_t culprit;
} hki_sim_verdict;

typedef struct hki_sim hki_sim;

/* NULL without memory. */
hki_sim *hki_sim_create(const hki_sim_params *);
void hki_sim_destroy(hki_sim *);
/* A new history with another seed and executor in the same memory; nothing is loaded, no fault
 * planned. */
void hki_sim_reset(hki_sim *, uint64_t seed, hki_sim_executor);

/* What rank runs, on channel 0. The program's hazards must be ready; program and buffers stay the
 * caller's. A rank without one never runs. */
hk_status hki_sim_load(hki_sim *, uint32_t rank, const hki_program *, const void *in, void *out,
                       uint64_t fingerprint);

/* What a rank does instead of a program, whenever something may have changed for it: it uses its
 * port as far as it can and returns when it runs next at the latest, or HKI_SIM_NEVER. */
typedef uint64_t (*hki_sim_actor)(void *arg, uint64_t now_us);
void hki_sim_act(hki_sim *, uint32_t rank, hki_sim_actor, void *arg);
hki_port *hki_sim_port(hki_sim *, uint32_t rank, uint32_t channel);
/* An actor has something new to do: it runs now. */
void hki_sim_wake(hki_sim *, uint32_t rank);

/* The rank reads no message any more. */
void hki_sim_leave(hki_sim *, uint32_t rank);
/* The buffers of its calls are their callers' again: from now on nobody stores there, and whoever
 * reads what it lent finds the port broken, as net/board.h says of `fail`. */
void hki_sim_withdraw(hki_sim *, uint32_t rank);

/* Hears of each message as it is sent. */
typedef struct hki_sim_message {
    uint32_t channel, from, to;
    const void *payload;
    size_t bytes;
    uint64_t fingerprint;
} hki_sim_message;
typedef void (*hki_sim_listener)(void *arg, const hki_sim_message *);
void hki_sim_listen(hki_sim *, hki_sim_listener, void *arg);

/* Faults, planned before the run. */
/* The rank does not run in [from, to). */
void hki_sim_stall(hki_sim *, uint32_t rank, uint64_t from_us, uint64_t to_us);
/* The rank does not run from then on; what it has sent arrives. */
void hki_sim_kill(hki_sim *, uint32_t rank, uint64_t at_us);
/* Nothing that one of the two has not seen by now reaches it from the other. */
void hki_sim_cut(hki_sim *, uint32_t a, uint32_t b);
/* The rank ends when it wants to send another than its first `messages` messages (tokens count; a
 * multicast is one). */
void hki_sim_kill_after(hki_sim *, uint32_t rank, uint32_t messages);
/* The rank's `message`-th payload, counted from 0, has one byte changed on its way. `byte` is taken
 * modulo the length. */
void hki_sim_corrupt(hki_sim *, uint32_t rank, uint32_t message, size_t byte);

/* Runs until no rank can run or the next that can does so after `until`, which then is now. May be
 * called again with a later limit. */
void hki_sim_run(hki_sim *, uint64_t until_us);

hki_sim_verdict hki_sim_verdict_of(const hki_sim *, uint32_t rank);
bool hki_sim_killed(const hki_sim *, uint32_t rank);
/* Does the rank not run now? Then *since_us is when that began. */
bool hki_sim_stalled(const hki_sim *, uint32_t rank, uint64_t *since_us);
/* Messages that `to` has taken from `from`. */
uint32_t hki_sim_taken(const hki_sim *, uint32_t from, uint32_t to);
/* Messages with a payload that rank has sent; a multicast is one. */
uint32_t hki_sim_sent_payloads(const hki_sim *, uint32_t rank);
/* Did rank, when it last ran, ask in vain for a message of `of`, or for room that `of` has not
 * given back? */
bool hki_sim_lacks(const hki_sim *, uint32_t rank, uint32_t of);
uint64_t hki_sim_now(const hki_sim *);
/* Of every event so far: time, rank, what, peer, which. */
uint64_t hki_sim_hash(const hki_sim *);
/* One line an event: microseconds, rank, what. Ends with "..." if there was no room for all. */
const char *hki_sim_transcript(const hki_sim *);

#endif
