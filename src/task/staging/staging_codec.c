/* SPDX-License-Identifier: Apache-2.0
 * Lays out the exchanges of a compressed call on GPU buffers, and writes its kernels' tables. */
#include "task/staging/staging_codec.h"

#include "codec/kernel.h"
#include "kern/elem.h"

#include <stdio.h>

/* A call is cut into windows of at least so many elements, to overlap kernels and exchanges. */
enum { LEAST_WINDOW = 1 << 20, LEAST_WIDTH = 64 };

static const hki_blocks *blocks_of(const hki_windows *w) { return &w->whole->plan.blocks[HKI_IN]; }

static size_t length_in(const hki_windows *w, uint32_t block, size_t k)
{
    return hki_window_length(w, blocks_of(w)->len[block], k);
}

static size_t piece_bytes(const hki_windows *w, size_t count, bool is_encoded)
{
    return hki_round_up(is_encoded ? w->call.codec->bytes(count)
                                   : count * hki_dtype_size(w->call.dtype),
                        HKI_KERNEL_ALIGNMENT);
}

/* ---- Windows */

/* Returns the most pieces that any rank sends or receives in one exchange. */
static size_t most_pieces(const hki_staged *op, size_t *by_rank)
{
    const hki_sum_tree *tree = &op->windows.tree;
    const uint32_t blocks = blocks_of(&op->windows)->n;
    size_t most = blocks;
    for (uint32_t level = 1; level <= tree->top; level++) {
        memset(by_rank, 0, tree->call->ranks * sizeof *by_rank);
        for (uint32_t b = 0; b < blocks; b++)
            for (uint32_t group = 0; group < hki_sum_tree_groups(tree, level); group++) {
                size_t *n = &by_rank[hki_sum_tree_holder(tree, op->owners[b], level, group)];
                *n += hki_sum_tree_children(tree, level, group);
                most = hki_max(most, *n);
            }
    }
    return most;
}

/* The host rounds a message to the element type if it keeps it until the others have arrived. */
static void find_kept_messages(const hki_plan *p, size_t *is_kept)
{
    memset(is_kept, 0, p->call.ranks * sizeof *is_kept);
    for (const hki_step *s = p->steps; s < p->steps + p->nsteps; s++)
        if (s->kind == HKI_STEP_RECV && s->slice.buf == HKI_TEMP) is_kept[s->peer] = true;
}

hk_status hki_staging_codec_divide(hk_request *t, char error[160])
{
    const hki_staging *s = t->tasks->staging;
    hki_staged *op = t->staged;
    hki_windows *w = &op->windows;
    const hki_blocks *blocks = blocks_of(w);
    if (!hki_staged_arrays(op) || !HKI_RESERVE(op->owners, 0, blocks->n, op->owners_capacity))
        return hki_no_memory(error);
    find_kept_messages(&w->whole->plan, op->arrays);
    w->tree = hki_sum_tree_of(w->whole->algo, &w->whole->plan);
    hki_sum_tree_owners(w->whole->algo, &w->whole->plan, op->owners);
    w->exchanges = w->tree.top + (w->call.op == HKI_ALL_REDUCE);

    const hki_layout *l = w->call.layout;
    const bool is_all_encoded = l->hosts == l->ranks && !l->declares_sites;
    const size_t pieces = most_pieces(op, s->counts);
    const size_t unit = hki_max(w->call.codec->block, LEAST_WIDTH);
    const size_t unit_bytes = pieces * piece_bytes(w, unit, is_all_encoded);
    w->table_bytes = hki_round_up(
        blocks->n * sizeof(hki_kernel_step) + pieces * sizeof(hki_kernel_operand), HKI_LINE);
    if (w->table_bytes + unit_bytes > s->window_bytes) {
        snprintf(error, 160,
                 "HOCKET_DEVICE_POOL is too small for %s on %u ranks: set it to %uK or more",
                 w->call.codec->name, l->ranks,
                 1U << hki_log2_ceil((uint32_t)((w->table_bytes + unit_bytes) / 64 + 1)));
        return HK_UNSUPPORTED;
    }
    size_t longest = 1;
    for (uint32_t b = 0; b < blocks->n; b++)
        longest = hki_max(longest, blocks->len[b]);
    const size_t widest = (s->window_bytes - w->table_bytes) / hki_max(unit_bytes, 1) * unit;
    /* Each exchange pays the link's latency, which may exceed what the overlap saves. */
    const size_t overlapping = hki_layout_has_high_latency(l) ? 1 : HKI_WINDOW_BUFFERS / 2;
    const size_t wanted = hki_max((longest + widest - 1) / widest,
                                  1 + hki_min(longest * blocks->n / LEAST_WINDOW, overlapping - 1));
    w->width = hki_max(hki_round_up((longest + wanted - 1) / wanted, unit), unit);
    w->total = (longest + w->width - 1) / w->width;
    return HK_OK;
}

