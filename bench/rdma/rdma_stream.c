/* SPDX-License-Identifier: Apache-2.0
 *
 * One-way bandwidth from rank 1 to rank 0, with hocket or, built with -DWITH_MPI, with MPI. The
 * clock runs from a barrier until a reply to the last message. Results are checked afterwards.
 *
 * usage: rdma_stream BYTES MESSAGES malloc|alloc */
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { WINDOW = 4 }; /* messages in flight */

#ifdef WITH_MPI
#include <mpi.h>

static MPI_Request requests[WINDOW];

static int begin(void)
{
    int rank;
    MPI_Init(NULL, NULL);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    return rank;
}

static void *allocate(size_t bytes)
{
    void *memory;
    MPI_Alloc_mem((MPI_Aint)bytes, MPI_INFO_NULL, &memory);
    return memory;
}

static void start(int rank, int slot, void *data, size_t bytes)
{
    if (rank)
        MPI_Isend(data, (int)bytes, MPI_BYTE, 0, 0, MPI_COMM_WORLD, &requests[slot]);
    else
        MPI_Irecv(data, (int)bytes, MPI_BYTE, 1, 0, MPI_COMM_WORLD, &requests[slot]);
}

static void finish(int slot) { MPI_Wait(&requests[slot], MPI_STATUS_IGNORE); }
static void barrier(void) { MPI_Barrier(MPI_COMM_WORLD); }
static void end(void) { MPI_Finalize(); }
#else
#include <hocket/hocket.h>

static hk_comm *comm;
static hk_request *requests[WINDOW];

static void check(hk_status status)
{
    if (!status) return;
    fprintf(stderr, "%s\n", hk_last_error(comm));
    exit(1);
}

static int begin(void)
{
    check(hk_comm_create_env(&comm, NULL));
    return hk_comm_rank(comm);
}

static void *allocate(size_t bytes)
{
    void *memory;
    check(hk_mem_alloc(comm, bytes, &memory));
    return memory;
}

static void start(int rank, int slot, void *data, size_t bytes)
{
    check(rank ? hk_send(data, bytes, HK_U8, 0, comm, NULL, &requests[slot])
               : hk_recv(data, bytes, HK_U8, 1, comm, NULL, &requests[slot]));
}

static void finish(int slot) { check(hk_wait(&requests[slot])); }
static void barrier(void) { check(hk_barrier(comm, NULL, NULL)); }
static void end(void) { hk_comm_destroy(comm); }
#endif

static double now_s(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (double)t.tv_sec + (double)t.tv_nsec / 1e9;
}

static void stream(int rank, uint8_t *buffer, size_t bytes, int messages)
{
    for (int m = 0; m < messages + WINDOW; m++) {
        const int slot = m % WINDOW;
        if (m >= WINDOW) finish(slot);
        if (m < messages) start(rank, slot, buffer + (size_t)slot * bytes, bytes);
    }
    barrier();
}

int main(int argc, char **argv)
{
    static uint8_t *buffer; /* lives until the process ends */
    const size_t bytes = argc == 4 ? strtoul(argv[1], NULL, 10) : 0;
    const int messages = bytes ? (int)strtol(argv[2], NULL, 10) : 0;
    if (messages < WINDOW) {
        fputs("usage: rdma_stream BYTES MESSAGES malloc|alloc\n", stderr);
        return 2;
    }
    const int rank = begin();
    buffer = strcmp(argv[3], "alloc") == 0 ? allocate(WINDOW * bytes) : malloc(WINDOW * bytes);
    if (!buffer) return 1;
    memset(buffer, 0, WINDOW * bytes);
    stream(rank, buffer, bytes, WINDOW); /* connects and registers */
    for (size_t i = 0; rank && i < WINDOW * bytes; i++)
        buffer[i] = (uint8_t)(1 + i % 251);
    barrier();
    const double begin_s = now_s();
    stream(rank, buffer, bytes, messages);
    const double seconds = now_s() - begin_s;
    bool correct = true;
    for (size_t i = 0; i < WINDOW * bytes; i++)
        correct &= buffer[i] == 1 + i % 251;
    if (!rank)
        printf("%.2f MB/s%s\n", (double)bytes * messages / seconds / 1e6, correct ? "" : ", WRONG");
    end();
    return !correct;
}
