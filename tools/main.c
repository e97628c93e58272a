/* SPDX-License-Identifier: Apache-2.0
 * The `hocket` command: finds the sub-command, or lists them by question. */
#include "common/tool.h"

#include "common/output.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>

static void list(FILE *to)
{
    fputs(
        "hocket: collective communication on CPUs. What do you want to do?\n"
        "\n"
        "Start a job\n"
        "  hocket run -n 4 -- PROGRAM ARGS        starts 4 ranks on this machine; if one fails, "
        "all end\n"
        "Find out why a job hangs\n"
        "  hocket why                             names the cause and rank, also after a crash\n"
        "  Ctrl-\\ in the terminal of hocket run   prints what each rank is doing; the job "
        "continues\n"
        "  hocket info errors                     explains each error, with its cause and remedy\n"
        "  HOCKET_DEBUG=INFO                      prints how the ranks met and what they use\n"
        "Find out why a job is slow\n"
        "  hocket top                             shows calls, waits and rates of running jobs\n"
        "  hocket report                          traces a running job, and writes a page to send\n"
        "  hocket why                             names a slow or lossy link of a running job\n"
        "  hocket doctor [DIR]                    checks the hosts or a trace, with remedies\n"
        "  HOCKET_STATS=1                         prints a table for each rank: operations, waits, "
        "bytes\n"
        "  HOCKET_TRACE=DIR, hocket trace DIR     shows who waited for whom, with a picture for "
        "Perfetto\n"
        "Monitor jobs\n"
        "  hocket top --textfile FILE             keeps metrics current for Prometheus\n"
        "Measure an operation\n"
        "  hocket perf all_reduce -n 2            measures many sizes and checks every element\n"
        "Compare algorithms\n"
        "  hocket info algos                      lists them; the last column of perf names the "
        "one in use\n"
        "  hocket perf OP -n 4 --algo NAME        measures another one\n"
        "  hocket plan OP ALGO --ranks 4          prints each step; --check proves it, --cost "
        "counts\n"
        "  hocket plan OP --compare --ranks 8,64  compares rounds, bytes and estimated times\n"
        "  hocket explain OP 16M --hosts 3+2+1    predicts their times and names the limit\n"
        "  hocket show OP > page.html             plays them in a browser\n"
        "  hocket sim OP --ranks 65536            simulates them on large clusters\n"
        "Look at this machine\n"
        "  hocket info                            prints CPUs, kernels, transports and settings\n"
        "  hocket topo                            draws its caches, cores, networks and GPUs\n"
        "  hocket tune                            finds the fastest algorithms for it, and saves "
        "them\n"
        "\n"
        "All commands; `hocket COMMAND --help` explains one and gives an example\n",
        to);
    for (const tool_command *const *c = tool_commands; *c; c++)
        fprintf(to, "  %-8s %s\n", (*c)->name, (*c)->summary);
    fputs(
        "\n"
        "The manual is the folder docs, in the source tree or in site-packages/hocket.\n"
        "\n"
        "Exit codes of all commands:\n"
        "  0 success · 1 wrong data, or doctor found a problem · 2 wrong command line\n"
        "  3 a communicator failed or was not created\n"
        "  124 time limit of hocket run · 126, 127 program cannot be run, not found · 128+n ended "
        "by signal n\n"
        "  hocket run otherwise returns the exit code of the first rank that failed\n",
        to);
}

/* Single-letter edits between two words, `limit` if that many or more. */
static size_t distance(const char *a, const char *b, size_t limit)
{
    size_t row[64];
    const size_t m = strlen(b);
    if (m >= 63) return limit;
    for (size_t j = 0; j <= m; j++)
        row[j] = j;
    for (size_t i = 1; *a; a++, i++) {
        size_t corner = row[0];
        row[0] = i;
        for (size_t j = 1; j <= m; j++) {
            const size_t same = corner + (*a != b[j - 1]), above = row[j] + 1,
                         left = row[j - 1] + 1;
            corner = row[j];
            row[j] = same < above ? same : above;
            if (left < row[j]) row[j] = left;
        }
    }
    return row[m] < limit ? row[m] : limit;
}

static int unknown(const char *word)
{
    const char *near = NULL;
    size_t least = strlen(word) / 2 + 1 < 4 ? strlen(word) / 2 + 1 : 4;
    for (const tool_command *const *c = tool_commands; *c; c++) {
        const size_t d = distance(word, (*c)->name, least);
        if (d < least) {
            least = d;
            near = (*c)->name;
        }
    }
    fprintf(stderr, "hocket: no command '%s'", word);
    if (near) fprintf(stderr, "; did you mean 'hocket %s'?", near);
    fputs(near ? "\n" : "; `hocket` lists all commands\n", stderr);
    return TOOL_USAGE;
}

int main(int argc, char **argv)
{
    /* The launcher's shared memory must not take the place of a closed standard descriptor. */
    for (int fd = 0; fd <= 2; fd++)
        if (fcntl(fd, F_GETFD) < 0 && open("/dev/null", O_RDONLY) < 0) break;
    output_escape_stderr();
    if (argc < 2 || !strcmp(argv[1], "--help") || !strcmp(argv[1], "-h") ||
        !strcmp(argv[1], "help")) {
        list(stdout);
        return TOOL_OK;
    }
    if (!strcmp(argv[1], "--version")) {
        printf("hocket %d.%d.%d\n", HK_VERSION_MAJOR, HK_VERSION_MINOR, HK_VERSION_PATCH);
        return TOOL_OK;
    }
    for (const tool_command *const *c = tool_commands; *c; c++) {
        if (!hki_name_is(argv[1], (*c)->name)) continue;
        char name[64];
        snprintf(name, sizeof name, "hocket %s", (*c)->name);
        argv[1] = name;
        return (*c)->run(argc - 1, argv + 1);
    }
    return unknown(argv[1]);
}
