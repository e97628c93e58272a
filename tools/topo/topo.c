/* SPDX-License-Identifier: Apache-2.0
 *
 * hocket topo: draws this machine, and the hosts of a job. It reads what hwloc writes as XML.
 * Without hwloc it writes a shorter text of the same form from /sys. */
#include "common/tool.h"

#include "common/output.h"

#include <dlfcn.h>
#include <errno.h>
#include <glob.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { MOST = 8192 /* CPUs or ranks */, TEXT = 128, DEPTH = 64, LINE = DEPTH * (TEXT + 2) };

typedef enum { ROOT, GROUP, NETWORK, GPU, HOST, CPU, RANK } topo_kind; /* GROUP: of CPUs */

typedef struct topo_node {
    topo_kind kind;
    int number;       /* of a CPU or a rank; of others what tells them apart */
    char label[TEXT]; /* escaped for a terminal */
    struct topo_node *child, *next;
} topo_node;

__attribute__((format(printf, 2, 3))) static void append(topo_node *o, const char *format, ...)
{
    const size_t used = strlen(o->label);
    char raw[TEXT];
    va_list args;
    va_start(args, format);
    vsnprintf(raw, sizeof raw, format, args);
    va_end(args);
    hk_tool_escape(o->label + used, TEXT - used, raw, strlen(raw), HK_TOOL_TERMINAL);
}

/* Returns the child that is equal, or a new one. */
static topo_node *add(topo_node *parent, topo_node child)
{
    topo_node **o = &parent->child;
    while (*o && ((*o)->number != child.number || strcmp((*o)->label, child.label)))
        o = &(*o)->next;
    if (!*o) *o = memcpy(tool_alloc(sizeof child), &child, sizeof child);
    return *o;
}

/* What CPUs can share, from the outermost to the innermost, and the files of a CPU that say it. The
 * first or second number in `about` is a size in KiB, or 0. */
static const struct {
    const char *type, *label; /* a number follows a space */
    const char *shared_by, *about;
    int size;
} groups[] = {
    {"Machine", "machine", NULL, NULL, 0},
    {"Package", "package ", "topology/package_cpus_list", "topology/physical_package_id", 1},
    {"Group", "group", NULL, NULL, 0},
    {"NUMANode", "NUMA node ", "node*/cpulist", "node*/meminfo", 1},
    {"L3Cache", "L3", "cache/index3/shared_cpu_list", "cache/index3/size", 0},
    {"L2Cache", "L2", "cache/index2/shared_cpu_list", "cache/index2/size", 0},
    {"L1Cache", "L1", "cache/index0/shared_cpu_list", "cache/index0/size", 0},
    {"Core", "core", "topology/core_cpus_list", "topology/core_id", 1},
    {"PU", "CPU ", NULL, NULL, 0},
};
enum { GROUPS = sizeof groups / sizeof *groups };

/* Replaces XML's references to ASCII characters in place. */
static void unescape(char *text)
{
    static const char *const entities[] = {"&lt;", "&gt;", "&amp;", "&quot;", "&apos;"};
    for (char *at = text; (at = strchr(at, '&')); at++) {
        const char *end = strchr(at, ';');
        long code = at[1] == '#' ? strtol(at + 2, NULL, 10) : 0;
        for (size_t i = 0; i < sizeof entities / sizeof *entities; i++)
            if (!strncmp(at, entities[i], strlen(entities[i]))) code = "<>&\"'"[i];
        if (!end || code < 1 || code > 127) continue;
        *at = (char)code;
        memmove(at + 1, end + 1, strlen(end));
    }
}

/* "" if the tag does not have it. */
static const char *attribute(const char *tag, const char *name, char out[TEXT])
{
    char key[32];
    const int n = snprintf(key, sizeof key, " %s=\"", name);
    const char *at = memmem(tag, strcspn(tag, ">"), key, (size_t)n);
    snprintf(out, TEXT, "%.*s", at ? (int)strcspn(at + n, "\"") : 0, at ? at + n : "");
    unescape(out);
    return out;
}

static long number(const char *tag, const char *name)
{
    char text[TEXT];
    return strtol(attribute(tag, name, text), NULL, 10);
}

