/* SPDX-License-Identifier: Apache-2.0
 *
 * Buffers as programs have them: none if there is nothing to send, overlapping ones, odd addresses,
 * and more than 2^31 elements. Ranks are threads; every case runs over shared memory and over TCP.
 */
#include "collectives.h"
#include "members.h"

#include <sys/mman.h>

/* An operation on i32 or, of one byte, u8. Vector variants: each rank's block has `count`. */
static hk_status call(hk_comm *comm, hki_op op, const void *in, void *out, size_t count,
                      hk_dtype dtype, int root)
{
    const size_t counts[RANKS_MAX] = {count, count, count, count};
    const hki_call c = {.op = op,
                        .root = (uint32_t)root,
                        .dtype = dtype,
                        .redop = HK_SUM,
                        .count = count,
                        .in_counts = counts,
                        .out_counts = counts};
    return call_collective(&c, in, out, comm, NULL, NULL);
}

/* ---- Nothing to send */

static void no_buffers(member *s)
{
    for (int k = 0; k < 3; k++)
        HKI_EACH_COLLECTIVE (op)
            for (int root = 0; root < s->ranks; root++)
                OK(s, call(s->comm, (hki_op)op, NULL, NULL, 0, HK_I32, root));
    const int right = (s->rank + 1) % s->ranks, left = (s->rank + s->ranks - 1) % s->ranks;
    OK(s, hk_group_start(s->comm));
    OK(s, hk_send(NULL, 0, HK_I32, right, s->comm, NULL, NULL));
    OK(s, hk_recv(NULL, 0, HK_I32, left, s->comm, NULL, NULL));
    OK(s, hk_group_end(s->comm, NULL));
    int32_t x = 1; /* all of that was in step */
    OK(s, hk_all_reduce(&x, &x, 1, HK_I32, HK_SUM, s->comm, NULL, NULL));
    CHECK(s, x == s->ranks);
}

CASE(nothing_needs_no_buffer, no_buffers, 1, 2, 4)

/* ---- Where buffers may be */

/* Bytes may be anywhere; longer elements at their multiples. */
static void odd_addresses(member *s)
{
    enum { N = 100 };
    _Alignas(16) char in[RANKS_MAX * N * 4 + 16] = {0}, out[RANKS_MAX * N * 4 + 16];
    HKI_EACH_DATA_COLLECTIVE (op)
        for (int by = 1; by < 4; by++) {
            OK(s, call(s->comm, (hki_op)op, in + by, out + (3 - by), N, HK_U8, 0));
            const hk_status status = call(s->comm, (hki_op)op, in + by, out + by, N, HK_I32, 0);
            CHECK(s, status == HK_INVALID && strstr(hk_last_error(s->comm), "not aligned"));
        }
    CHECK(s, hk_send(in + 2, N, HK_I32, 0, s->comm, NULL, NULL) == HK_INVALID);
    CHECK(s, hk_recv(in + 2, N, HK_I32, 0, s->comm, NULL, NULL) == HK_INVALID);
}

CASE(addresses, odd_addresses, 2)

/* In place is one place. Elsewhere the buffers may not overlap, not by one element either. */
static void overlaps(member *s)
{
    enum { N = 16 };
    int32_t x[(RANKS_MAX + 2) * N] = {0}, *whole = x + N, *own = whole + s->rank * N,
                                *other = whole + (s->rank + 1) % s->ranks * N;
    HKI_EACH_DATA_COLLECTIVE (op) {
        const bool many_in = hki_ops[op].in.is == HKI_BLOCKS,
                   many_out = hki_ops[op].out.is == HKI_BLOCKS;
        const bool gathers = many_out && !many_in, parts = many_out != many_in;
        int32_t *const wrong[] = {parts ? other : whole + 1, parts ? own + 1 : whole - 1};
        const bool one_buffer = op == HKI_EXSCAN && s->rank == 0;
        for (int k = 0; k < 2 && !one_buffer; k++) {
            const int32_t *in = gathers ? wrong[k] : whole;
            int32_t *out = gathers ? whole : wrong[k];
            /* The root has both buffers. Nothing is sent before the check. */
            CHECK(s, call(s->comm, (hki_op)op, in, out, N, HK_I32, s->rank) == HK_INVALID);
            CHECK(s, strstr(hk_last_error(s->comm), "overlap"));
        }
        if (hki_op_in_place((hki_op)op) && !hki_op_rooted((hki_op)op))
            OK(s, call(s->comm, (hki_op)op, gathers ? own : whole, parts && !gathers ? own : whole,
                       N, HK_I32, 0));
    }
}