/* ---- Stages */

/* One walk through a stage. It advances `sent` and `received` by the bytes for and from each rank,
 * and writes the kernel's table unless `steps` is NULL. */
typedef struct stage_walk {
    const hk_request *task;
    const hki_windows *windows;
    size_t k;
    size_t *sent, *received;
    hki_kernel_step *steps;
    hki_kernel_operand *operands;
    uint64_t sent_at, received_at, operands_at; /* device addresses */
    uint32_t step_count, operand_count, longest;
    size_t encoded_elements, encoded_bytes;
} stage_walk;

static hki_kernel_operand piece(const stage_walk *s, uint64_t base, size_t *offset, uint32_t block,
                                bool is_encoded)
{
    const hki_kernel_operand x = {.address = base + *offset, .is_encoded = is_encoded};
    *offset += piece_bytes(s->windows, length_in(s->windows, block, s->k), is_encoded);
    return x;
}

static size_t first_element(const stage_walk *s, uint32_t block)
{
    return blocks_of(s->windows)->off[block] + s->k * s->windows->width;
}

static hki_kernel_operand elements(const stage_walk *s, const void *buffer, size_t first)
{
    return (hki_kernel_operand){.address = (uintptr_t)buffer +
                                           first * hki_dtype_size(s->windows->call.dtype)};
}

static void add_operand(stage_walk *s, hki_kernel_operand x)
{
    if (s->steps) s->operands[s->operand_count] = x;
    s->operand_count++;
}

/* Its sources are the last `sources` operands. */
static void add_step(stage_walk *s, uint32_t block, hki_kernel_operand result, uint32_t sources,
                     bool scales)
{
    const hki_call *c = &s->windows->call;
    const float *residual = result.is_encoded ? s->task->residual : NULL;
    const uint32_t count = (uint32_t)length_in(s->windows, block, s->k);
    if (!s->steps) return;
    s->steps[s->step_count++] = (hki_kernel_step){
        .result = result,
        .sources = s->operands_at + (s->operand_count - sources) * sizeof result,
        .residual = residual ? (uintptr_t)(residual + first_element(s, block)) : 0,
        .source_count = sources,
        .count = count,
        .dtype = c->dtype,
        .factor = f32_factor(&c->red, scales)};
    s->longest = (uint32_t)hki_max(s->longest, count);
    s->encoded_elements += result.is_encoded ? count : 0;
    s->encoded_bytes += result.is_encoded ? c->codec->bytes(count) : 0;
}

static bool encodes_for(const hki_call *c, uint32_t peer)
{
    return peer != c->rank && hki_call_encodes(c, peer);
}

/* This rank's input needs no message to itself. Its later sums do. */
static void walk_sum(stage_walk *s, uint32_t b, uint32_t level)
{
    const hki_sum_tree *tree = &s->windows->tree;
    const hki_call *c = &s->windows->call;
    const hki_block_owner owner = s->task->staged->owners[b];
    const uint32_t group = hki_sum_tree_group(tree, level, c->rank);
    if (hki_sum_tree_holder(tree, owner, level, group) != c->rank) return;
    hki_kernel_operand result;
    if (level < tree->top) {
        const uint32_t parent = hki_sum_tree_group(tree, level + 1, c->rank);
        const uint32_t to = hki_sum_tree_holder(tree, owner, level + 1, parent);
        if (!level && to == c->rank) return;
        result = piece(s, s->sent_at, &s->sent[to], b, encodes_for(c, to));
    } else if (c->op == HKI_ALL_REDUCE) {
        result = piece(s, s->sent_at, &s->sent[c->rank], b, true);
    } else {
        result = elements(s, s->task->out, s->k * s->windows->width);
    }
    const uint32_t sources = level ? hki_sum_tree_children(tree, level, group) : 1;
    for (uint32_t i = 0; i < sources; i++) {
        const uint32_t from = level ? hki_sum_tree_operand(tree, owner, level, group, i) : c->rank;
        hki_kernel_operand x = elements(s, s->task->in, first_element(s, b));
        if (level > 1 || from != c->rank)
            x = piece(s, s->received_at, &s->received[from], b, encodes_for(c, from));
        x.is_rounded = s->task->staged->arrays[from];
        add_operand(s, x);
    }
    add_step(s, b, result, sources, level == tree->top);
}

