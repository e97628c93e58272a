/* SPDX-License-Identifier: Apache-2.0
 * Which bootstrap address, root and key-value store the environments of Slurm and mpirun select. */
#include "bootstrap/launchers/launch_slurm.h"
#include "launch_env.h"

#include <sys/socket.h>

#define BATCH "SLURM_JOB_ID=7,SLURM_NTASKS=2,SLURM_NNODES=2,SLURM_JOB_NODELIST=n[1-3],"
#define STEP BATCH "SLURM_PROCID=@,SLURM_STEP_ID=1,SLURM_STEP_NODELIST=n[2-3],"
#define OPEN_MPI "OMPI_COMM_WORLD_RANK=@,OMPI_COMM_WORLD_SIZE=2,OMPI_COMM_WORLD_LOCAL_SIZE=1,"

static hki_launch read_launch(const char *common, const char *own, const char *task)
{
    hki_launch launch;
    char error[512];
    set_environment(common, own, task);
    if (!hki_launch_read(&launch, error)) fail_msg("%s,%s: %s", common, own, error);
    return launch;
}

static void steps_get_different_ports(void **state)
{
    static bool taken[32768];
    for (int step = 0; step < 1000; step++) {
        char variable[32];
        snprintf(variable, sizeof variable, "SLURM_STEP_ID=%d", step);
        const hki_launch launch = read_launch(STEP, variable, "1");
        assert_string_equal(launch.address.host, "n2");
        assert_in_range(launch.address.port, 20000, 32767);
        assert_false(taken[launch.address.port]);
        taken[launch.address.port] = true;
    }
}

static void jobs_at_one_port_can_wait_for_each_other(void **state)
{
    const hki_launch a = read_launch(STEP, "", "0");
    const hki_launch b = read_launch(STEP, "SLURM_JOB_ID=12775", "0");
    assert_int_equal(a.address.port, b.address.port);
    assert_string_equal(a.address.local, b.address.local);
    assert_memory_not_equal(a.identity, b.identity, sizeof a.identity);
}

static void quotes_are_ignored(void **state)
{
    static const char *const cases[][2] = {
        {"HOCKET_RANK=1,HOCKET_RANKS=2,HOCKET_ADDR=a,HOCKET_PORT=9,HOCKET_JOB=j",
         "HOCKET_RANK='1',HOCKET_RANKS='2',HOCKET_ADDR=\"a\",HOCKET_PORT='9',HOCKET_JOB='j'"},
        {"RANK=1,WORLD_SIZE=2,MASTER_ADDR=a,MASTER_PORT=9",
         "RANK='1',WORLD_SIZE='2',MASTER_ADDR='a',MASTER_PORT=\"9\",HOCKET_ADDR='',HOCKET_JOB=''"},
    };
    for (size_t i = 0; i < HKI_COUNT(cases); i++) {
        const hki_launch plain = read_launch("", cases[i][0], "");
        const hki_launch quoted = read_launch("", cases[i][1], "");
        assert_true(quoted.rank == 1 && quoted.ranks == 2);
        assert_string_equal(quoted.address.shown, plain.address.shown);
        assert_memory_equal(quoted.identity, plain.identity, sizeof plain.identity);
    }
}

static void the_root_is_on_the_first_node(void **state)
{
    assert_false(read_launch(STEP, "SLURM_NODEID=1,SLURM_LOCALID=0", "0").root);
    assert_true(read_launch(STEP, "SLURM_NODEID=0,SLURM_LOCALID=0", "1").root);
    assert_false(read_launch(STEP, "SLURM_NODEID=0,SLURM_LOCALID=1", "1").root);
    assert_true(read_launch(STEP "HOCKET_ADDR=a,HOCKET_PORT=9", "SLURM_NODEID=1", "0").root);
}

/* mpirun starts ranks on its own node directly, and on the others in a step. */
static void mpirun_ignores_the_step_of_its_daemons(void **state)
{
    const hki_launch first = read_launch(BATCH OPEN_MPI, "", "0");
    const hki_launch last = read_launch(STEP OPEN_MPI, "SLURM_NODEID=0,SLURM_LOCALID=0", "1");
    assert_string_equal(first.address.shown, last.address.shown);
    assert_true(first.root && !last.root);
}

static void mpirun_uses_a_step_that_has_all_ranks(void **state)
{
    const char *all = STEP OPEN_MPI "SLURM_STEP_NODELIST=n[1-3]";
    const char *daemon = "PMIX_SERVER_URI2=5.10;tcp4", *mpirun = "PMIX_SERVER_URI2=5.0;tcp4";
    assert_int_equal(read_launch(all, daemon, "0").step, HKI_STEP_DAEMONS);
    assert_int_equal(read_launch(all, mpirun, "0").step, HKI_STEP_NONE);
    assert_int_equal(read_launch(STEP OPEN_MPI, daemon, "0").step, HKI_STEP_NONE);
}

