/* SPDX-License-Identifier: Apache-2.0
 * A rank for the launcher cases. It runs its arguments in order, then prints "rank R of N done".
 *
 *   sum      creates a communicator from the environment, checks an all-reduce and destroys it
 *   loop     does the same with all-reduces until the file "stop" exists; rank 0 prints "started"
 *   late     sleeps for 2 s on the last rank of a Slurm step
 *   exit     ends with _exit, which skips all exit handlers
 *   pmix_closed    fails if libpmix still has a session, and so a thread
 *   load_mpi       loads Open MPI, and calls MPI_Init and MPI_Finalize
 *   plugin_loaded  fails if Open MPI 4's PMIx plugin, which that thread calls, is not mapped
 *   init, mpi_sum, finalize    call MPI, if built with -DWITH_MPI */
#include <dlfcn.h>
#include <hocket/hocket.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static int rank = -1, ranks = -1;

static void require(bool condition, const char *error)
{
    if (condition) return;
    fprintf(stderr, "%s\n", error);
    exit(3);
}

static void sum(bool loop)
{
    hk_comm *comm = NULL;
    if (hk_comm_create_env(&comm, NULL)) require(false, hk_last_error(NULL));
    rank = hk_comm_rank(comm);
    ranks = hk_comm_ranks(comm);
    if (loop && rank == 0) puts("started");
    for (int turn = 0, stop = 0; !stop; turn++) {
        if (loop && turn % ranks == rank) usleep(100000); /* the others wait in the call */
        int values[2] = {rank + 1, !loop || !access("stop", F_OK)};
        if (hk_all_reduce(values, values, 2, HK_I32, HK_SUM, comm, NULL, NULL))
            require(false, hk_last_error(comm));
        require(values[0] == ranks * (ranks + 1) / 2, "wrong sum");
        stop = values[1];
    }
    if (hk_comm_destroy(comm)) require(false, hk_last_error(NULL));
}

static void delay_last_task(void)
{
    const char *task = getenv("SLURM_PROCID"), *tasks = getenv("SLURM_NTASKS");
    if (task && tasks && strtol(task, NULL, 10) + 1 == strtol(tasks, NULL, 10)) sleep(2);
}

static bool has_pmix_session(void)
{
    void *library = dlopen("libpmix.so.2", RTLD_LAZY | RTLD_NOLOAD);
    return library && ((int (*)(void))dlsym(library, "PMIx_Initialized"))();
}

static bool has_pmix_plugin(void)
{
    char line[1024];
    bool found = false;
    FILE *maps = fopen("/proc/self/maps", "re");
    while (maps && fgets(line, sizeof line, maps))
        found |= strstr(line, "/mca_pmix_") != NULL;
    return maps && !fclose(maps) && found;
}

static bool load_mpi(void)
{
    void *mpi = dlopen("libmpi.so.40", RTLD_NOW | RTLD_GLOBAL);
    return mpi && !((int (*)(int *, char ***))dlsym(mpi, "MPI_Init"))(NULL, NULL) &&
           !((int (*)(void))dlsym(mpi, "MPI_Finalize"))();
}

#ifdef WITH_MPI
#include <mpi.h>

static bool call_mpi(const char *step)
{
    int one = 1, total = 0, size = 0;
    if (!strcmp(step, "init")) return !MPI_Init(NULL, NULL);
    if (!strcmp(step, "finalize")) return !MPI_Finalize();
    return !strcmp(step, "mpi_sum") && !MPI_Comm_size(MPI_COMM_WORLD, &size) &&
           !MPI_Allreduce(&one, &total, 1, MPI_INT, MPI_SUM, MPI_COMM_WORLD) && total == size &&
           size > 1;
}
#else
static bool call_mpi(const char *step) { return false; }
#endif

int main(int argc, char **argv)
{
    bool skip_handlers = false;
    setvbuf(stdout, NULL, _IOLBF, 0);
    for (int i = 1; i < argc; i++) {
        if (!strcmp(argv[i], "sum") || !strcmp(argv[i], "loop"))
            sum(!strcmp(argv[i], "loop"));
        else if (!strcmp(argv[i], "late"))
            delay_last_task();
        else if (!strcmp(argv[i], "pmix_closed"))
            require(!has_pmix_session(), "libpmix is still initialized");
        else if (!strcmp(argv[i], "plugin_loaded"))
            require(has_pmix_plugin(), "the PMIx plugin was unloaded");
        else if (!strcmp(argv[i], "load_mpi"))
            require(load_mpi(), argv[i]);
        else if (!strcmp(argv[i], "exit"))
            skip_handlers = true;
        else
            require(call_mpi(argv[i]), argv[i]);
    }
    printf("rank %d of %d done\n", rank, ranks);
    if (skip_handlers) _exit(0);
    return 0;
}
