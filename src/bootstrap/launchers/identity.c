/* SPDX-License-Identifier: Apache-2.0
 *
 * Reads and compares job identities; docs/reference/launchers.md#job-identity gives the rules.
 * Launchers nest, and the ranks of one job need not all see the same ones. So an identity has a
 * field for each kind of launcher, and two ranks compare the fields that both have.
 *
 * Rank and root first exchange job identities, and disconnect on a conflict. On its first
 * connection, the rank sends its hello without awaiting the root's identity. The frame is a join
 * with round 2^32 - 1 and zero job, rank and ranks. Its fields are `HOCKET_JOB`, allocation, job
 * step, MPI job, torchrun id, and the command of `hocket run` with and without its per-node
 * parts. Each is a hash (8; 0 if absent) and a label (48). Unique addresses skip this: ids, and
 * Unix sockets named after `HOCKET_JOB`. Under PMI-1 and PMIx, rank 0 publishes an id in
 * hexadecimal as the key `hocket-id`. */
#include "bootstrap/launchers/identity.h"

#include "base/wire.h"
#include "bootstrap/launchers/launcher_env.h"
#include "os/os.h"

#include <stdio.h>

/* A field from JOB_STEP to TORCHRUN is set only if that launcher started all ranks of the job. */
enum { JOB_NAME, ALLOCATION, JOB_STEP, MPI_JOB, TORCHRUN, COMMAND, PORTABLE_COMMAND, FIELDS };
enum { HASH_BYTES = 8, LABEL_BYTES = 48, FIELD_BYTES = HASH_BYTES + LABEL_BYTES };
_Static_assert(HKI_IDENTITY_BYTES == FIELDS * FIELD_BYTES, "see docs/internals/protocol.md");

/* Sets a field to "name=value". Returns false and does nothing if `value` is NULL. */
static bool set_field(uint8_t *identity, size_t field, const char *name, const char *value)
{
    char text[2 * HKI_LAUNCHER_VALUE_BYTES];
    if (!value) return false;
    snprintf(text, sizeof text, "%s=%s", name, value);
    const uint64_t hash = hki_hash_bytes(0, text, strlen(text)) | 1;
    if (strlen(text) >= LABEL_BYTES) /* keeps the labels of long values different */
        snprintf(text + hki_utf8_prefix(text, LABEL_BYTES - 8), 8, "...%04x", (uint16_t)hash);
    hki_put64(identity + field * FIELD_BYTES, hash);
    hki_put_text(identity + field * FIELD_BYTES + HASH_BYTES, text, LABEL_BYTES);
    return true;
}

static bool set_variable(uint8_t *identity, size_t field, const char *name)
{
    return set_field(identity, field, name, HKI_LAUNCHER_ENV(name));
}

/* Returns whether the tasks of a launcher are the job's ranks, or its per-node launchers. */
static bool spans_job(const char *task_name, const char *tasks_name, uint32_t rank, uint32_t ranks)
{
    const uint64_t task = hki_launcher_env_number(task_name, UINT32_MAX);
    const uint64_t tasks = hki_launcher_env_number(tasks_name, 0);
    const uint64_t per_task = tasks == ranks ? 1 : hki_launcher_env_number("LOCAL_WORLD_SIZE", 0);
    return per_task && tasks * per_task == ranks && task == rank / per_task;
}

/* Sets the allocation for a scheduler whose array elements share their job id. */
static bool set_array_element(uint8_t *identity, const char *job_name, const char *index_name)
{
    const char *job = HKI_LAUNCHER_ENV(job_name);
    const uint32_t index = hki_launcher_env_number(index_name, 0);
    char element[64];
    if (!job) return false;
    snprintf(element, sizeof element, "%.40s[%u]", job, index);
    return set_field(identity, ALLOCATION, job_name, index ? element : job);
}

static void read_allocation(uint8_t *identity)
{
    if (set_field(identity, ALLOCATION, "SLURM_JOB_ID",
                  HKI_LAUNCHER_ENV("SLURM_JOB_ID_HET_GROUP_0")) ||
        set_variable(identity, ALLOCATION, "SLURM_JOB_ID") ||
        set_field(identity, ALLOCATION, "SLURM_JOB_ID", HKI_LAUNCHER_ENV("SLURM_JOBID")) ||
        set_variable(identity, ALLOCATION, "PBS_JOBID") ||
        set_array_element(identity, "LSB_JOBID", "LSB_JOBINDEX"))
        return;
    /* Other programs set JOB_ID too. Outside an array, SGE_TASK_ID is "undefined". */
    if (HKI_LAUNCHER_ENV("SGE_TASK_ID") || HKI_LAUNCHER_ENV("SGE_JOB_SPOOL_DIR"))
        set_array_element(identity, "JOB_ID", "SGE_TASK_ID");
}

static void read_slurm_step(uint8_t *identity, uint32_t rank, uint32_t ranks)
{
    const char *tasks = "SLURM_STEP_NUM_TASKS";
    if (!HKI_LAUNCHER_ENV(tasks)) tasks = "SLURM_NTASKS";
    const bool shell = HKI_LAUNCHER_ENV("SLURM_PTY_PORT") || !hki_launcher_env_in_slurm_step();
    if (!shell && spans_job("SLURM_PROCID", tasks, rank, ranks))
        set_variable(identity, JOB_STEP, "SLURM_STEP_ID");
}

/* MPICH's Hydra exports no job id, and a PMI request would disturb the program's own MPI library.
 * But the proxy at the other end of PMI_FD has the address of mpiexec on its command line. */
