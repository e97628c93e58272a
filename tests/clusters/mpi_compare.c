/* SPDX-License-Identifier: Apache-2.0
 *
 * Runs every collective in hocket and in MPI, in one process, and compares the output buffers byte
 * for byte. Usage: mpi_compare GROUP_SIZE...; each argument splits MPI_COMM_WORLD into groups of
 * that size and a remainder.
 *
 * MPI's nonblocking calls give the reference, because its blocking ones spin, which is slow when
 * ranks outnumber CPUs. */
#include <hocket/mpi.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define LENGTH(array) (sizeof(array) / sizeof *(array))

enum { MAX_RANKS = 6 }; /* 2^6 fits in an int8_t */
enum { GAP = 3, UNWRITTEN = 0xa5, MEDIUM = 333, LARGE = 40001 };

typedef enum operation {
    ALL_REDUCE,
    REDUCE,
    SCAN,
    EXSCAN,
    REDUCE_SCATTER,
    REDUCE_SCATTER_V,
    BROADCAST, /* the first that does not reduce */
    ALL_GATHER,
    ALL_GATHER_V,
    GATHER,
    GATHER_V,
    SCATTER,
    SCATTER_V,
    ALL_TO_ALL,
    ALL_TO_ALL_V,
    SEND_RECV,
    OPERATIONS
} operation;

/* `scatters` and `gathers`: the send or the receive buffer has a block for each rank. */
static const struct {
    const char *name;
    bool scatters, gathers, has_counts, in_place;
} operations[OPERATIONS] = {
    {"all_reduce", .in_place = true},
    {"reduce", .in_place = true},
    {"scan", .in_place = true},
    {"exscan", .in_place = true},
    {"reduce_scatter", .scatters = true, .in_place = true},
    {"reduce_scatter_v", .scatters = true, .has_counts = true, .in_place = true},
    {"broadcast", .in_place = true},
    {"all_gather", .gathers = true, .in_place = true},
    {"all_gather_v", .gathers = true, .has_counts = true, .in_place = true},
    {"gather", .gathers = true, .in_place = true},
    {"gather_v", .gathers = true, .has_counts = true, .in_place = true},
    {"scatter", .scatters = true, .in_place = true},
    {"scatter_v", .scatters = true, .has_counts = true, .in_place = true},
    {"all_to_all", .scatters = true, .gathers = true},
    {"all_to_all_v", .scatters = true, .gathers = true, .has_counts = true},
    {.name = "send_recv"},
};

typedef struct element_type {
    hk_dtype hocket;
    MPI_Datatype mpi;
} element_type;

typedef struct reduction {
    hk_redop hocket;
    MPI_Op mpi;
    bool integers_only;
} reduction;

/* One buffer's blocks, in elements, as each library takes them. */
typedef struct buffer_layout {
    size_t counts[MAX_RANKS], displs[MAX_RANKS], bytes;
    int mpi_counts[MAX_RANKS], mpi_displs[MAX_RANKS];
} buffer_layout;

typedef struct comparison {
    hk_comm *comm;
    MPI_Comm mpi;
    int rank, ranks, root;
    operation op;
    element_type type;
    reduction redop;
    size_t count;
    buffer_layout send, recv;
    long calls;
} comparison;

static void fail(const comparison *c, const char *what)
{
    fprintf(stderr, "rank %d of %d: %s of %zu %s, %s, root %d: %s\n", c->rank, c->ranks,
            operations[c->op].name, c->count, hk_dtype_name(c->type.hocket),
            hk_redop_name(c->redop.hocket), c->root, what);
    MPI_Abort(MPI_COMM_WORLD, 1);
}

/* Returns the length of the block that goes from one rank to another. */
static size_t block_count(const comparison *c, int from, int to)
{
    if (!operations[c->op].has_counts) return c->count;
    const int key = operations[c->op].gathers * from + operations[c->op].scatters * 2 * to;
    return c->count * (size_t)((key + 1) % 3);
}

