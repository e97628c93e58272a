/* SPDX-License-Identifier: Apache-2.0
 *
 * hocket topo: draws this machine, and the hosts of a job. */
#include "devices.h"

#include "bootstrap/launchers/launch.h"
#include "comm/sites.h"
#include "comm/tuned.h"
#include "common/input.h"
#include "common/rdma.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* ---- Drawings */

/* The numbers of the CPUs or ranks in it. */
static void mark(const topo_node *o, bool has[MOST])
{
    if (o->kind >= CPU && o->number >= 0 && o->number < MOST) has[o->number] = true;
    for (const topo_node *c = o->child; c; c = c->next)
        mark(c, has);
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
        print_numbers(stdout, c->kind == HOST ? ": ranks " : ": CPUs ", has);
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
    output_text(stdout, o->label, HKI_XML);
    puts("</text></svg>");
    for (const topo_node *c = o->child; c; row += rows_of(c), c = c->next)
        draw(c, column + 1, row);
}

/* Draws the tree, and below it the lines of `matrix`, which this overwrites. */
static void print_picture(const topo_node *root, char *matrix)
{
    int lines = 0, y = 22 * rows_of(root);
    for (const char *at = matrix; *at; at++)
        lines += *at == '\n';
    printf("<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 1440 %d\" ", y + 22 * lines);
    puts("font-family=\"sans-serif\" font-size=\"13\">");
    draw(root, -1, 0);
    for (; lines--; y += 22) {
        printf("<text x=\"6\" y=\"%d\" font-family=\"monospace\" xml:space=\"preserve\">", y + 15);
        output_text(stdout, strsep(&matrix, "\n"), HKI_XML);
        puts("</text>");
    }
    puts("</svg>");
}

/* ---- Hosts of a job */

static topo_node *add_host(topo_node *root, const char *name)
{
    topo_node host = {.kind = HOST};
    append(&host, "host %s", name);
    return add(root, host);
}

/* A job may take a higher level of Slurm's topology than the lowest, which this shows. */
static void add_own_site(topo_node *root)
{
    const char *name = hki_env("HOCKET_SITE"), *address = getenv("SLURM_TOPOLOGY_ADDR"),
               *pattern = getenv("SLURM_TOPOLOGY_ADDR_PATTERN"), *node = address;
    topo_node site = {.kind = HOST};
    if (name && hki_is_off(name)) return;
    /* A node's name may have dots, so the pattern tells how many switches precede it. */
    for (; node && pattern && (pattern = strchr(pattern, '.')); pattern++)
        if ((node = strchr(node, '.'))) node++;
    if (name && !hki_name_is(name, "auto"))
        append(&site, "site %s (HOCKET_SITE)", name);
    else if (node && node > address)
        append(&site, "site %.*s (SLURM_TOPOLOGY_ADDR)", (int)(node - address) - 1, address);
    if (*site.label) add(root, site);
}

/* Returns whether the job has sites. */
static bool add_sites(topo_node *root, hk_comm *comm)
{
    hki_site site;
    const uint32_t sites = hki_site_of(comm, 0, &site);
    for (uint32_t s = 0; s < sites; s++)
        for (int r = 0; hki_site_of(comm, r, &site); r++) {
            if (site.number != s) continue;
            topo_node node = {.kind = HOST, .number = (int)s};
            if (!*site.name) snprintf(site.name, sizeof site.name, "%u", s);
            append(&node, "site %s (%s)", site.name, site.is_declared ? "declared" : "detected");
            append(add(add(root, node), (topo_node){.kind = RANK, .number = r}), "rank %d", r);
        }
    return sites > 0;
}

/* All ranks say where they are. Returns the own rank. */
static int add_ranks(topo_node *root, bool *has_sites)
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
    *has_sites = !rank && add_sites(root, comm);
    for (int r = 0; r < ranks; r++) {
        hosts[r][TEXT - 1] = 0;
        append(add(add_host(root, hosts[r]), (topo_node){.kind = RANK, .number = r}), "rank %d", r);
    }
    free(hosts);
    hk_comm_destroy(comm);
    return rank;
}

/* The rates that were measured when ranks met. */
static void add_links(topo_node *root)
{
    char *text = hki_tuned_links_text();
    for (hki_tuned_reader r = {.next = text}; text && hki_tuned_next(&r);)
        if (r.kind == HKI_TUNED_LINK)
            append(add_host(root, r.link.host), ", link %u MB/s", r.link.mb_per_s);
    hki_free(text);
}

static void add_rdma_ports(topo_node *root)
{
    tool_rdma_ports ports;
    topo_node *machine = root->child;
    while (machine && machine->kind != GROUP)
        machine = machine->next;
    tool_rdma_list(&ports);
    for (size_t i = 0; i < ports.n; i++) {
        topo_node node = {.kind = NETWORK};
        char text[TOOL_RDMA_TEXT];
        tool_rdma_text(&ports.at[i], text);
        append(&node, "RDMA %s", text);
        add(machine ? machine : root, node);
    }
    hki_free(ports.at);
}

