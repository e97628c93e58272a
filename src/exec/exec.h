/* SPDX-License-Identifier: Apache-2.0
 *
 * Runs a plan over a port. A run is a state machine without clock, system calls or allocations.
 * Each call does what can be done now, and says what is missing for the rest.
 *
 * Two executors share the meaning of a step (exec/step.c), so they give the same bits:
 *   inline  runs chunks and steps in list order. It is the fastest, but it can deadlock if more
 *           messages are in flight than there are slots. So it is used only until a step stays
 *           blocked. Then hki_run_hand_over continues with the event-driven executor, from that
 *           step.
 *   event   runs any step whose hazards are done, in up to `depth` chunks at once. Sends keep their
 *           list order, and so do the receives of each lane. A pipelined program (plan/pipeline.h)
 *           always runs on this one. In an `unordered` program, each step goes at its own pace.
 *
 * A chunk is w elements of every block. Temporary blocks have room for `depth` chunks, which take
 * turns.
 *
 * If the port can lend a buffer, it is sent by reference, and messages are received by put
 * (net/lane.h). Then other ranks may still read a slice after its step has finished. Later steps
 * that overwrite the slice, and the end of the run, wait until all readers have finished.
 *
 * A run owns nothing. Its caller keeps program, port, buffers and working memory in place until the
 * run has finished or failed. A failed run can leave messages in its port, so do not use that port
 * again. Only one thread at a time uses a port and its runs. No function waits. */
#ifndef HKI_EXEC_H
#define HKI_EXEC_H

#include "kern/kern.h"
#include "net/lane.h"
#include "plan/pipeline.h"

typedef enum hki_run_state { HKI_RUN_DONE, HKI_RUN_BLOCKED, HKI_RUN_FAILED } hki_run_state;

/* The steps that small calls consist of, if their messages are small: memory sent (and copied),
 * memory copied, a reduction of two operands or more into this rank's memory, a message
 * received. */
enum { HKI_NOT_SMALL, HKI_SMALL_SEND, HKI_SMALL_COPY, HKI_SMALL_REDUCE, HKI_SMALL_RECV };

/* What does not change from call to call of a step. */
typedef struct hki_ready {
    uint8_t small; /* one of the above */
    size_t elems;  /* of its slice over all chunks, if every operand is one piece of memory in each
                      chunk; else 0 */
    size_t bytes;  /* the same in bytes */
    size_t at;     /* bytes from the start of its buffer (TEMP: of a chunk's) */
    uint64_t counts;  /* what the fingerprint of its first message tells besides; 0: nothing
                         (exec/program.c, counts_told) */
    bool last;        /* no later step touches its slice */
    bool lends;       /* its slice may be lent: no later step writes it, or one that finds it read
                         (hki_plan_lend_safe) */
    bool ahead; /* RECV: its slice is free from the start, and nothing else comes from that rank.
                   SEND: its slice has its value from the start. COPY: so has its source */
    bool holds;       /* it reads a message from every rank that it sends to */
    bool encoded;     /* it sends or reads encoded messages; elems is 0 then */
    uint32_t ordinal; /* RECV: which of a chunk's messages from that rank */
    uint32_t posts;   /* SEND to one rank: index + 1 of the step that receives from it into memory
                         that is free once this step is done */
} hki_ready;

/* A plan made ready for one chunk width. Zero it before the first init; storage is recycled from
 * one to the next. */
typedef struct hki_program {
    const hki_plan *plan;
    size_t elem_bytes, slot_bytes, w; /* w: elements of a chunk */
    uint32_t chunks;
    hki_pipeline pipeline;
    size_t temp_bytes; /* of one chunk */
    bool one_piece;    /* a single chunk: contiguous blocks are one piece */
    bool fast_path;    /* possible: every operand of every step is one piece too */
    bool unordered;    /* decoupled, without temporary blocks: no depth, and no order of sends */
    uint32_t first_sends; /* the first steps that only send, and need nothing from others */
    uint32_t first_chunks; /* for which these steps precede all other sends */
    uint32_t last_send; /* index + 1 of the last step that sends */
    hki_folder fold;   /* fn == NULL: the call reduces nothing */
    hki_folder fold_f32;      /* the same for values that are decoded */
    const hki_codec *element; /* how the call's type is read as f32; NULL: it is f32 */
    hki_ready *steps;
    size_t *src_at;    /* by source of a reduction: bytes from the start of its buffer */
    uint32_t *ordinal; /* by entry of plan->peers: which of a chunk's messages to that rank */
    uint32_t *count;   /* scratch: 4 per rank */
    uint32_t steps_room, srcs_room, peers_room, ranks_room;
} hki_program;

/* What a run did for a wire format. */
typedef struct hki_encoded {
    uint64_t plain_bytes, bytes; /* before encoding and after, however many ranks got them */
    double values, losses;       /* sums of squares over a sample */
    uint64_t (*now_ns)(void);    /* a clock that the caller lends; NULL: none */
    uint64_t ns;                 /* spent on steps that encode or decode */
} hki_encoded;

