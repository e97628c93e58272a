/* SPDX-License-Identifier: Apache-2.0
 * Which launcher environments count as one job, and which rendezvous address they select. */
#include "bootstrap/launchers/launch.h"
#include "launch_env.h"

/* Compares the first and the last rank. Returns the conflict, or "". */
static const char *compare(uint32_t ranks, const char *common, const char *first, const char *last)
{
    static char conflict[HKI_CONFLICT_BYTES];
    uint8_t a[HKI_IDENTITY_BYTES], b[HKI_IDENTITY_BYTES];
    set_environment(common, first, "0");
    hki_identity_read(0, ranks, a);
    set_environment(common, last, "1");
    hki_identity_read(ranks - 1, ranks, b);
    const int differ = hki_identity_conflict(b, a, conflict);
    assert_int_equal(hki_identity_conflict(a, b, conflict), differ);
    return differ ? conflict : "";
}

#define SRUN "SLURM_JOB_ID=7,SLURM_STEP_ID=0,SLURM_NTASKS=2,SLURM_PROCID=@,"
#define MPIRUN "OMPI_COMM_WORLD_SIZE=2,OMPI_COMM_WORLD_RANK=@,"
#define COMMAND_A "HOCKET_COMMAND=1:a"
#define COMMAND_B "HOCKET_COMMAND=2:b"

static void different_jobs_are_named(void **state)
{
    static const char *const cases[][3] = {
        {SRUN, "SLURM_JOB_ID=7", "SLURM_JOB_ID=8"},
        {SRUN, "SLURM_STEP_ID=0", "SLURM_STEP_ID=1"},
        {SRUN, "HOCKET_JOB=a", "HOCKET_JOB=b"},
        {SRUN, "HOCKET_JOB=a", "SLURM_JOB_ID=7"},
        {SRUN MPIRUN, "PMIX_NAMESPACE=1", "PMIX_NAMESPACE=2"},
        {"", "PBS_JOBID=7[1].server", "PBS_JOBID=7[2].server"},
        {"", "LSB_JOBID=7", "PBS_JOBID=7"},
        {"SGE_TASK_ID=undefined", "JOB_ID=7", "JOB_ID=8"},
        {"SGE_JOB_SPOOL_DIR=spool", "JOB_ID=7", "JOB_ID=8"},
        {"LSB_JOBID=7,FLUX_JOB_SIZE=2,FLUX_TASK_RANK=@", "FLUX_JOB_ID=ƒ2", "FLUX_JOB_ID=ƒ3"},
        {"WORLD_SIZE=2", "TORCHELASTIC_RUN_ID=a", "TORCHELASTIC_RUN_ID=b"},
        {"WORLD_SIZE=2,TORCHELASTIC_RUN_ID=none", "SLURM_JOB_ID=7", "SLURM_JOB_ID=8"},
    };
    for (size_t i = 0; i < HKI_COUNT(cases); i++) {
        const char *conflict = compare(2, cases[i][0], cases[i][1], cases[i][2]);
        if (!strstr(conflict, cases[i][1]) || !strstr(conflict, cases[i][2]))
            fail_msg("case %zu: '%s'", i, conflict);
    }
    assert_non_null(strstr(compare(2, "LSB_JOBID=7", "LSB_JOBINDEX=1", "LSB_JOBINDEX=2"), "7[2]"));
    assert_non_null(strstr(compare(2, "JOB_ID=7", "SGE_TASK_ID=1", "SGE_TASK_ID=2"), "7[2]"));
    assert_non_null(strstr(compare(2, "", SRUN, ""), "no job id"));
    assert_non_null(strstr(compare(8, SRUN "LOCAL_WORLD_SIZE=4", "", "SLURM_STEP_ID=1"), "STEP"));
    assert_non_null(strstr(compare(2, "HOCKET_RANKS=2,SLURM_JOB_ID=7", COMMAND_A, COMMAND_B),
                           "(command=b; this is command=a)"));
    char a[400], b[400];
    snprintf(a, sizeof a, "HOCKET_JOB=%0300d", 1);
    snprintf(b, sizeof b, "HOCKET_JOB=%0300d", 2);
    assert_string_not_equal(compare(2, "", a, b), "");
}