/* Where MPI takes displacements, blocks are in reverse order with gaps between them. Not for one
 * rank, where MPICH 4.0's MPI_Iallgatherv differs from Open MPI's and from hocket. */
static buffer_layout lay_out(const comparison *c, bool sends)
{
    const bool per_rank = sends ? operations[c->op].scatters : operations[c->op].gathers;
    const int blocks = per_rank ? c->ranks : 1;
    const bool gaps = blocks > 1 && operations[c->op].has_counts && c->op != REDUCE_SCATTER_V;
    buffer_layout l = {0};
    size_t end = 0;
    for (int i = 0; i < blocks; i++) {
        const int b = gaps ? blocks - 1 - i : i;
        l.counts[b] = sends ? block_count(c, c->rank, b) : block_count(c, b, c->rank);
        l.displs[b] = end + (gaps ? GAP : 0);
        l.mpi_counts[b] = (int)l.counts[b];
        l.mpi_displs[b] = (int)l.displs[b];
        end = l.displs[b] + l.counts[b];
    }
    l.bytes = end * hk_dtype_size(c->type.hocket);
    return l;
}

/* MPICH 4.0 compares unsigned integers as signed ones. */
static bool mpi_orders_unsigned(void)
{
    const uint8_t large = 200;
    uint8_t max = 1;
    MPI_Reduce_local(&large, &max, 1, MPI_UINT8_T, MPI_MAX);
    return max == large;
}

/* Sums and products get small whole numbers: MPI defines neither overflow nor rounding order. */
static void fill(const comparison *c, char *buffer)
{
    const hk_dtype type = c->type.hocket;
    const size_t size = hk_dtype_size(type);
    const bool arithmetic = c->redop.hocket == HK_SUM || c->redop.hocket == HK_PROD;
    const bool is_signed = hk_dtype_name(type)[0] != 'u';
    const bool orders = c->redop.hocket == HK_MIN || c->redop.hocket == HK_MAX;
    const bool avoids_top_bit = orders && !is_signed && !mpi_orders_unsigned();
    const uint64_t mask = ~((uint64_t)avoids_top_bit << (8 * size - 1));
    uint64_t state = (uint64_t)c->calls * MAX_RANKS + (uint64_t)c->rank;
    for (size_t at = 0; at < c->send.bytes; at += size) {
        state = (state ^ state >> 29) * 6364136223846793005U + 1442695040888963407U;
        const int64_t small = (int64_t)((state >> 40) % 3) * (is_signed && state >> 63 ? -1 : 1);
        const int64_t v = arithmetic ? small : (int64_t)((state ^ state >> 32) & mask);
        if (type == HK_F32)
            memcpy(buffer + at, &(float){(float)v}, size);
        else if (type == HK_F64)
            memcpy(buffer + at, &(double){(double)v}, size);
        else
            memcpy(buffer + at, &v, size);
    }
}