/* Returns the parent if this object is not drawn. */
static topo_node *add_object(topo_node *parent, const char *tag)
{
    const int index = (int)number(tag, "os_index");
    const long size = number(tag, "local_memory") | number(tag, "cache_size"); /* one of them */
    const int unit = size >= 1 << 30 ? 2 : size >= 1 << 20;
    topo_node o = {.number = (int)number(tag, "gp_index")};
    char text[TEXT];
    attribute(tag, "type", text);
    for (size_t i = 0; i < GROUPS; i++) {
        if (strcmp(text, groups[i].type)) continue;
        o.kind = i == GROUPS - 1 ? CPU : GROUP;
        if (o.kind == CPU) o.number = index;
        append(&o, "%s", groups[i].label);
        if (strchr(o.label, ' ')) append(&o, size > 0 ? "%d," : "%d", index);
        if (size > 0) append(&o, " %.5g %ciB", (double)size / (1024 << 10 * unit), "KMG"[unit]);
        return add(parent, o);
    }
    const bool named = *attribute(tag, "osdev_type", text) == '2' || *text == '3'; /* a network */
    const bool gpu = !strncmp(attribute(tag, "pci_type", text), "03", 2);
    if (gpu || !strncmp(text, "02", 2) || (named && parent->kind != NETWORK)) {
        const double rate = strtod(attribute(tag, "pci_link_speed", text), NULL);
        o.kind = gpu ? GPU : NETWORK;
        if (rate > 0) append(&o, "PCI %.3g GB/s, ", rate);
        append(&o, gpu ? "GPU" : "network");
        parent = add(parent, o);
    }
    if (named) append(parent, " %s", attribute(tag, "name", text));
    return parent;
}

static void read_machine(topo_node *root, const char *text)
{
    topo_node *inside[DEPTH] = {root};
    char name[TEXT], value[TEXT];
    int depth = 0;
    for (const char *tag = text; (tag = strchr(tag, '<')); tag++) {
        topo_node *o = inside[depth];
        if (!strncmp(tag, "</object", 8) && depth) depth--;
        if (!strncmp(tag, "<info ", 6)) {
            attribute(tag, "value", value);
            if (!strcmp(attribute(tag, "name", name), "HostName") ||
                (o->kind == GPU && !strcmp(name, "PCIDevice")))
                append(o, " %s", value);
            if (o->kind == NETWORK && !strcmp(name, "Speed") && *value != '-')
                append(o, " %g Gbit/s", strtod(value, NULL) / 1000);
        }
        if (strncmp(tag, "<object ", 8) || depth + 1 == DEPTH) continue;
        inside[depth + 1] = add_object(o, tag);
        if (tag[strcspn(tag, ">") - 1] != '/') depth++;
    }
}

/* ---- The text of this machine */

/* Reads the first two numbers of a file, whose name may be a pattern. */
static bool read_numbers(long value[2], const char *folder, const char *name, const char *file)
{
    char text[TEXT], *at = text;
    glob_t found;
    snprintf(text, sizeof text, "/sys/%s/%s/%s", folder, name, file);
    FILE *f = glob(text, 0, NULL, &found) ? NULL : fopen(found.gl_pathv[0], "re");
    globfree(&found);
    const bool read = f && fgets(text, sizeof text, f);
    for (int i = 0; read && i < 2; i++) {
        at += strcspn(at, "-0123456789");
        value[i] = strtol(at, &at, 10);
    }
    if (f) fclose(f);
    return read;
}

/* In Mbit/s; -1: not known. */
static long speed_of(const char *network)
{
    long value[2];
    return read_numbers(value, "class/net", network, "speed") ? value[0] : -1;
}

/* In the form of hwloc, but the way to each CPU is written in full: `add` joins them. */
static char *ask_sys(void)
{
    static const char cpus[] = "devices/system/cpu";
    char name[TEXT] = "", *text = NULL;
    size_t len;
    long shared_by[2], about[2];
    glob_t found;
    FILE *out = open_memstream(&text, &len);
    if (!out) exit(TOOL_COMMUNICATOR);
    fputs("hocket topo: no hwloc 2 here (libhwloc.so.15), so GPUs are not shown\n", stderr);
    gethostname(name, sizeof name - 1);
    fputs("<object type=\"Machine\">\n<info name=\"HostName\" value=\"", out);
    output_text(out, name, HK_TOOL_XML);
    fputs("\"/>\n", out);
    for (long cpu = 0; cpu < sysconf(_SC_NPROCESSORS_CONF); cpu++) {
        int depth = 0;
        snprintf(name, sizeof name, "cpu%ld", cpu);
        for (size_t i = 0; i < GROUPS; i++)
            if (groups[i].about && read_numbers(shared_by, cpus, name, groups[i].shared_by) &&
                read_numbers(about, cpus, name, groups[i].about)) {
                fprintf(out, "<object type=\"%s\" gp_index=\"%ld\" os_index=\"%ld\" ",
                        groups[i].type, shared_by[0], about[0]);
                fprintf(out, "cache_size=\"%ld\">\n", about[groups[i].size] << 10);
                depth++;
            }
        if (depth) fprintf(out, "<object type=\"PU\" os_index=\"%ld\"/>\n", cpu);
        while (depth--)
            fputs("</object>\n", out);
    }
    glob("/sys/class/net/*/device", 0, NULL, &found);
    for (size_t i = 0; i < found.gl_pathc; i++) {
        sscanf(found.gl_pathv[i], "/sys/class/net/%100[^/]", name);
        fputs("<object type=\"OSDev\" name=\"", out);
        output_text(out, name, HK_TOOL_XML);
        fputs("\" osdev_type=\"2\" ", out);
        fprintf(out, "gp_index=\"%zu\"><info name=\"Speed\" ", i);
        fprintf(out, "value=\"%ld\"/></object>\n", speed_of(name));
    }
    globfree(&found);
    fputs("</object>\n", out);
    fclose(out);
    return text;
}