static void walk(stage_walk *s, uint32_t stage)
{
    for (uint32_t b = 0; b < blocks_of(s->windows)->n; b++) {
        if (!length_in(s->windows, b, s->k)) continue;
        if (stage <= s->windows->tree.top) {
            walk_sum(s, b, stage);
            continue;
        }
        const uint32_t owner = s->task->staged->owners[b].rank;
        add_operand(s, piece(s, s->received_at, &s->received[owner], b, true));
        add_step(s, b, elements(s, s->task->out, first_element(s, b)), 1, false);
    }
}

/* Counts the bytes that a stage sends to each rank, and that it reads from each. */
static void count_bytes(const hk_request *t, size_t k, uint32_t stage, size_t *sent,
                        size_t *received)
{
    const hki_windows *w = &t->staged->windows;
    memset(sent, 0, w->call.ranks * sizeof *sent);
    memset(received, 0, w->call.ranks * sizeof *received);
    walk(&(stage_walk){.task = t, .windows = w, .k = k, .sent = sent, .received = received}, stage);
}

hki_call hki_staging_codec_exchange(const hk_request *t, size_t k, uint32_t stage)
{
    hki_call c = t->staged->windows.call;
    size_t *sent = t->tasks->staging->counts;
    size_t *received = sent + c.ranks;
    size_t unused[c.ranks];
    const bool gathers = stage == t->staged->windows.tree.top;
    count_bytes(t, k, stage, sent, unused);
    count_bytes(t, k, stage + 1, unused, received);
    c.op = gathers ? HKI_ALL_GATHER_V : HKI_ALL_TO_ALL_V;
    c.phase = gathers ? HKI_WHOLE_CALL : HKI_PAYLOAD_ONLY;
    c.in_counts = gathers ? NULL : sent;
    c.out_counts = received;
    c.dtype = HK_U8;
    c.red = (hki_reduction){.commutes = true};
    c.redop = NULL;
    c.codec = NULL;
    c.count = 0;
    c.in_place = false;
    return c;
}

/* Turns counts into offsets, and returns their sum. */
static size_t to_offsets(size_t *counts, uint32_t n)
{
    size_t sum = 0;
    for (uint32_t i = 0; i < n; i++) {
        sum += counts[i];
        counts[i] = sum - counts[i];
    }
    return sum;
}

bool hki_staging_codec_queue(hk_request *t, size_t k, uint32_t stage, uint8_t *sent,
                             uint8_t *received)
{
    hki_staging *staging = t->tasks->staging;
    hki_staging_device *device = t->staged->device;
    const hki_gpu_kernels *kernels = hki_pinning_kernels(device->loading);
    const hki_windows *w = &t->staged->windows;
    const size_t steps_bytes = blocks_of(w)->n * sizeof(hki_kernel_step);
    stage_walk s = {.task = t,
                    .windows = w,
                    .k = k,
                    .sent = staging->counts,
                    .received = staging->counts + w->call.ranks,
                    .steps = (void *)received,
                    .operands = (void *)(received + steps_bytes),
                    .sent_at = kernels->output,
                    .received_at = kernels->input + w->table_bytes,
                    .operands_at = kernels->input + steps_bytes};
    count_bytes(t, k, stage, s.sent, s.received);
    hki_gpu_launch launch = {.codec = w->call.codec,
                             .input = received,
                             .input_bytes = w->table_bytes + to_offsets(s.received, w->call.ranks),
                             .output = sent,
                             .output_bytes = to_offsets(s.sent, w->call.ranks)};
    walk(&s, stage);
    launch.steps = s.step_count;
    launch.tiles = (s.longest + HKI_KERNEL_TILE - 1) / HKI_KERNEL_TILE;
    t->tasks->encoded.plain_bytes += s.encoded_elements * hki_dtype_size(w->call.dtype);
    t->tasks->encoded.bytes += s.encoded_bytes;
    return !s.step_count || hki_gpu_run(&device->gpu, kernels, &launch);
}