static int start_in_mpi(const comparison *c, const void *in, void *out, MPI_Request *q)
{
    const buffer_layout *s = &c->send, *r = &c->recv;
    const int n = (int)c->count, root = c->root;
    MPI_Datatype t = c->type.mpi;
    MPI_Op op = c->redop.mpi;
    switch (c->op) {
    case ALL_REDUCE:
        return MPI_Iallreduce(in, out, n, t, op, c->mpi, q);
    case REDUCE:
        return MPI_Ireduce(in, out, n, t, op, root, c->mpi, q);
    case SCAN:
        return MPI_Iscan(in, out, n, t, op, c->mpi, q);
    case EXSCAN:
        return MPI_Iexscan(in, out, n, t, op, c->mpi, q);
    case REDUCE_SCATTER:
        return MPI_Ireduce_scatter_block(in, out, n, t, op, c->mpi, q);
    case REDUCE_SCATTER_V:
        return MPI_Ireduce_scatter(in, out, s->mpi_counts, t, op, c->mpi, q);
    case BROADCAST:
        if (c->rank == root) memcpy(out, in, s->bytes);
        return MPI_Ibcast(out, n, t, root, c->mpi, q);
    case ALL_GATHER:
        return MPI_Iallgather(in, n, t, out, n, t, c->mpi, q);
    case ALL_GATHER_V:
        return MPI_Iallgatherv(in, s->mpi_counts[0], t, out, r->mpi_counts, r->mpi_displs, t,
                               c->mpi, q);
    case GATHER:
        return MPI_Igather(in, n, t, out, n, t, root, c->mpi, q);
    case GATHER_V:
        return MPI_Igatherv(in, s->mpi_counts[0], t, out, r->mpi_counts, r->mpi_displs, t, root,
                            c->mpi, q);
    case SCATTER:
        return MPI_Iscatter(in, n, t, out, n, t, root, c->mpi, q);
    case SCATTER_V:
        return MPI_Iscatterv(in, s->mpi_counts, s->mpi_displs, t, out, r->mpi_counts[0], t, root,
                             c->mpi, q);
    case ALL_TO_ALL:
        return MPI_Ialltoall(in, n, t, out, n, t, c->mpi, q);
    case ALL_TO_ALL_V:
        return MPI_Ialltoallv(in, s->mpi_counts, s->mpi_displs, t, out, r->mpi_counts,
                              r->mpi_displs, t, c->mpi, q);
    default:
        MPI_Irecv(out, n, t, (c->rank + c->ranks - 1) % c->ranks, 0, c->mpi, &q[1]);
        return MPI_Isend(in, n, t, (c->rank + 1) % c->ranks, 0, c->mpi, q);
    }
}

static void run_in_mpi(const comparison *c, const void *in, void *out)
{
    MPI_Request requests[2] = {MPI_REQUEST_NULL, MPI_REQUEST_NULL};
    MPI_Status statuses[2];
    int done = 0;
    start_in_mpi(c, in, out, requests);
    /* NOLINTNEXTLINE(clang-analyzer-optin.mpi.MPI-Checker): it ignores MPI_Testall */
    while (MPI_Testall(2, requests, &done, statuses) == MPI_SUCCESS && !done)
        usleep(20);
} /* NOLINT(clang-analyzer-optin.mpi.MPI-Checker) */

static hk_status start_in_hocket(const comparison *c, const void *in, void *out, hk_request **q)
{
    const buffer_layout *s = &c->send, *r = &c->recv;
    const size_t n = c->count;
    const hk_dtype t = c->type.hocket;
    hk_redop op = c->redop.hocket;
    hk_comm *comm = c->comm;
    switch (c->op) {
    case ALL_REDUCE:
        return hk_all_reduce(in, out, n, t, op, comm, NULL, q);
    case REDUCE:
        return hk_reduce(in, out, n, t, op, c->root, comm, NULL, q);
    case SCAN:
        return hk_scan(in, out, n, t, op, comm, NULL, q);
    case EXSCAN:
        return hk_exscan(in, out, n, t, op, comm, NULL, q);
    case REDUCE_SCATTER:
        return hk_reduce_scatter(in, out, n, t, op, comm, NULL, q);
    case REDUCE_SCATTER_V:
        return hk_reduce_scatter_v(in, out, s->counts, NULL, t, op, comm, NULL, q);
    case BROADCAST:
        return hk_broadcast(in, out, n, t, c->root, comm, NULL, q);
    case ALL_GATHER:
        return hk_all_gather(in, out, n, t, comm, NULL, q);
    case ALL_GATHER_V:
        return hk_all_gather_v(in, out, r->counts, r->displs, t, comm, NULL, q);
    case GATHER:
        return hk_gather(in, out, n, t, c->root, comm, NULL, q);
    case GATHER_V:
        return hk_gather_v(in, s->counts[0], out, r->counts, r->displs, t, c->root, comm, NULL, q);
    case SCATTER:
        return hk_scatter(in, out, n, t, c->root, comm, NULL, q);
    case SCATTER_V:
        return hk_scatter_v(in, s->counts, s->displs, out, r->counts[0], t, c->root, comm, NULL, q);
    case ALL_TO_ALL:
        return hk_all_to_all(in, out, n, t, comm, NULL, q);
    case ALL_TO_ALL_V:
        return hk_all_to_all_v(in, s->counts, s->displs, out, r->counts, r->displs, t, comm, NULL,
                               q);
    default: {
        const int previous = (c->rank + c->ranks - 1) % c->ranks;
        const hk_status status = hk_recv(out, n, t, previous, comm, NULL, &q[1]);
        return status ? status : hk_send(in, n, t, (c->rank + 1) % c->ranks, comm, NULL, q);
    }
    }
}