/* The receives follow the broadcast. A long queue of sends is indexed, and a short one scanned. */
static void broadcast_beside_sends(member *s)
{
    for (size_t sends = 1; sends < 100; sends += 98) {
        int32_t x = s->rank ? 0 : 55, y = 0;
        hk_request *requests[100];
        for (size_t i = 0; i < sends && s->rank == 0; i++)
            OK(s, hk_send(&x, 1, HK_I32, 1, s->comm, NULL, &requests[i]));
        OK(s, hk_broadcast(&x, &x, 1, HK_I32, 0, s->comm, NULL, NULL));
        for (size_t i = 0; i < sends; i++)
            OK(s, s->rank ? hk_recv(&y, 1, HK_I32, 0, s->comm, NULL, NULL) : hk_wait(&requests[i]));
        CHECK(s, x == 55 && y == 55 * s->rank);
    }
}

CASE(a_root_only_reads, broadcast_beside_sends, 2)

/* Rank 0 sends its own block before and during the all_gather, and then a gathered one. */
static void all_gather_beside_sends(member *s)
{
    for (size_t sends = 2; sends < 100; sends += 96) {
        int32_t x[2] = {0}, y = 0;
        hk_request *requests[100];
        x[s->rank] = 5 + s->rank;
        for (size_t i = 0; i < sends && s->rank == 0; i++)
            OK(s, hk_send(x, 1, HK_I32, 1, s->comm, NULL, &requests[i]));
        OK(s, hk_all_gather(x + s->rank, x, 1, HK_I32, s->comm, NULL, NULL));
        for (size_t i = 0; i < sends; i++)
            OK(s, s->rank ? hk_recv(&y, 1, HK_I32, 0, s->comm, NULL, NULL) : hk_wait(&requests[i]));

        x[!s->rank] = 0;
        if (s->rank) OK(s, hk_recv(&y, 1, HK_I32, 0, s->comm, NULL, NULL));
        OK(s, hk_all_gather(x + s->rank, x, 1, HK_I32, s->comm, NULL, requests));
        for (int k = 0; k < 2 && s->rank == 0; k++)
            OK(s, hk_send(x + k, 1, HK_I32, 1, s->comm, NULL, NULL));
        if (s->rank) OK(s, hk_recv(&y, 1, HK_I32, 0, s->comm, NULL, NULL));
        OK(s, hk_wait(requests));
        CHECK(s, x[0] == 5 && x[1] == 6 && y == 6 * s->rank);
    }
}

CASE(a_gather_only_reads_its_own_block, all_gather_beside_sends, 2)

/* One rank's call is refused, and it gives up: the others hear of it. Over TCP they may find that
 * nobody is there. */
static void refused_on_one(member *s)
{
    int32_t x[8] = {0}, y[8];
    const hk_status status = hk_all_reduce(x, s->rank == 1 ? x + 1 : y, 4, HK_I32, HK_SUM, s->comm,
                                           NULL, NULL);
    CHECK(s,
          s->rank == 1 ? status == HK_INVALID : status == HK_PEER_LEFT || status == HK_PEER_LOST);
}

static void overlapping_buffers(void **state)
{
    with(2, overlaps);
    with(4, overlaps);
    with(3, refused_on_one);
}

/* ---- More than 2^31 elements */

/* Little memory that a program sees as much: the same pages again and again. Element i is i modulo
 * PERIOD, which is no power of two: what is taken from a wrong place has wrong values. The first
 * pages, those around 2^31 and the last are of their own: nothing else is written there. */
#define PERIOD ((size_t)1021 * 4096)
#define HUGE_COUNT (((size_t)1 << 31) + 9)
enum { OWN = 16384 };
static const size_t own_pages[] = {0, ((size_t)1 << 31) - OWN / 2, (size_t)1 << 31};

static uint8_t value(size_t i, int rank) { return (uint8_t)(i % PERIOD % 101 + (size_t)rank); }