/* NULL: this host has no hwloc 2. The text is static, as is all that hwloc knows. hwloc 1
 * (libhwloc.so.5) would not do: its functions have other arguments, and its XML is another one. */
static char *ask_hwloc(void)
{
    static void *topology, *xml;
    char **o, speed[24]; /* an object begins with type, subtype, number, name */
    void *hwloc = dlopen("libhwloc.so.15", RTLD_NOW | RTLD_LOCAL);
    if (!hwloc) return NULL;
    int (*init)(void **) = dlsym(hwloc, "hwloc_topology_init"), bytes;
    int (*filter)(void *, int) = dlsym(hwloc, "hwloc_topology_set_io_types_filter");
    int (*load)(void *) = dlsym(hwloc, "hwloc_topology_load");
    char **(*object)(void *, int, unsigned) = dlsym(hwloc, "hwloc_get_obj_by_depth");
    int (*add_info)(char **, const char *, const char *) = dlsym(hwloc, "hwloc_obj_add_info");
    int (*write)(void *, void *, int *, long) = dlsym(hwloc, "hwloc_topology_export_xmlbuffer");
    /* 3: HWLOC_TYPE_FILTER_KEEP_IMPORTANT; -6: HWLOC_TYPE_DEPTH_OS_DEVICE */
    if (init(&topology) || filter(topology, 3) || load(topology)) return NULL;
    for (unsigned i = 0; (o = object(topology, -6, i)); i++) {
        snprintf(speed, sizeof speed, "%ld", speed_of(o[3]));
        if (*speed != '-') add_info(o, "Speed", speed);
    }
    return write(topology, &xml, &bytes, 0) ? NULL : xml;
}

/* ---- Drawings */

/* The numbers of the CPUs or ranks in it. */
static void mark(const topo_node *o, bool has[MOST])
{
    if (o->kind >= CPU && o->number >= 0 && o->number < MOST) has[o->number] = true;
    for (const topo_node *c = o->child; c; c = c->next)
        mark(c, has);
}

/* "CPUs 0-3,8" */
static void print_numbers(const char *what, const bool has[MOST])
{
    for (int i = 0, first; i < MOST; i++) {
        if (!has[i]) continue;
        for (first = i; i + 1 < MOST && has[i + 1];)
            i++;
        printf(first < i ? "%s%d-%d" : "%s%d", what, first, i);
        what = ",";
    }
}

/* The labels of an object and of what it alone contains. Returns the innermost of these. */
static const topo_node *get_line(const topo_node *o, char line[LINE])
{
    size_t used = (size_t)sprintf(line, "%s", o->label);
    for (; o->child && !o->child->next && o->child->kind < CPU; o = o->child)
        used += (size_t)sprintf(line + used, ", %s", o->child->label);
    return o;
}

/* Cores that are alike are on one line, and so are devices. */
static void print_inside(const topo_node *o, int indent)
{
    char line[LINE], other[LINE];
    for (const topo_node *c = o->child, *next; c; c = next) {
        bool has[MOST] = {false};
        int n = 1;
        const topo_node *last = get_line(c, line);
        const bool whole = !last->child || last->child->kind >= CPU;
        mark(c, has);
        for (next = c->next; whole && next; next = next->next, n++) {
            get_line(next, other);
            if (strcmp(line, other)) break;
            mark(next, has);
        }
        printf("%*s", indent, "");
        if (n > 1) printf("%d x ", n);
        fputs(line, stdout);
        print_numbers(c->kind == HOST ? ": ranks " : ": CPUs ", has);
        puts("");
        if (!whole) print_inside(last, indent + 2);
    }
}

static int rows_of(const topo_node *o)
{
    int rows = !o->child;
    for (const topo_node *c = o->child; c; c = c->next)
        rows += rows_of(c);
    return rows;
}