/* A peer can still be in the last MPI call, and need this rank's MPI to make progress. */
static hk_status wait_with_mpi(const comparison *c, hk_request **requests, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        hk_event *finished = NULL;
        if (!requests[i]) continue;
        if (hk_request_event(requests[i], &finished)) fail(c, hk_last_error(c->comm));
        while (hk_event_wait(finished, 1000) == HK_WAIT_EXPIRED)
            MPI_Iprobe(MPI_ANY_SOURCE, MPI_ANY_TAG, c->mpi, &(int){0}, MPI_STATUS_IGNORE);
        hk_event_destroy(finished);
    }
    return hk_wait_all(requests, count);
}

static char *allocate(size_t bytes)
{
    char *buffer = malloc(bytes + 1);
    if (!buffer) abort();
    return memset(buffer, UNWRITTEN, bytes + 1);
}

static bool has_result(const comparison *c)
{
    const bool to_root = c->op == REDUCE || c->op == GATHER || c->op == GATHER_V;
    return c->op == EXSCAN ? c->rank > 0 : !to_root || c->rank == c->root;
}

/* Puts the smaller buffer at this rank's block of the larger one. */
static void compare_in_place(const comparison *c, const char *input, const char *expected)
{
    const bool scatters = operations[c->op].scatters, gathers = operations[c->op].gathers;
    const buffer_layout *larger = scatters ? &c->send : &c->recv;
    const size_t own = larger->displs[c->rank] * hk_dtype_size(c->type.hocket);
    char *buffer = allocate(larger->bytes);
    char *in = buffer + (gathers ? own : 0), *out = buffer + (scatters ? own : 0);
    hk_request *requests[2] = {NULL, NULL};
    memcpy(in, input, c->send.bytes);
    if (start_in_hocket(c, in, out, requests) || wait_with_mpi(c, requests, 2))
        fail(c, hk_last_error(c->comm));
    if (has_result(c) && memcmp(out, expected, c->recv.bytes) != 0)
        fail(c, "in place, the results differ");
    free(buffer);
}

/* Both libraries have the operation in flight at once. */
static void compare(comparison *c)
{
    c->root = (int)(c->calls++ % c->ranks);
    c->send = lay_out(c, true);
    c->recv = lay_out(c, false);
    char *in = allocate(c->send.bytes), *out = allocate(c->recv.bytes);
    char *expected = allocate(c->recv.bytes);
    hk_request *requests[2] = {NULL, NULL};
    fill(c, in);
    if (start_in_hocket(c, in, out, requests)) fail(c, hk_last_error(c->comm));
    run_in_mpi(c, in, expected);
    if (wait_with_mpi(c, requests, 2)) fail(c, hk_last_error(c->comm));
    if (!has_result(c)) memset(expected, UNWRITTEN, c->recv.bytes); /* MPI leaves it undefined */
    if (memcmp(out, expected, c->recv.bytes + 1) != 0) fail(c, "the results differ");
    if (operations[c->op].in_place) compare_in_place(c, in, expected);
    free(in);
    free(out);
    free(expected);
}