typedef struct hki_run {
    const hki_program *program;
    hki_port *port;
    uint8_t *base[HKI_BUFS]; /* IN is never written out of place */
    uint64_t fingerprint;
    /* Inline: the next step. Event: the oldest chunk in flight. */
    uint32_t chunk, step;
    uint32_t streams_from; /* results of this chunk and later ones bypass the caches, which have no
                              room for them; UINT32_MAX: none */
    bool event;
    bool fast_path; /* nothing is lent or streamed either: steps are as simple as they get */
    uint8_t lends;  /* bit b: buffer b can be lent */
    bool fetched;   /* even if its readers have to fetch it */
    uint32_t *done; /* event: by step, the chunks that it has finished */
    uint64_t *lent; /* by chunk in flight and step: the mark of a zero-copy send; only if `lends` */
    uint64_t last_lent;
    /* Working storage of one call, owned by the caller, zeroed when made: 2 * ranks, ranks + 1 and
     * ranks + 1 entries. */
    const void **sources;
    void **places;
    uint32_t *marks;
    /* Of a call with a codec. */
    float *residual; /* what encoding lost, by element of the vector: it is added to what is encoded
                        there next time. NULL: it is lost */
    hki_encoded coding;
    /* What the last call lacked. */
    uint32_t waiting_for; /* rank, UINT32_MAX = none */
    bool waits_to_send;
    /* HKI_RUN_FAILED: status, and the rank concerned. If they differ, `sent` elements go
     * between the two that `expected` are expected of; from this rank to that one if `to_culprit`.
     */
    hk_status status;
    uint32_t culprit;
    uint64_t sent, expected;
    bool to_culprit;
    uint16_t origin, racing_origin; /* its own; of the culprit if the two race, or else its own */
    uint32_t steps_done; /* over all chunks, for reports */
} hki_run;

/* Call it after hki_run_start. */
static inline void hki_run_set_origin(hki_run *r, uint16_t origin)
{
    r->origin = r->racing_origin = origin;
    r->fingerprint += hki_origin_term(origin);
}

/* Returns how many pointers a run's `places`, `sources` and `marks` take together. */
static inline size_t hki_run_lists_length(size_t ranks) { return 4 * ranks + 2; }

static inline void hki_run_set_lists(hki_run *r, void **lists, size_t ranks)
{
    r->places = lists;
    r->sources = (const void **)lists + ranks + 1;
    r->marks = (uint32_t *)(lists + 3 * ranks + 1);
}

/* Lays out temporary blocks for width w and derives what steps need. The plan, whose hazards are
 * ready, belongs to the program from here on. false: no memory. */
bool hki_program_init(hki_program *, hki_plan *, size_t slot_bytes);
/* The same after hki_plan_resize, for the program of that plan. */
bool hki_program_resize(hki_program *, hki_plan *, size_t slot_bytes);
void hki_program_fini(hki_program *);
/* Bytes of `done` that a run wants. */
size_t hki_program_done_bytes(const hki_program *);

static inline size_t hki_program_temp_bytes(const hki_program *g)
{
    return hki_min(g->chunks, g->pipeline.depth) * g->temp_bytes;
}

/* Returns the first chunk that no step may work on while `oldest` is in flight. */
static inline uint32_t hki_program_window_end(const hki_program *g, uint32_t oldest)
{
    return g->unordered ? g->chunks : (uint32_t)hki_min(g->chunks, oldest + g->pipeline.depth);
}

/* temp: hki_program_temp_bytes. done: hki_program_done_bytes, aligned to 8.
 * The caller calls hki_run_set_lists before the first step. */
void hki_run_start(hki_run *, const hki_program *, hki_port *, const void *in, void *out,
                   void *temp, void *done, uint64_t fingerprint);
/* The same program, port and working memory once more, after a run that is done. */
static inline void hki_run_restart(hki_run *r, const void *in, void *out, uint64_t fingerprint)
{
    r->base[HKI_IN] = (uint8_t *)(uintptr_t)in;
    r->base[HKI_OUT] = out;
    r->fingerprint = fingerprint;
    r->chunk = r->step = r->steps_done = 0;
    if (HKI_LIKELY(r->fast_path)) return; /* and so it was from beginning to end */
    r->event = false;
    r->lends = 0;
    r->fast_path = r->program->fast_path && r->streams_from;
    r->last_lent = 0;
    r->waiting_for = UINT32_MAX;
}
/* Gives a run that has done no step another program for the same buffers and working memory. It is
 * event-driven from here on. */
void hki_run_switch(hki_run *, const hki_program *);
/* Asks the port whether the buffers, so long, can be lent; to be called before the first step, if
 * at all. fetched: also if their readers have to fetch them. */
void hki_run_lend(hki_run *, size_t in_bytes, size_t out_bytes, bool fetched);
/* Until it is handed over. BLOCKED: call again when the port may have something new. */
hki_run_state hki_run_inline(hki_run *);
/* The same for a run that is blocked: looks up to so often, once at least, for what it lacks, which
 * is cheaper than to begin again. */
hki_run_state hki_run_await(hki_run *, uint32_t looks);
/* Runs only the first steps, those that send and need nothing from others, while another run on
 * this port still reads. That one must have sent all it has to send, as hki_run_sent says. DONE:
 * they are done, and the run goes on like any other once it has the port. */
hki_run_state hki_run_send_first(hki_run *);
bool hki_run_sent(const hki_run *);
/* Is one step left? Then there is nothing that could run before it. */
static inline bool hki_run_ends(const hki_run *r)
{
    const hki_program *g = r->program;
    return r->chunk + 1 >= g->chunks && r->step + 1 >= g->plan->nsteps;
}
/* From here on event-driven. It may be blocked or not have begun. */
void hki_run_hand_over(hki_run *);
/* For a run that was handed over. BLOCKED: as above. */
hki_run_state hki_run_event(hki_run *);
/* The same, but BLOCKED at the latest about `chunks` after those in flight. */
hki_run_state hki_run_event_bounded(hki_run *, uint32_t chunks);
/* Returns true if, in its chunks in flight, a blocked run has yet to send to `peer`, or to receive
 * from it while no message of it is there. */
bool hki_run_needs(const hki_run *, uint32_t peer);

#endif