static void one_job_is_accepted(void **state)
{
    static const char *const cases[][3] = {
        {"", "", ""},
        {SRUN, "", "SLURM_JOB_ID= 7\r"},
        {SRUN "HOCKET_JOB=a", "", "SLURM_JOB_ID=8"},
        {"SLURM_JOB_ID_HET_GROUP_0=7", "SLURM_JOB_ID=7", "SLURM_JOB_ID=8"},
        {"SGE_ROOT=sge", "JOB_ID=7", "JOB_ID=8"}, /* a login shell */
        /* one launcher per node */
        {"FLUX_JOB_SIZE=1,FLUX_TASK_RANK=0", "FLUX_JOB_ID=ƒ2", "FLUX_JOB_ID=ƒ3"},
        {SRUN "SLURM_STEP_NUM_TASKS=1,SLURM_PROCID=0", "", "SLURM_STEP_ID=1"},
        {"OMPI_COMM_WORLD_SIZE=1,OMPI_COMM_WORLD_RANK=0", "PMIX_NAMESPACE=1", "PMIX_NAMESPACE=2"},
        {"WORLD_SIZE=2,ROLE_WORLD_SIZE=1", "TORCHELASTIC_RUN_ID=a", "TORCHELASTIC_RUN_ID=b"},
        {"HOCKET_RANKS=1", "HOCKET_JOB=a,HOCKET_LAUNCH=a", "HOCKET_JOB=b,HOCKET_LAUNCH=b"},
        /* hocket run --nodes */
        {"HOCKET_RANKS=2", COMMAND_A, "HOCKET_COMMAND=1:b"},
        {"HOCKET_RANKS=2", COMMAND_A, "HOCKET_COMMAND=2:a"},
        {"HOCKET_RANKS=2", COMMAND_A, ""},
        {"HOCKET_RANKS=4", COMMAND_A, COMMAND_B},
        {"HOCKET_RANKS=2,HOCKET_JOB=a", COMMAND_A, COMMAND_B},
        {SRUN "HOCKET_RANKS=2", COMMAND_A, COMMAND_B},
        /* ssh from a batch script or an interactive shell */
        {"", SRUN "SLURM_STEP_ID=", ""},
        {"", SRUN "SLURM_STEP_ID=4294967290", ""},
        {"", SRUN "SLURM_PTY_PORT=1", ""},
        {MPIRUN "PMIX_NAMESPACE=1", "PBS_JOBID=7", ""},
        {"WORLD_SIZE=2,TORCHELASTIC_RUN_ID=a,TORCHELASTIC_RESTART_COUNT=@", "", ""},
    };
    for (size_t i = 0; i < HKI_COUNT(cases); i++)
        assert_string_equal(compare(2, cases[i][0], cases[i][1], cases[i][2]), "");
}

static void a_named_job_may_span_hosts(void **state)
{
    static const char *const cases[][2] = {
        {"RANK=1\r,WORLD_SIZE= 2 ,MASTER_ADDR=node1\r,MASTER_PORT=99\r", "node1 port 99"},
        {SRUN "SLURM_NNODES=2,SLURM_JOB_NODELIST=node[1-2]", "node1 port 20007"},
        {"RANK=1,WORLD_SIZE=2", "this host (job-a)"},
        {SRUN "SLURM_NNODES=2,SLURM_JOB_NODELIST=node1,RANK=1,WORLD_SIZE=2", "this host (job-a)"},
    };
    for (size_t i = 0; i < HKI_COUNT(cases); i++) {
        hki_launch launch;
        char error[512];
        set_environment("HOCKET_JOB=a\r", cases[i][0], "1");
        assert_true(hki_launch_read(&launch, error));
        assert_string_equal(launch.address.shown, cases[i][1]);
        assert_false(hki_launch_on_one_host()); /* so an hk_id is reachable over TCP */
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(different_jobs_are_named),
        cmocka_unit_test(one_job_is_accepted),
        cmocka_unit_test(a_named_job_may_span_hosts),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