static void node_lists_are_expanded(void **state)
{
    static const char *const cases[][2] = {
        {"a-1,n[09-11,7],b,c[9-10]", "a-1 n09 n10 n11 n7 b c9 c10 "},
        {"n[1-2", "n1 n2 "},
        {"", ""},
    };
    for (size_t i = 0; i < HKI_COUNT(cases); i++) {
        char name[16], names[64] = "";
        hki_writer w = {names, sizeof names, 0};
        setenv("SLURM_STEP_NODELIST", cases[i][0], 1);
        for (uint32_t node = 0; hki_slurm_step_node(node, name, sizeof name); node++)
            hki_append(&w, "%s ", name);
        assert_string_equal(names, cases[i][1]);
    }
}

static void a_batch_script_is_told_to_use_srun(void **state)
{
    static const char *const cases[] = {"", "SLURM_NTASKS=", "SLURM_NNODES=1",
                                        "SLURM_STEP_ID=4294967290", "MASTER_ADDR=a,MASTER_PORT=9"};
    for (size_t i = 0; i < HKI_COUNT(cases); i++) {
        hki_launch launch;
        char error[512];
        set_environment(BATCH "SLURM_PROCID=0", cases[i], "");
        assert_false(hki_launch_read(&launch, error));
        assert_non_null(strstr(error, "`srun PROGRAM`"));
    }
    assert_int_equal(read_launch(BATCH "SLURM_PROCID=0", "SLURM_NTASKS=1", "").ranks, 1);
    assert_true(read_launch(BATCH "SLURM_PROCID=0", "HOCKET_ADDR=a,HOCKET_PORT=9", "").root);
}

static void only_the_own_launchers_store_is_used(void **state)
{
    assert_int_equal(read_launch(OPEN_MPI, "PMIX_NAMESPACE=5", "0").store, HKI_STORE_PMIX);
    const char *secret = STEP "HOCKET_SECURITY=secret";
    assert_int_equal(read_launch(secret, "PMIX_NAMESPACE=slurm.pmix.7.1", "0").store,
                     HKI_STORE_PMIX);
    assert_int_equal(read_launch(secret, "PMIX_NAMESPACE=slurm.pmix.7.0", "0").store,
                     HKI_STORE_NONE);
    assert_int_equal(read_launch(STEP, "PMIX_NAMESPACE=slurm.pmix.7.1", "0").store, HKI_STORE_NONE);
    assert_int_equal(read_launch(STEP, "PMI_FD=9", "0").store, HKI_STORE_PMI);
    assert_int_equal(read_launch(STEP, "PMI_FD=9,SLURM_NNODES=1", "0").store, HKI_STORE_NONE);
}

static void an_id_from_a_step_of_one_task_can_leave_the_host(void **state)
{
    set_environment(STEP, "SLURM_NTASKS=1,SLURM_NNODES=1", "0");
    assert_false(hki_launch_on_one_host());
}

/* This process acts as the launcher, and as a rank whose parent differs from its child's. */
static void a_wrapper_does_not_change_the_socket_name(void **state)
{
    int pmi[2];
    char fd[16];
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM, 0, pmi), 0);
    snprintf(fd, sizeof fd, "%d", pmi[0]);
    const hki_launch own = read_launch("PMI_RANK=0,PMI_SIZE=2,MPI_LOCALNRANKS=2", "PMI_FD=@", fd);
    const pid_t child = fork();
    if (child == 0) {
        hki_launch other;
        MUST(hki_launch_read(&other, (char[512]){0}));
        _exit(strcmp(own.address.local, other.address.local) != 0);
    }
    assert_int_equal(exit_code(child), 0);
    close_pair(pmi);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(steps_get_different_ports),
        cmocka_unit_test(jobs_at_one_port_can_wait_for_each_other),
        cmocka_unit_test(quotes_are_ignored),
        cmocka_unit_test(the_root_is_on_the_first_node),
        cmocka_unit_test(mpirun_ignores_the_step_of_its_daemons),
        cmocka_unit_test(mpirun_uses_a_step_that_has_all_ranks),
        cmocka_unit_test(node_lists_are_expanded),
        cmocka_unit_test(a_batch_script_is_told_to_use_srun),
        cmocka_unit_test(only_the_own_launchers_store_is_used),
        cmocka_unit_test(an_id_from_a_step_of_one_task_can_leave_the_host),
        cmocka_unit_test(a_wrapper_does_not_change_the_socket_name),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
