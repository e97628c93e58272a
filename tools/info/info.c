/* SPDX-License-Identifier: Apache-2.0
 * hocket info: prints what this build can do and what this machine has, from the tables that the
 * library itself uses. */
#include "base/status.h"
#include "comm/tuned.h"
#include "common/output.h"
#include "common/rdma.h"
#include "common/tool.h"
#include "plans/plans.h"
#include "kern/kern.h"
#include "os/text_file.h"
#include "secure/libcrypto.h"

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
    HKI_EACH_COLLECTIVE (op) {
        printf("%s%s\n", op ? "\n" : "", hki_op_name(op));
        HKI_EACH_ALGO (a, op)
            printf("  %-20s %s%s%s\n", a->name, a->summary,
                   a->traits & HKI_RANK_ORDER ? " [rank order]" : "",
                   a->traits & HKI_REDUCES_ONCE    ? " [reduces once]"
                   : a->traits & HKI_REDUCES_TWICE ? " [reduces twice]"
                                                   : "");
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
    puts("type   bits  reductions");
    for (hk_dtype t = 0; t < HK_DTYPES; t++) {
        printf("%-6s %4zu ", hk_dtype_name(t), 8 * hk_dtype_size(t));
        for (int op = 0; op < HK_REDOPS; op++)
            if (hki_can_reduce(t, HK_REDOP(op))) printf(" %s", hk_redop_name(HK_REDOP(op)));
        puts("");
    }
}

static void transports(void)
{
    for (const hki_transport *const *t = hki_transports; *t; t++)
        printf("  %-6s %s\n", (*t)->name, (*t)->summary);
}

static void rdma(void)
{
    tool_rdma_ports ports;
    char text[TOOL_RDMA_TEXT];
    tool_rdma_list(&ports);
    for (size_t i = 0; i < ports.n; i++) {
        tool_rdma_text(&ports.at[i], text);
        output_line(stdout, "  %s%s", text, &ports.at[i] == ports.selected ? ", selected" : "");
    }
    if (!ports.selected) output_line(stdout, "  %s", ports.error);
    hki_free(ports.at);
}

static void wire(void)
{
    puts("format  bits/value  error of a sum");
    for (const hki_codec *const *c = hki_codecs; *c; c++)
        printf("%-7s %10.2f  %14.4f  %s%s\n", (*c)->name, hki_codec_bits(*c), (*c)->error,
               (*c)->summary, (*c)->feedback ? " [needs feedback]" : "");
    puts("\n[needs feedback]  what it loses has to be added to the next values: "
         "hk_options.residual, or "
         "the hooks of hocket.torch\n"
         "Choose one with --wire, HOCKET_WIRE, hk_config.wire or hk_options.wire. "
         "docs/guides/slow-networks.md helps to choose.\n"
         "HOCKET_WIRE and hk_config.wire also quantize averaged weights, which can stop learning.");
}

static void kernels(void)
{
    hki_kern_init(hki_env("HOCKET_ISA"));
    for (const hki_isa *const *isa = hki_isas; *isa; isa++)
        printf("  %-8s %s\n", (*isa)->name,
               (*isa)->name == hki_kern_isa() ? "in use"
               : (*isa)->usable()             ? "this CPU has it"
                                              : "this CPU does not have it");
    puts("HOCKET_ISA chooses another.");
}

static void env(void)
{
    const hki_setting *s;
    for (size_t i = 0; (s = hki_setting_at(i)); i++) {
        const char *value = hki_env(s->name);
        output_line(stdout, "%s%s%s", s->name, value ? "=" : "", value ? value : "");
        printf("  %s\n  values: %s\n", s->help, hki_setting_values(s));
        if (s->default_value) printf("  default: %s\n", s->default_value);
        if (!s->default_value) printf("  by default: unset\n");
        if (s->field) printf("  overridden by: hk_config.%s\n", s->field);
        printf("  ranks must agree: %s\n", s->must_agree ? "yes" : "no");
    }
}