static void read_hydra(uint8_t *identity)
{
    static const char option[] = "--control-port";
    char path[64], arguments[1024] = "";
    hki_file_facts facts;
    const int pid = hki_sock_pid((int)hki_launcher_env_number("PMI_FD", INT32_MAX));
    snprintf(path, sizeof path, "/proc/%d/cmdline", pid);
    const ssize_t bytes = pid ? hki_file_read(path, arguments, sizeof arguments - 1, &facts) : 0;
    const char *found = bytes > 0 ? memmem(arguments, (size_t)bytes, option, sizeof option) : NULL;
    if (found) set_field(identity, MPI_JOB, "mpiexec", found + sizeof option);
}

static void read_mpi_job(uint8_t *identity, uint32_t rank, uint32_t ranks)
{
    if (spans_job("OMPI_COMM_WORLD_RANK", "OMPI_COMM_WORLD_SIZE", rank, ranks) ||
        spans_job("PMIX_RANK", "PMIX_SIZE", rank, ranks)) {
        if (!set_variable(identity, MPI_JOB, "PMIX_NAMESPACE"))
            set_variable(identity, MPI_JOB, "OMPI_MCA_ess_base_jobid");
    } else if (spans_job("PMI_RANK", "PMI_SIZE", rank, ranks)) {
        set_variable(identity, MPI_JOB, "PMI_JOBID");
        read_hydra(identity); /* takes precedence: under Hydra, PMI_JOBID is an outer launcher's */
    }
}

/* `hocket run --nodes` has no job id. It sets "HASH:NAME #HASH": see launch_fingerprint.c. */
static void read_command(uint8_t *identity)
{
    char portable[HKI_LAUNCHER_VALUE_BYTES];
    char *colon = hki_launcher_env("HOCKET_COMMAND", portable) ? strchr(portable, ':') : NULL;
    if (!colon) return;
    *colon = 0;
    set_field(identity, COMMAND, "command", colon + 1);
    set_field(identity, PORTABLE_COMMAND, "command", portable);
}

void hki_identity_read(uint32_t rank, uint32_t ranks, uint8_t identity[HKI_IDENTITY_BYTES])
{
    memset(identity, 0, HKI_IDENTITY_BYTES);
    const bool is_whole_run = hki_launcher_env_number("HOCKET_RANKS", 0) == ranks;
    if (!hki_launcher_env_job_is_generated() || is_whole_run)
        set_variable(identity, JOB_NAME, "HOCKET_JOB");
    if (is_whole_run) read_command(identity);
    read_allocation(identity);
    read_slurm_step(identity, rank, ranks);
    /* Each `flux run` has its own id, like a Slurm step. Batch scripts have none. */
    if (spans_job("FLUX_TASK_RANK", "FLUX_JOB_SIZE", rank, ranks))
        set_variable(identity, JOB_STEP, "FLUX_JOB_ID");
    read_mpi_job(identity, rank, ranks);
    /* An inner launcher overwrites WORLD_SIZE, but not ROLE_WORLD_SIZE. The restart count is left
     * out because each agent counts for itself. */
    const uint32_t world_size = hki_launcher_env_number("WORLD_SIZE", 0);
    if (hki_launcher_env_number("ROLE_WORLD_SIZE", world_size) == ranks)
        set_variable(identity, TORCHRUN, "TORCHELASTIC_RUN_ID");
}

static uint64_t hash_of(const uint8_t *identity, size_t field)
{
    return hki_get64(identity + field * FIELD_BYTES);
}

static bool differ(const uint8_t *a, const uint8_t *b, size_t field)
{
    return hash_of(a, field) && hash_of(b, field) && hash_of(a, field) != hash_of(b, field);
}

/* Returns the field that shows two identities to be of different jobs, or FIELDS. */
static size_t conflicting_field(const uint8_t *a, const uint8_t *b)
{
    if (hash_of(a, JOB_NAME) != hash_of(b, JOB_NAME)) return JOB_NAME;
    if (hash_of(a, JOB_NAME)) return FIELDS;
    bool related = false, spanning = false, one_launcher = false;
    for (size_t field = ALLOCATION; field < COMMAND; field++) {
        const uint64_t x = hash_of(a, field), y = hash_of(b, field);
        if (differ(a, b, field)) return field;
        related |= x && y;
        spanning |= field >= JOB_STEP && (x || y);
        one_launcher |= field >= JOB_STEP && x && y;
    }
    if (!one_launcher && differ(a, b, COMMAND) && differ(a, b, PORTABLE_COMMAND)) return COMMAND;
    /* If one launcher started all ranks, any two of them have a field in common. */
    return spanning && !related ? ALLOCATION : FIELDS;
}

/* Writes the label of `field`, or of the next field that is set. */
static void describe(const uint8_t *identity, size_t field, char label[LABEL_BYTES])
{
    while (field < FIELDS && !hash_of(identity, field))
        field++;
    if (field < FIELDS)
        hki_get_text(identity + field * FIELD_BYTES + HASH_BYTES, label, LABEL_BYTES);
    else
        snprintf(label, LABEL_BYTES, "no job id");
}

bool hki_identity_conflict(const uint8_t own[HKI_IDENTITY_BYTES],
                           const uint8_t peer[HKI_IDENTITY_BYTES],
                           char conflict[HKI_CONFLICT_BYTES])
{
    char here[LABEL_BYTES], there[LABEL_BYTES];
    const size_t field = conflicting_field(own, peer);
    if (field == FIELDS) return false;
    describe(own, field, here);
    describe(peer, field, there);
    hki_append(&(hki_writer){conflict, HKI_CONFLICT_BYTES, 0},
               "another job (%s; this is %s): %s, or share a HOCKET_JOB to be one job", there, here,
               field == COMMAND ? "script or arguments differ. Use another port"
                                : "use another port");
    return true;
}