/* A column for each level, and a row for each CPU and each device. */
static void draw(const topo_node *o, int column, int row)
{
    printf("<svg x=\"%d\" y=\"%d\" width=\"%d\" height=\"%d\">", column * 160, row * 22,
           o->child || o->kind >= CPU ? 158 : 478, rows_of(o) * 22 - 2);
    printf("<rect width=\"100%%\" height=\"100%%\" fill=\"hsl(%d,60%%,80%%)\"/>", 50 * o->kind);
    fputs("<text x=\"6\" y=\"15\">", stdout);
    output_text(stdout, o->label, HK_TOOL_XML);
    puts("</text></svg>");
    for (const topo_node *c = o->child; c; row += rows_of(c), c = c->next)
        draw(c, column + 1, row);
}

static void print_picture(const topo_node *root)
{
    printf("<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 1440 %d\" ",
           22 * rows_of(root));
    puts("font-family=\"sans-serif\" font-size=\"13\">");
    draw(root, -1, 0);
    puts("</svg>");
}

/* ---- Hosts of a job */

static topo_node *add_host(topo_node *root, const char *name)
{
    topo_node host = {.kind = HOST};
    append(&host, "host %s", name);
    return add(root, host);
}

/* All ranks say where they are. Returns the own rank. */
static int add_ranks(topo_node *root)
{
    hk_comm *comm;
    char mine[TEXT] = "";
    if (hk_comm_create_env(&comm, NULL))
        argp_failure(NULL, TOOL_COMMUNICATOR, 0, "%s", hk_last_error(NULL));
    const int rank = hk_comm_rank(comm), ranks = hk_comm_ranks(comm);
    char(*hosts)[TEXT] = tool_alloc((size_t)ranks * TEXT);
    gethostname(mine, TEXT - 1);
    if (hk_all_gather(mine, hosts, TEXT, HK_U8, comm, NULL, NULL))
        argp_failure(NULL, TOOL_COMMUNICATOR, 0, "%s", hk_last_error(comm));
    for (int r = 0; r < ranks; r++) {
        hosts[r][TEXT - 1] = 0;
        append(add(add_host(root, hosts[r]), (topo_node){.kind = RANK, .number = r}), "rank %d", r);
    }
    free(hosts);
    hk_comm_destroy(comm);
    return rank;
}

/* The rates that were measured when ranks met. */
static void add_link(const char *host, uint32_t mb_per_s, void *root)
{
    append(add_host(root, host), ", link %u MB/s", mb_per_s);
}

/* ---- Command line */

enum { SVG = 1, CAPTURE, FROM, OPTIONS };
static const struct argp_option options[] = {
    {"svg", SVG, 0, 0, "print a picture", 0},
    {"capture", CAPTURE, "FILE", 0, "write what was found to FILE, as XML of hwloc", 0},
    {"from", FROM, "FILE", 0, "draw the machine of such a file", 0},
    {0},
};

static error_t take(int key, char *text, struct argp_state *state)
{
    const char **given = state->input;
    if (key < SVG || key >= OPTIONS) return ARGP_ERR_UNKNOWN;
    given[key] = text ? text : "";
    return 0;
}

static int run(int argc, char **argv)
{
    static const struct argp argp = {
        .options = options,
        .parser = take,
        .doc = "Draws this machine. In a job it also lists the hosts with their ranks, and if "
               "HOCKET_TUNE names a file, the rates of their links."
               "\vExamples:\n  hocket topo --svg > machine.svg\n  hocket run -n 4 -- hocket topo"};
    static topo_node root; /* static, as what it points to is not freed */
    static char *text;
    const char *given[OPTIONS] = {NULL};
    size_t room = 0;
    tool_parse(&argp, argc, argv, 0, given);
    if (tool_in_job() && add_ranks(&root)) return TOOL_OK; /* rank 0 draws */
    hk_tool_tuned_links(add_link, &root);
    FILE *f = given[FROM] ? fopen(given[FROM], "re") : NULL;
    if (!given[FROM])
        text = ask_hwloc();
    else if (!f || getdelim(&text, &room, 0, f) < 0 || fclose(f) || !strstr(text, "<object "))
        argp_failure(NULL, TOOL_USAGE, errno, "no topology in %s", given[FROM]);
    if (!text) text = ask_sys();
    f = given[CAPTURE] ? fopen(given[CAPTURE], "we") : NULL;
    if (given[CAPTURE] && (!f || fputs(text, f) < 0 || fclose(f)))
        argp_failure(NULL, TOOL_USAGE, errno, "cannot write %s", given[CAPTURE]);
    read_machine(&root, text);
    if (given[SVG])
        print_picture(&root);
    else if (!given[CAPTURE])
        print_inside(&root, 0);
    return TOOL_OK;
}

const tool_command tool_command_topo = {"topo", "draws this machine, and the hosts of a job", run};