static uint8_t *huge_buffer(void)
{
    const size_t bytes = (HUGE_COUNT / PERIOD + 1) * PERIOD;
    const int fd = memfd_create("test", MFD_CLOEXEC);
    uint8_t *at = mmap(NULL, bytes, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (fd < 0 || at == MAP_FAILED || ftruncate(fd, PERIOD)) abort();
    for (size_t i = 0; i < bytes; i += PERIOD)
        if (mmap(at + i, PERIOD, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_FIXED, fd, 0) ==
            MAP_FAILED)
            abort();
    for (int k = 0; k < 3; k++)
        if (mmap(at + own_pages[k], OWN, PROT_READ | PROT_WRITE,
                 MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) == MAP_FAILED)
            abort();
    close(fd);
    return at;
}

static void fill(uint8_t *at, int rank)
{
    for (size_t i = OWN; i < OWN + PERIOD; i++)
        at[i] = value(i, rank);
    for (int k = 0; k < 3; k++)
        for (size_t i = own_pages[k]; i < own_pages[k] + OWN; i++)
            at[i] = value(i, rank);
}

/* The index of the first element that is not the sum of the first `ranks` ranks, or SIZE_MAX. */
static size_t wrong_at(const uint8_t *at, int ranks)
{
    for (int k = 0; k < 4; k++) {
        const size_t from = k < 3 ? own_pages[k] : OWN, n = k < 3 ? OWN : PERIOD;
        for (size_t i = from; i < from + n && i < HUGE_COUNT; i++) {
            uint8_t sum = 0;
            for (int r = 0; r < ranks; r++)
                sum = (uint8_t)(sum + value(i, r));
            if (at[i] != sum) return i;
        }
    }
    return SIZE_MAX;
}

/* An operation of many messages, and one message. Each takes seconds: over one transport only. */
static void huge(member *s)
{
    uint8_t *in = huge_buffer(), *out = huge_buffer();
    fill(in, s->rank);
    if (strcmp(s->transport, test_network()) != 0) {
        OK(s, hk_all_reduce(in, out, HUGE_COUNT, HK_U8, HK_SUM, s->comm, NULL, NULL));
        CHECK(s, wrong_at(out, 2) == SIZE_MAX);
    } else if (s->rank == 0) {
        OK(s, hk_send(in, HUGE_COUNT, HK_U8, 1, s->comm, NULL, NULL));
    } else {
        OK(s, hk_recv(out, HUGE_COUNT, HK_U8, 0, s->comm, NULL, NULL));
        CHECK(s, wrong_at(out, 1) == SIZE_MAX);
    }
    munmap(in, HUGE_COUNT);
    munmap(out, HUGE_COUNT);
}

/* Blocks far apart: their places do not fit into 32 bits, as elements and as bytes. */
static void far_apart(member *s)
{
    enum { N = 1000 };
    const size_t far = ((size_t)3 << 30) + 5, room = (far + N) * sizeof(uint16_t);
    const size_t counts[] = {N, N}, displs[] = {0, far};
    const int protection = PROT_READ | PROT_WRITE,
              flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE;
    uint16_t *in = mmap(NULL, room, protection, flags, -1, 0),
             *out = mmap(NULL, room, protection, flags, -1, 0), part[N];
    CHECK(s, in != MAP_FAILED && out != MAP_FAILED);
    for (int b = 0; b < 2; b++)
        for (size_t i = 0; i < N; i++)
            in[displs[b] + i] = (uint16_t)(i + 1000 * (size_t)(10 * s->rank + b));
    OK(s, hk_all_to_all_v(in, counts, displs, out, counts, displs, HK_U16, s->comm, NULL, NULL));
    for (int b = 0; b < 2; b++)
        for (size_t i = 0; i < N; i++)
            CHECK(s, out[displs[b] + i] == i + 1000 * (size_t)(10 * b + s->rank));
    OK(s, hk_reduce_scatter_v(in, part, counts, displs, HK_U16, HK_SUM, s->comm, NULL, NULL));
    for (size_t i = 0; i < N; i++)
        CHECK(s, part[i] == 2 * i + 10000 + 2000 * (size_t)s->rank);
    OK(s, hk_all_gather_v(part, out, counts, displs, HK_U16, s->comm, NULL, NULL));
    for (int b = 0; b < 2; b++)
        for (size_t i = 0; i < N; i++)
            CHECK(s, out[displs[b] + i] == 2 * i + 10000 + 2000 * (size_t)b);
    munmap(in, room);
    munmap(out, room);
}

static void more_than_32_bits(void **state)
{
    with(2, far_apart);
    if (INSTRUMENTED) return;
    if (!getenv("HOCKET_TEST_NETWORK") && in_sample(0, 2, 0)) with_transport(2, "auto", huge);
    if (in_sample(1, 2, 0)) with_transport(2, test_network(), huge);
}

int main(int argc, char **argv)
{
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    setenv("HOCKET_DEBUG", "VERSION", 1);
    const struct CMUnitTest tests[] = {cmocka_unit_test(nothing_needs_no_buffer),
                                       cmocka_unit_test(addresses),
                                       cmocka_unit_test(overlapping_buffers),
                                       cmocka_unit_test(a_root_only_reads),
                                       cmocka_unit_test(a_gather_only_reads_its_own_block),
                                       cmocka_unit_test(more_than_32_bits)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