static void compare_operation(comparison *c)
{
    static const size_t counts[] = {0, 1, MEDIUM, LARGE};
    const element_type types[] = {{HK_I8, MPI_INT8_T},   {HK_U8, MPI_UINT8_T},
                                  {HK_I16, MPI_INT16_T}, {HK_U16, MPI_UINT16_T},
                                  {HK_I32, MPI_INT32_T}, {HK_U32, MPI_UINT32_T},
                                  {HK_I64, MPI_INT64_T}, {HK_U64, MPI_UINT64_T},
                                  {HK_F32, MPI_FLOAT},   {HK_F64, MPI_DOUBLE}};
    const reduction redops[] = {{HK_MAX, MPI_MAX, false},  {HK_SUM, MPI_SUM, false},
                                {HK_MIN, MPI_MIN, false},  {HK_PROD, MPI_PROD, false},
                                {HK_BAND, MPI_BAND, true}, {HK_BOR, MPI_BOR, true},
                                {HK_BXOR, MPI_BXOR, true}};
    for (size_t t = 0; t < LENGTH(types); t++)
        for (size_t r = 0; r < (c->op < BROADCAST ? LENGTH(redops) : 1); r++)
            for (size_t n = 0; n < LENGTH(counts); n++) {
                c->type = types[t];
                c->redop = redops[r];
                c->count = counts[n];
                const bool is_float = c->type.hocket >= HK_F32;
                const bool at_all_counts = is_float && r < 2;
                if (is_float && c->redop.integers_only) continue;
                if (at_all_counts || c->count == MEDIUM) compare(c);
            }
}

/* Ranks are in reverse order, so that they differ from those of the launcher. */
static void compare_in_groups(int world_rank, int group_size)
{
    comparison c = {0};
    MPI_Comm_split(MPI_COMM_WORLD, world_rank / group_size, -world_rank, &c.mpi);
    MPI_Comm_rank(c.mpi, &c.rank);
    MPI_Comm_size(c.mpi, &c.ranks);
    if (c.ranks > MAX_RANKS) fail(&c, "the group is too large for this program");
    if (hk_comm_create_mpi(&c.comm, c.mpi, NULL)) fail(&c, hk_last_error(NULL));
    if (hk_comm_rank(c.comm) != c.rank || hk_comm_ranks(c.comm) != c.ranks)
        fail(&c, "rank or size differ");
    for (c.op = 0; c.op < OPERATIONS; c.op++)
        compare_operation(&c);
    c.op = 0;
    hk_stats_t stats = {.size = sizeof stats};
    hk_request *last = NULL;
    if (hk_barrier(c.comm, NULL, &last) || wait_with_mpi(&c, &last, 1) || hk_stats(c.comm, &stats))
        fail(&c, hk_last_error(c.comm));
    if (hk_comm_destroy(c.comm)) fail(&c, hk_last_error(NULL));
    if (c.rank == 0)
        printf("size %d: %ld calls equal, %s\n", c.ranks, c.calls,
               stats.links[1].bytes_received ? "between hosts" : "on one host");
    MPI_Comm_free(&c.mpi);
}

int main(int argc, char **argv)
{
    int rank;
    MPI_Init(&argc, &argv);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    for (int i = 1; i < argc; i++)
        compare_in_groups(rank, (int)strtol(argv[i], NULL, 10));
    /* Over TCP, MPICH 4.0 can hang if one rank finalizes while another is still in an MPI call. */
    hk_comm *world;
    if (hk_comm_create_mpi(&world, MPI_COMM_WORLD, NULL) || hk_barrier(world, NULL, NULL)) return 1;
    MPI_Finalize();
    return hk_comm_destroy(world) != HK_OK;
}
