/* SPDX-License-Identifier: Apache-2.0
 *
 * Startup, buffers and clock of the benchmark programs, on hocket or, with -DUSE_MPI, on MPI.
 * Uses only functions that every release of hocket has. */
#ifndef BENCH_HARNESS_H
#define BENCH_HARNESS_H

#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { PAGE_BYTES = 4096, LINE_FLOATS = 16 };
static int rank, ranks;

static void require(bool ok, const char *what)
{
    if (ok) return;
    fprintf(stderr, "bench: rank %d: %s\n", rank, what);
    exit(1);
}

#ifdef USE_MPI
#include <mpi.h>
#include <signal.h>
#include <unistd.h>
#define WORLD MPI_COMM_WORLD

static void init(void)
{
    MPI_Init(NULL, NULL);
    MPI_Comm_rank(WORLD, &rank);
    MPI_Comm_size(WORLD, &ranks);
}

static int maximum(double *x)
{
    return MPI_Allreduce(MPI_IN_PLACE, x, 1, MPI_DOUBLE, MPI_MAX, WORLD);
}
static int allocate_registered(size_t bytes, void **p)
{
    return MPI_Alloc_mem(bytes, MPI_INFO_NULL, p);
}
static void exit_quietly(int number) { _exit(0); }
/* Over TCP, MPICH 4.0 sometimes hangs here, after all results are out. */
static int finalize(void)
{
    fflush(stdout);
    signal(SIGALRM, exit_quietly);
    alarm(3);
    return MPI_Finalize();
}
#else
#include <hocket/hocket.h>
#define WORLD comm, NULL, NULL
static hk_comm *comm;

static void init(void)
{
    setenv("HOCKET_LOSSLESS", "off", 1); /* the data is artificial */
    if (hk_comm_create_env(&comm, NULL)) require(false, hk_last_error(NULL));
    rank = hk_comm_rank(comm);
    ranks = hk_comm_ranks(comm);
}

static int maximum(double *x) { return hk_all_reduce(x, x, 1, HK_F64, HK_MAX, WORLD); }
static int allocate_registered(size_t bytes, void **p) { return hk_mem_alloc(comm, bytes, p); }
static int finalize(void) { return hk_comm_destroy(comm); }
#endif

/* Returns the maximum over the ranks. Also serves as a barrier. */
static inline double max_of_ranks(double value)
{
    require(!maximum(&value), "all_reduce failed");
    return value;
}

static float *allocate(size_t bytes, bool registered)
{
    void *p = NULL;
    const int error = registered ? allocate_registered(bytes, &p)
                                 : posix_memalign(&p, PAGE_BYTES, bytes);
    require(!error, "out of memory");
    return memset(p, 0, bytes);
}

/* These access each cache line, which moves it between caches as a program's use of the data would.
 * The values stay, and little time goes into computing. */
static inline void write_lines(float *data, int n)
{
    for (int i = 0; i < n; i += LINE_FLOATS)
        ((volatile float *)data)[i] = data[i];
}

static inline void read_lines(const float *data, int n)
{
    for (int i = 0; i < n; i += LINE_FLOATS)
        (void)((const volatile float *)data)[i];
}

static double now_us(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (double)t.tv_sec * 1e6 + (double)t.tv_nsec / 1e3;
}

#endif
