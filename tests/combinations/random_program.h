/* SPDX-License-Identifier: Apache-2.0
 *
 * Draws a random program: operations, and the events at which each rank starts and awaits them.
 * All events have one global order, in which no wait precedes a call that it needs. So a program
 * cannot deadlock. */
#ifndef RANDOM_PROGRAM_H
#define RANDOM_PROGRAM_H

#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>

enum { MAX_RANKS = 5, OPERATIONS = 60, TAGS = 2, TICKS = 200, NEVER = 2 * TICKS };

typedef enum op_kind {
    MESSAGE,
    ALL_REDUCE,
    REDUCE,
    REDUCE_SCATTER,
    BROADCAST,
    SCATTER,
    GATHER,
    GATHER_V,
    ALL_GATHER,
    ALL_TO_ALL,
    BARRIER,
    KINDS
} op_kind;

/* The ranks in here are those of the world. */
typedef struct random_op {
    op_kind kind;
    int comm;     /* 0: the world, 1: the subgroup */
    int root, to; /* of a message: its sender and its receiver */
    int tag;
    size_t count; /* of floats in a block */
    bool any_source, recv_max;
    int start[MAX_RANKS], wait[MAX_RANKS]; /* ticks; NEVER on a rank that has no part in it */
} random_op;

typedef struct random_program {
    uint64_t state;
    int ranks[2], member[2][MAX_RANKS]; /* by communicator */
    int end[MAX_RANKS];                 /* the tick before which the rank ends, or NEVER */
    int victims, last_rank;             /* the latter does not end early */
    unsigned pause_us[MAX_RANKS][NEVER];
    random_op ops[OPERATIONS];
} random_program;

typedef struct program_limits {
    size_t eager_bytes;
    bool has_subgroup, has_victims, keeps_majority;
    bool has_fewest_ranks, has_large_vectors, has_large_sum;
} program_limits;

static inline int draw(random_program *p, int below)
{
    p->state = p->state * 6364136223846793005U + 1442695040888963407U;
    return (int)((p->state >> 33) % (uint64_t)below);
}

static inline int latest(int a, int b) { return a > b ? a : b; }
static inline int draw_delay(random_program *p) { return draw(p, 2) ? 0 : draw(p, TICKS / 3); }

static inline void draw_message(random_program *p, random_op *op, int tick, size_t eager_bytes)
{
    const int n = p->ranks[op->comm];
    const int from = draw(p, n);
    op->root = p->member[op->comm][from];
    op->to = p->member[op->comm][(from + 1 + draw(p, n - 1)) % n];
    op->tag = draw(p, TAGS);
    if (op > p->ops && op[-1].kind == MESSAGE && !op[-1].any_source && draw(p, 2)) {
        op->comm = op[-1].comm;
        op->root = op[-1].root;
        op->to = op[-1].to;
        op->tag = op[-1].tag;
    }
    int send = tick + (draw(p, 3) ? 0 : draw_delay(p));
    int recv = tick + draw_delay(p);
    for (const random_op *e = p->ops; e < op; e++)
        if (e->kind == MESSAGE && e->root == op->root && e->to == op->to && e->tag == op->tag) {
            send = latest(send, e->start[e->root]);
            recv = latest(recv, e->start[e->to]);
        }
    /* Larger ones might run out of credit. */
    const bool is_buffered = eager_bytes && 4 * op->count <= eager_bytes && op->count <= 8192;
    op->start[op->root] = send;
    op->start[op->to] = recv;
    op->wait[op->root] = (is_buffered ? send : latest(send, recv)) + draw_delay(p);
    op->wait[op->to] = latest(send, recv) + draw_delay(p);
    op->recv_max = !draw(p, 3);
    /* Such a receive outlasts a sender that ends first. */
    op->any_source = !draw(p, 6) && op->wait[op->root] < p->end[op->root];
    if (op->any_source) op->tag = TAGS + (int)(op - p->ops);
}

static inline void draw_op(random_program *p, random_op *op, int collectives,
                           const program_limits *limits)
{
    static const int counts[] = {2, 12, 250, 250, 2000, 8000, 16000, 70000, 400000};
    const int tick = (int)(op - p->ops) * TICKS / OPERATIONS;
    op->kind = draw(p, 10) < collectives ? (op_kind)(1 + draw(p, KINDS - 1)) : MESSAGE;
    op->comm = limits->has_subgroup && draw(p, 2);
    op->count = (size_t)draw(p, counts[draw(p, 8 + (op->kind <= ALL_REDUCE))]);
    if (limits->has_large_vectors && !draw(p, op->kind == ALL_REDUCE ? 2 : 20))
        op->count = (size_t)draw(p, op->kind <= REDUCE ? 2000000 : 500000);
    if (limits->has_large_sum && (op - p->ops) % (OPERATIONS / 3) == 1) {
        op->kind = ALL_REDUCE;
        op->count = 300000 + (size_t)draw(p, 300000);
    }
    for (int r = 0; r < MAX_RANKS; r++)
        op->start[r] = op->wait[r] = NEVER;
    if (op->kind == MESSAGE) return draw_message(p, op, tick, limits->eager_bytes);
    op->root = p->member[op->comm][draw(p, p->ranks[op->comm])];
    for (int i = 0; i < p->ranks[op->comm]; i++) {
        op->start[p->member[op->comm][i]] = tick;
        op->wait[p->member[op->comm][i]] = tick + draw_delay(p);
    }
}

/* A long pause lets a rank notice an end before it reads that rank's last messages. */
static inline void draw_program(random_program *p, uint64_t seed, const program_limits *limits)
{
    p->state = seed * 0x9e3779b97f4a7c15U;
    const int least = limits->keeps_majority ? 3 : 2;
    const int n = p->ranks[0] = least +
                                draw(p, limits->has_fewest_ranks ? 1 : MAX_RANKS + 1 - least);
    const int first = draw(p, n);
    p->ranks[1] = 2 + draw(p, n - 1);
    p->last_rank = draw(p, n);
    p->victims = !limits->has_victims ? 0 : 1 + draw(p, (n - 1) / (1 + limits->keeps_majority));
    for (int r = 0; r < n; r++) {
        p->member[0][r] = r;
        p->member[1][r] = (first + n - r) % n;
        p->end[(p->last_rank + 1 + r) % n] = r < p->victims ? TICKS / 8 + draw(p, TICKS) : NEVER;
        for (int k = 0; k < 4; k++) {
            const unsigned us = k || !p->victims ? 3000 : 100000;
            p->pause_us[r][draw(p, TICKS)] = us;
        }
    }
    const int collectives = 1 + draw(p, p->victims ? 4 : 8);
    for (int k = 0; k < OPERATIONS; k++)
        draw_op(p, &p->ops[k], collectives, limits);
}

#endif
