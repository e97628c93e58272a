/* SPDX-License-Identifier: Apache-2.0
 *
 * Times a collective on f32: timing OP plain|fresh malloc|registered BYTES...
 *
 * The same source is built against any release of hocket or, with -DUSE_MPI, any MPI library, so
 * all get the same buffers, inputs and timing loop (docs/benchmarks.md#method). For each size,
 * rank 0 prints the bytes, the mean time of a call in microseconds and a checksum of the output. */
#include "harness.h"

enum { WARM_UP_US = 3000, BATCH_US = 25000, MIN_CALLS = 8 };
enum {
    ALL_REDUCE,
    BROADCAST,
    BROADCAST_IN_PLACE,
    ALL_GATHER,
    REDUCE_SCATTER,
    REDUCE,
    ALL_TO_ALL,
    OPS
};
static const char *const op_names[OPS] = {"all_reduce", "broadcast",      "broadcast_in_place",
                                          "all_gather", "reduce_scatter", "reduce",
                                          "all_to_all"};

static int op;
static int count, block; /* elements of the full vector, and of one rank's part */
static float *in, *out;

#ifdef USE_MPI
static int collective(void)
{
    if (op == ALL_REDUCE) return MPI_Allreduce(in, out, count, MPI_FLOAT, MPI_SUM, WORLD);
    /* MPI_Bcast has one buffer. Out of place, the root copies its vector, as hocket's does. */
    if (op == BROADCAST && rank == 0) memcpy(out, in, sizeof *in * (size_t)count);
    if (op <= BROADCAST_IN_PLACE) return MPI_Bcast(out, count, MPI_FLOAT, 0, WORLD);
    if (op == ALL_GATHER) return MPI_Allgather(in, block, MPI_FLOAT, out, block, MPI_FLOAT, WORLD);
    if (op == REDUCE_SCATTER)
        return MPI_Reduce_scatter_block(in, out, block, MPI_FLOAT, MPI_SUM, WORLD);
    if (op == REDUCE) return MPI_Reduce(in, out, count, MPI_FLOAT, MPI_SUM, 0, WORLD);
    return MPI_Alltoall(in, block, MPI_FLOAT, out, block, MPI_FLOAT, WORLD);
}
#else
static int collective(void)
{
    if (op == ALL_REDUCE) return hk_all_reduce(in, out, count, HK_F32, HK_SUM, WORLD);
    if (op <= BROADCAST_IN_PLACE) return hk_broadcast(in, out, count, HK_F32, 0, WORLD);
    if (op == ALL_GATHER) return hk_all_gather(in, out, block, HK_F32, WORLD);
    if (op == REDUCE_SCATTER) return hk_reduce_scatter(in, out, block, HK_F32, HK_SUM, WORLD);
    if (op == REDUCE) return hk_reduce(in, out, count, HK_F32, HK_SUM, 0, WORLD);
    return hk_all_to_all(in, out, block, HK_F32, WORLD);
}
#endif

static int inputs(void) { return op == ALL_GATHER ? block : count; }
static int outputs(void) { return op == REDUCE && rank ? 0 : op == REDUCE_SCATTER ? block : count; }

/* Writes small integers, whose sums are exact in any order. */
static void write_input(void)
{
    const unsigned n = inputs();
    for (unsigned i = 0; i < n; i++)
        in[i] = (float)((rank * 7 + i * 3 + i / 16) % 64 + 1);
}

/* Returns the time of the batch on the slowest rank. */
static double batch_us(int calls, bool fresh)
{
    const bool has_input = rank == 0 || (op != BROADCAST && op != BROADCAST_IN_PLACE);
    max_of_ranks(0);
    const double begin = now_us();
    for (int i = 0; i < calls; i++) {
        if (fresh && has_input) write_lines(in, inputs());
        require(!collective(), "the collective failed");
        if (fresh) read_lines(out, outputs());
    }
    return max_of_ranks(now_us() - begin);
}

static double mean_us(bool fresh)
{
    int calls = MIN_CALLS / 2;
    while (batch_us(calls, fresh) < WARM_UP_US)
        calls *= 2;
    calls = MIN_CALLS + (int)((double)calls * BATCH_US / batch_us(calls, fresh));
    return batch_us(calls, fresh) / calls;
}

static double checksum(void)
{
    const int n = outputs();
    double mine = 0, total = 0;
    for (int i = 0; i < n; i++)
        mine += (double)out[i] * (i % 509 + 1);
    for (int r = 0; r < ranks; r++)
        total += max_of_ranks(r == rank ? mine : 0);
    return total;
}

int main(int argc, char **argv)
{
    require(argc > 4, "usage: timing OP plain|fresh malloc|registered BYTES... (ascending)");
    while (op < OPS && strcmp(argv[1], op_names[op]) != 0)
        op++;
    require(op < OPS, "unknown operation");
    const bool fresh = !strcmp(argv[2], "fresh"), registered = !strcmp(argv[3], "registered");
    init();
    const size_t capacity = strtoull(argv[argc - 1], NULL, 10) + sizeof *in * ranks;
    in = allocate(capacity, registered);
    out = op == BROADCAST_IN_PLACE ? in : allocate(capacity, registered);
    for (int i = 4; i < argc; i++) {
        count = (int)((strtoull(argv[i], NULL, 10) + sizeof *in - 1) / sizeof *in);
        block = count > ranks ? count / ranks : 1;
        write_input();
        const double us = mean_us(fresh), sum = checksum();
        if (rank == 0) printf("result %s %.4f %.0f\n", argv[i], us, sum);
    }
    return finalize();
}
