/* SPDX-License-Identifier: Apache-2.0
 * hocket info: prints what this build can do and what this machine has, from the tables that the
 * library itself uses. */
#include "common/output.h"
#include "common/rdma.h"
#include "common/tool.h"

#include <errno.h>
#include <inttypes.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

static void algos(void)
{
    static const char *const labels[] = {"", " [reduces once]", " [reduces twice]"};
    hk_tool_algo a;
    const char *op = "";
    for (size_t i = 0; hk_tool_algo_at(i, &a); i++) {
        if (strcmp(op, a.op)) printf("%s%s\n", i ? "\n" : "", a.op);
        op = a.op;
        printf("  %-20s %s%s%s\n", a.name, a.summary, a.rank_order ? " [rank order]" : "",
               labels[a.roundings]);
    }
    puts("\n[rank order]  combines neighboring ranks from left to right: right for reductions that "
         "do not commute\n"
         "[reduces once]  each result is one reduction over all ranks: rounds once, and does "
         "integer "
         "averages\n"
         "[reduces twice] a reduction of reductions: rounds twice at most\n"
         "Force one with --algo, HOCKET_ALGO, hk_config.algorithm or hk_options.algorithm.");
}

static void types(void)
{
    hk_tool_type t;
    puts("type   bits  reductions");
    for (size_t i = 0; hk_tool_type_at(i, &t); i++) {
        printf("%-6s %4d ", t.name, t.bits);
        for (int op = 0; op < HK_REDOPS; op++)
            if (hk_tool_reduces((hk_dtype)i, HK_REDOP(op)))
                printf(" %s", hk_redop_name(HK_REDOP(op)));
        puts("");
    }
}

static void transports(void)
{
    hk_tool_transport t;
    for (size_t i = 0; hk_tool_transport_at(i, &t); i++)
        printf("  %-6s %s\n", t.name, t.summary);
}

static void rdma_port(const hk_tool_rdma_port *port, void *arg)
{
    char text[TOOL_RDMA_TEXT];
    tool_rdma_text(port, text);
    output_line(stdout, "  %s%s", text, port->selected ? ", selected" : "");
}

static void rdma(void)
{
    char error[HK_TOOL_TEXT];
    if (!hk_tool_rdma_ports(rdma_port, NULL, error)) output_line(stdout, "  %s", error);
}

static void wire(void)
{
    hk_tool_wire w;
    puts("format  bits/value  error of a sum");
    for (size_t i = 0; hk_tool_wire_at(i, &w); i++)
        printf("%-7s %10.2f  %14.4f  %s%s\n", w.name, w.bits, w.error, w.summary,
               w.feedback ? " [needs feedback]" : "");
    puts("\n[needs feedback]  what it loses has to be added to the next values: "
         "hk_options.residual, or "
         "the hooks of hocket.torch\n"
         "Choose one with --wire, HOCKET_WIRE, hk_config.wire or hk_options.wire. "
         "docs/guides/slow-networks.md helps to choose.\n"
         "HOCKET_WIRE and hk_config.wire also quantize averaged weights, which can stop learning.");
}

static void kernels(void)
{
    hk_tool_kernel k;
    for (size_t i = 0; hk_tool_kernel_at(i, &k); i++)
        printf("  %-8s %s\n", k.name,
               k.in_use   ? "in use"
               : k.usable ? "this CPU has it"
                          : "this CPU does not have it");
    puts("HOCKET_ISA chooses another.\n\ncopy profiles");
    hk_tool_copy_profile p;
    bool is_known = false;
    for (size_t i = 0; hk_tool_copy_profile_at(i, &p); i++) {
        printf("  %-8s %smeasured on %s\n", p.name, p.in_use ? "in use; " : "", p.measured_on);
        is_known |= p.in_use;
    }
    puts(is_known ? "HOCKET_COPY_PROFILE chooses another, and `hocket tune` times them."
                  : "HOCKET_COPY_PROFILE names none of these: correct or unset it.");
}

static void env(void)
{
    hk_tool_setting k;
    for (size_t i = 0; hk_tool_setting_at(i, &k); i++) {
        output_line(stdout, "%s%s%s", k.name, k.value ? "=" : "", k.value ? k.value : "");
        printf("  %s\n  values: %s\n", k.meaning, k.values);
        hk_tool_setting_details d;
        hk_tool_setting_details_at(i, &d);
        if (d.default_value) printf("  default: %s\n", d.default_value);
        if (!d.default_value) printf("  by default: unset\n");
        if (d.field) printf("  overridden by: hk_config.%s\n", d.field);
        printf("  ranks must agree: %s\n", d.must_agree ? "yes" : "no");
    }
}

static void tuned_choices(const char *path, const char *origin)
{
    hk_tool_tuned c;
    char why[HK_TOOL_TEXT];
    size_t n = 0;
    for (; hk_tool_tuned_at(path, n, &c, why); n++) {
        if (!n) output_line(stdout, "algorithms, %s", origin);
        if (!n)
            printf("  %-14s %5s  %-6s  %21s  algorithm\n", "operation", "ranks", "CPUs", "bytes");
        printf("  %-14s %5u  %-6s  %10" PRIu64 "-%-10" PRIu64 "  %s\n", c.op, c.ranks,
               c.oversubscribed ? "shared" : "own", c.from, c.to, c.algorithm);
    }
    if (*why)
        output_line(stdout, "algorithms: built in, as %s %s", path, why);
    else
        printf(n ? "  all others: built in\n" : "algorithms: built in\n");
}

/* `arg` points to the origin, which is printed once and then cleared. */
static void link_rate(const char *host, uint32_t mb_per_s, void *arg)
{
    char *origin = arg;
    if (*origin) output_line(stdout, "links between hosts, %s", origin);
    output_line(stdout, "  %-14s %u MB/s", host, mb_per_s);
    *origin = 0;
}

