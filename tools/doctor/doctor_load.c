/* SPDX-License-Identifier: Apache-2.0
 * Finds other programs that take the ranks' CPUs. */
#include "doctor.h"

#include <ctype.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { SAMPLE_US = 150000, SAMPLES = 3 };

/* Adds `sign` times the CPUs' idle and total ticks. The columns are those of proc_stat(5). */
static void add_ticks(const cpu_set_t *cpus, double sign, double *idle, double *total)
{
    char line[256], *at;
    FILE *file = fopen("/proc/stat", "re");
    while (file && fgets(line, sizeof line, file) && !strncmp(line, "cpu", 3)) {
        const unsigned long cpu = strtoul(line + 3, &at, 10);
        for (int column = 0; isdigit(line[3]) && CPU_ISSET(cpu, cpus) && column < 8; column++) {
            const double ticks = sign * strtod(at, &at);
            *total += ticks;
            *idle += column == 3 || column == 4 ? ticks : 0;
        }
    }
    if (file) fclose(file);
}

/* The load is sampled while all ranks sleep. Priorities and cgroup weights may protect the ranks
 * from it, so they then compute. */
void doctor_measure_load(doctor_job *job, doctor_facts *facts)
{
    facts->busy_percent = UINT32_MAX;
    for (int i = 0; i < SAMPLES && facts->busy_percent >= DOCTOR_BUSY_PERCENT; i++) {
        double idle = 0, total = 0;
        add_ticks(&facts->cpus, -1, &idle, &total);
        if (total >= 0) break;
        usleep(SAMPLE_US);
        add_ticks(&facts->cpus, 1, &idle, &total);
        if (total > 0)
            facts->busy_percent = (uint32_t)fmin(facts->busy_percent, 100 * fdim(1, idle / total));
    }
    if (!doctor_barrier(job) || facts->busy_percent < DOCTOR_BUSY_PERCENT ||
        facts->busy_percent > 100)
        return;
    long run_ns, wait_ns[2];
    const uint64_t begin_ns = hki_now_ns();
    doctor_read_cpu_times(&run_ns, &wait_ns[0]);
    while (hki_now_ns() - begin_ns < SAMPLE_US * UINT64_C(1000)) {
    }
    doctor_read_cpu_times(&run_ns, &wait_ns[1]);
    facts->wait_percent = (uint32_t)(100 * (uint64_t)(wait_ns[1] - wait_ns[0]) /
                                     (hki_now_ns() - begin_ns));
}
