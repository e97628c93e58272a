/* SPDX-License-Identifier: Apache-2.0
 *
 * How much ranks see of each other's memory: with many ranks on a host, mapping costs more than
 * anything else at the start. */
#include "processes.h"

/* In how many pieces segments are mapped whole here, with its own. */
static int whole_segments(void)
{
    char line[512];
    unsigned long begin, end;
    int n = 0;
    FILE *f = fopen("/proc/self/maps", "re");
    while (f && fgets(line, sizeof line, f))
        n += strstr(line, "memfd:hocket") && sscanf(line, "%lx-%lx", &begin, &end) == 2 &&
             end - begin > 1 << 20;
    if (f) fclose(f);
    return n;
}

static int talks_to_few(int rank, int ranks, int out)
{
    hk_comm *comm = join(out);
    float x = (float)rank;
    if (rank == 0 && hk_send(&x, 1, HK_F32, 1, comm, NULL, NULL)) return FAILED;
    if (rank == 1 && hk_recv(&x, 1, HK_F32, 0, comm, NULL, NULL)) return FAILED;
    if (hk_barrier(comm, NULL, NULL)) return FAILED;
    const int n = whole_segments();
    say(out, "%d pieces of %d segments are mapped", n, ranks);
    return hk_comm_destroy(comm) || n < 2 || n >= ranks ? FAILED : FINE;
}

/* A rank maps the memory of those with whom it exchanges messages, but of the others one page. */
static void few_are_mapped(void **state) { expect_job(16, talks_to_few, FINE, NULL); }

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(few_are_mapped)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