static void tune(void)
{
    char path[4096], date[32], origin[sizeof path + sizeof date + 8];
    struct stat s;
    if (!hk_tool_tuned_file(path)) {
        puts("algorithms: built in\nlinks between hosts: all count as equally fast");
        return;
    }
    s.st_mtime = 0;
    stat(path, &s);
    strftime(date, sizeof date, "%Y-%m-%d %H:%M", localtime(&s.st_mtime));
    snprintf(origin, sizeof origin, "from %s, %s", path, date);
    tuned_choices(path, origin);
    hk_tool_tuned_links(link_rate, origin);
    if (*origin) puts("links between hosts: measured when ranks meet");
}

static void errors(void)
{
    hk_tool_status s;
    for (size_t i = 0; hk_tool_status_at(i, &s); i++) {
        printf("%-16s %4d  %s\n", s.name, (int)s.status, s.meaning);
        if (*s.cause) printf("  cause:  %s\n", s.cause);
        if (*s.remedy) printf("  remedy: %s\n", s.remedy);
        if (!s.status) continue;
        printf("  after:  the communicator is %s\n",
               hk_breaks(s.status) ? "unusable: destroy it" : "still usable");
    }
}

/* Can a process read the memory of another that it has not started? A child tries its parent, and
 * exits with the error. */
static int read_of_other(void)
{
    static const char there = 1;
    int status;
    const pid_t child = fork();
    if (child == 0) {
        char here = 0;
        const struct iovec to = {&here, 1}, from = {(void *)(uintptr_t)&there, 1};
        _exit(process_vm_readv(getppid(), &to, 1, &from, 1, 0) == 1 ? 0 : errno);
    }
    if (child < 0 || waitpid(child, &status, 0) != child || !WIFEXITED(status)) return EAGAIN;
    return WEXITSTATUS(status);
}

/* Copying large messages once, and what an administrator could allow. */
static void single_copy(void)
{
    const int error = read_of_other();
    int scope = 0;
    if (error) hk_tool_file_scan("/proc/sys/kernel/yama/ptrace_scope", "%d", &scope);
    if (!error)
        puts("single copy possible");
    else if (scope)
        printf("single copy not allowed: kernel.yama.ptrace_scope is %d, and would have to be 0\n",
               scope);
    else
        printf("single copy not allowed (process_vm_readv: %s): see "
               "docs/reference/transports.md#single-copy\n",
               strerror(error));
}

static void machine(void)
{
    char host[256] = "?";
    cpu_set_t set;
    hk_tool_setting k;
    bool any = false;
    gethostname(host, sizeof host - 1);
    printf("hocket      %d.%d.%d\n", HK_VERSION_MAJOR, HK_VERSION_MINOR, HK_VERSION_PATCH);
    output_line(stdout, "host        %s", host);
    printf("CPUs        %d usable (affinity and quota)", hk_tool_cpus());
    if (!sched_getaffinity(0, sizeof set, &set)) printf(", %d allowed", CPU_COUNT(&set));
    printf(", %ld online\n", sysconf(_SC_NPROCESSORS_ONLN));
    printf("memory      %.1f GiB\n",
           (double)sysconf(_SC_PHYS_PAGES) * (double)sysconf(_SC_PAGESIZE) / (1 << 30));
    const char *crypto = hk_tool_libcrypto();
    printf("libcrypto   %s\n",
           crypto ? crypto : "not found: see docs/reference/launchers.md#secret");
    printf("NVTX ranges %s\n", HOCKET_NVTX ? "built in" : "not built in: see docs/install.md");
    printf("USDT probes %s\n", HOCKET_USDT ? "built in" : "not built in: see docs/install.md");
    single_copy();
    puts("\nkernels");
    kernels();
    puts("\ntransports");
    transports();
    puts("\nRDMA ports");
    rdma();
    puts("\nset in the environment");
    for (size_t i = 0; hk_tool_setting_at(i, &k); i++)
        if (k.value) {
            output_line(stdout, "  %s=%s", k.name, k.value);
            any = true;
        }
    if (!any) puts("  nothing; `hocket info env` lists all variables");
}

static const struct {
    const char *name;
    void (*print)(void);
} parts[] = {
    {"machine", machine}, {"algos", algos},     {"types", types}, {"transports", transports},
    {"wire", wire},       {"kernels", kernels}, {"tune", tune},   {"env", env},
    {"errors", errors},   {"rdma", rdma},
};
enum { PARTS = sizeof parts / sizeof *parts };
static size_t part;

static void take(struct argp_state *state, char *text)
{
    const char *names[PARTS];
    for (unsigned i = 0; i < PARTS; i++)
        names[i] = parts[i].name;
    if (state->arg_num) argp_error(state, "only one part is possible: remove '%s'", text);
    part = tool_word(state, "part", text, names, PARTS);
}

static const char doc[] =
    "Prints what this build can do, and what this machine has."
    "\vParts: machine (default), algos, types (and their reductions), "
    "transports, rdma (ports), wire (formats between hosts), kernels, tune (what was "
    "measured on this machine, and when), env (every environment variable), "
    "errors (every status: meaning, cause, remedy).\n\nExample:\n  hocket info algos";

static int run(int argc, char **argv)
{
    tool_syntax syntax = {.argument = take,
                          .args_doc = "[algos|types|transports|rdma|wire|kernels|tune|env|errors]",
                          .doc = doc};
    tool_parse_syntax(&syntax, argc, argv, 0);
    parts[part].print();
    return TOOL_OK;
}

const tool_command tool_command_info = {
    "info", "prints what this build can do and what this machine has", run};