/* ---- Command line */

static struct {
    bool svg;
    const char *capture, *from;
} given;

static const tool_option options[] = {
    {"svg", NULL, 0, "print a picture", .flag = &given.svg},
    {"capture", "FILE", 0, "write what was found to FILE, as XML of hwloc", .text = &given.capture},
    {"from", "FILE", 0, "draw the machine of such a file", .text = &given.from},
    {0},
};

/* A machine with the XML that describes it. */
typedef struct topo_machine {
    capture_element *document;
    const char *xml; /* NULL: the document has all there is */
    size_t bytes;
    const capture_element *nvml; /* the first of the elements that the XML lacks */
} topo_machine;

static topo_machine load_machine(topo_node *root, const char *path)
{
    static const input_format format = {"a topology capture", 64 << 20, xml_may_start};
    char error[HK_TOOL_TEXT];
    topo_machine m = {0};
    FILE *file = fopen(path, "re");
    if (!file) tool_fail(TOOL_USAGE, "no topology in %s: %s", path, strerror(errno));
    m.xml = input_read(file, path, &format, &m.bytes);
    fclose(file);
    m.document = xml_parse(m.xml, m.bytes, error);
    if (!m.document) tool_fail(TOOL_USAGE, "no topology in %s: %s", path, error);
    read_machine(root, m.document);
    return m;
}

static topo_machine discover_machine(topo_node *root)
{
    char error[HK_TOOL_TEXT];
    bool is_local = true;
    topo_machine m = {.xml = ask_hwloc(root, &is_local)};
    m.bytes = m.xml ? strlen(m.xml) : 0;
    /* Without Expat, /sys still tells how this machine's devices are connected. */
    m.document = m.xml && (xml_load() || !is_local) ? xml_parse(m.xml, m.bytes, error) : ask_sys();
    if (!m.document) tool_fail(TOOL_COMMUNICATOR, "hwloc's topology: %s", error);
    if (!m.xml) {
        fputs("hocket topo: no hwloc 2 here (libhwloc.so.15), so the models and speeds of PCI "
              "devices are missing; install it (Debian: libhwloc15)\n",
              stderr);
        read_machine(root, m.document);
    }
    const capture_element *last = m.document->child->last_child;
    if (is_local) nvml_annotate(m.document->child);
    m.nvml = last ? last->next : NULL;
    add_rdma_ports(root);
    return m;
}

static void save_machine(const topo_machine *m, const char *path)
{
    FILE *file = fopen(path, "we");
    if (!file) tool_fail(TOOL_USAGE, "cannot write %s: %s", path, strerror(errno));
    if (m->xml) {
        /* NVML's elements go into the first object, where hwloc's own importer accepts them. */
        const char *inside = m->nvml ? strchr(strstr(m->xml, "<object "), '>') + 1 : m->xml;
        const size_t head = (size_t)(inside - m->xml);
        fwrite(m->xml, 1, head, file);
        capture_write(file, m->nvml);
        fwrite(inside, 1, m->bytes - head, file);
    } else {
        capture_write(file, m->document->child);
    }
    if (ferror(file) || fclose(file))
        tool_fail(TOOL_USAGE, "cannot write %s: %s", path, strerror(errno));
}

static int run(int argc, char **argv)
{
    tool_syntax syntax = {
        .options = options,
        .doc = "Prints the topology, and how GPUs are connected to each other and to NICs (NVLink, "
               "PCIe), and the site that HOCKET_SITE or Slurm gives this host. In a job it also "
               "lists the sites and hosts with their ranks, and if HOCKET_TUNE names a file, the "
               "rates of the hosts' links."
               "\vExamples:\n  hocket topo --svg > machine.svg\n  hocket run -n 4 -- hocket topo"};
    static topo_node root; /* static, as what it points to is not freed */
    static topo_machine machine;
    bool has_sites = false;
    tool_parse_syntax(&syntax, argc, argv, 0);
    if (hki_launch_in_job() && add_ranks(&root, &has_sites)) return TOOL_OK; /* rank 0 draws */
    if (!has_sites && !given.from) add_own_site(&root);
    add_links(&root);
    machine = given.from ? load_machine(&root, given.from) : discover_machine(&root);
    if (given.capture) save_machine(&machine, given.capture);
    char *matrix = matrix_text(machine.document);
    if (given.svg) {
        print_picture(&root, matrix);
    } else if (!given.capture) {
        print_inside(&root, 0);
        fputs(matrix, stdout);
    }
    free(matrix);
    return TOOL_OK;
}

const tool_command tool_command_topo = {"topo", "draws this machine, and the hosts of a job", run};