static void tuned_choices(const char *path, const char *origin)
{
    const hki_tuned_machine machine = hki_this_machine();
    hki_tuned t = {0};
    char *text;
    const char *why = hki_text_file_read(path, &text) == -ENOENT ? NULL : "cannot be read";
    if (text) why = hki_tuned_read(&t, text, &machine);
    hki_free(text);
    if (t.n) {
        output_line(stdout, "algorithms, %s", origin);
        printf("  %-14s %5s  %-6s  %21s  algorithm\n", "operation", "ranks", "CPUs", "bytes");
    }
    for (const hk_tool_tuned *c = t.choice; c < t.choice + t.n; c++)
        printf("  %-14s %5u  %-6s  %10" PRIu64 "-%-10" PRIu64 "  %s\n", c->op, c->ranks,
               c->oversubscribed ? "shared" : "own", c->from, c->to, c->algorithm);
    if (why)
        output_line(stdout, "algorithms: built in, as %s %s", path, why);
    else
        puts(t.n ? "  all others: built in" : "algorithms: built in");
}

static void tuned_links(const char *origin)
{
    size_t n = 0;
    char *text = hki_tuned_links_text();
    for (hki_tuned_reader r = {.next = text}; text && hki_tuned_next(&r);) {
        if (r.kind != HKI_TUNED_LINK) continue;
        if (!n++) output_line(stdout, "links between hosts, %s", origin);
        output_line(stdout, "  %-14s %u MB/s", r.link.host, r.link.mb_per_s);
    }
    hki_free(text);
    if (!n) puts("links between hosts: measured when ranks meet");
}

static void tune(void)
{
    char path[4096], date[32], origin[sizeof path + sizeof date + 8];
    struct stat s;
    if (!hki_tuned_path(path)) {
        puts("algorithms: built in\nlinks between hosts: all count as equally fast");
        return;
    }
    s.st_mtime = 0;
    stat(path, &s);
    strftime(date, sizeof date, "%Y-%m-%d %H:%M", localtime(&s.st_mtime));
    snprintf(origin, sizeof origin, "from %s, %s", path, date);
    tuned_choices(path, origin);
    tuned_links(origin);
}

static void errors(void)
{
    size_t n;
    const hki_status_info *table = hki_status_table(&n);
    for (const hki_status_info *s = table; s < table + n; s++) {
        printf("%-16s %4d  %s\n", s->name, (int)s->status, s->meaning);
        if (*s->cause) printf("  cause:  %s\n", s->cause);
        if (*s->remedy) printf("  remedy: %s\n", s->remedy);
        if (!s->status) continue;
        printf("  after:  the communicator is %s\n",
               hk_breaks(s->status) ? "unusable: destroy it" : "still usable");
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
    if (error) hki_file_scan("/proc/sys/kernel/yama/ptrace_scope", "%d", &scope);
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
    const hki_setting *s;
    bool any = false;
    gethostname(host, sizeof host - 1);
    printf("hocket      %d.%d.%d\n", HK_VERSION_MAJOR, HK_VERSION_MINOR, HK_VERSION_PATCH);
    output_line(stdout, "host        %s", host);
    printf("CPUs        %d usable (affinity and quota)", (int)hki_cpus());
    if (!sched_getaffinity(0, sizeof set, &set)) printf(", %d allowed", CPU_COUNT(&set));
    printf(", %ld online\n", sysconf(_SC_NPROCESSORS_ONLN));
    printf("memory      %.1f GiB\n",
           (double)sysconf(_SC_PHYS_PAGES) * (double)sysconf(_SC_PAGESIZE) / (1 << 30));
    if (hki_crypto_load())
        printf("libcrypto   %s\n", hki_crypto_version());
    else
        printf("libcrypto   not %s: see docs/reference/launchers.md#secret\n",
               hki_crypto_refuses() ? "usable, as in FIPS mode" : "found");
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
    for (size_t i = 0; (s = hki_setting_at(i)); i++)
        if (hki_env(s->name)) {
            output_line(stdout, "  %s=%s", s->name, hki_env(s->name));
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
