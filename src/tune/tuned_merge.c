/* SPDX-License-Identifier: Apache-2.0
 * Merges measurements into the text of a tune file. Existing lines are copied byte for byte. */
#include "tune/tuned.h"

#include <inttypes.h>
#include <stdarg.h>

enum { MAX_NEW_LINE = 160 };
static const char replaced[] = "# replaced: "; /* shorter than any choice */

typedef struct merge_output {
    char *text, *end;
    const char *newline;
    bool *present; /* by new entry: the old text has it. It stands behind the text. */
} merge_output;

static bool open_output(merge_output *out, const char *old, size_t entries)
{
    const size_t bytes = 2 * strlen(old) + (entries + 3) * MAX_NEW_LINE;
    out->text = out->end = hki_alloc(bytes + (entries + 1) * sizeof *out->present);
    if (!out->text) return false;
    out->present = (bool *)(out->text + bytes);
    out->newline = strstr(old, "\r\n") ? "\r\n" : "\n";
    return true;
}

static void copy_line(merge_output *out, const hki_tuned_reader *r)
{
    out->end = mempcpy(out->end, r->line, (size_t)(r->next - r->line));
}

__attribute__((format(printf, 2, 3))) static void add_line(merge_output *out, const char *format,
                                                           ...)
{
    if (out->end > out->text && out->end[-1] != '\n') out->end = stpcpy(out->end, out->newline);
    va_list args;
    va_start(args, format);
    vsnprintf(out->end, MAX_NEW_LINE - 4, format, args);
    va_end(args);
    out->end = stpcpy(strchr(out->end, 0), out->newline);
}

static bool overlap(const hk_tool_tuned *a, const hk_tool_tuned *b)
{
    return a->ranks == b->ranks && !strcmp(a->op, b->op) &&
           !a->oversubscribed == !b->oversubscribed && a->from <= b->to && b->from <= a->to;
}

static bool was_measured(const hki_tuned_update *u, const hk_tool_tuned *c)
{
    for (size_t i = 0; i < u->n_measured; i++)
        if (*u->measured[i].op ? overlap(&u->measured[i], c) : u->measured[i].ranks == c->ranks)
            return true;
    return false;
}

/* Returns the index of the new choice that equals `c`, or n_choices. */
static size_t find_choice(const hki_tuned_update *u, const hk_tool_tuned *c)
{
    for (size_t i = 0; i < u->n_choices; i++) {
        const hk_tool_tuned *k = &u->choices[i];
        if (overlap(k, c) && k->from == c->from && k->to == c->to &&
            !strcmp(k->algorithm, c->algorithm))
            return i;
    }
    return u->n_choices;
}

char *hki_tuned_merge_choices(const char *old, const hki_tuned_update *u)
{
    hki_tuned_reader r = {.next = old, .machine = u->machine};
    merge_output out = {0};
    if (!open_output(&out, old, u->n_choices)) return NULL;
    while (hki_tuned_next(&r)) {
        if (r.kind == HKI_TUNED_CHOICE) {
            const size_t i = find_choice(u, &r.choice);
            out.present[i] = true;
            if (i == u->n_choices && !r.has_comment && was_measured(u, &r.choice))
                out.end = stpcpy(out.end, replaced);
        }
        copy_line(&out, &r);
    }
    if (!r.applies) {
        add_line(&out, "hocket tune %d, %u CPUs: %s", HKI_TUNED_VERSION, u->machine.cpus,
                 u->machine.model);
        add_line(&out, "# operation, ranks, own or shared CPUs, bytes, algorithm");
    }
    for (size_t i = 0; i < u->n_choices; i++) {
        const hk_tool_tuned *c = &u->choices[i];
        if (!out.present[i])
            add_line(&out, "%s %u %s %" PRIu64 "-%" PRIu64 " %s", c->op, c->ranks,
                     c->oversubscribed ? "shared" : "own", c->from, c->to, c->algorithm);
    }
    return out.text;
}

static void mark_host(const hki_host_rate *links, size_t n, const hki_host_rate *line,
                      bool *present)
{
    for (size_t i = 0; i < n; i++)
        if (hki_same_host_name(links[i].host, line->host)) present[i] = line->mb_per_s != 0;
}

char *hki_tuned_merge_links(const char *old, const hki_host_rate *links, size_t n)
{
    hki_tuned_reader r = {.next = old};
    merge_output out = {0};
    if (!open_output(&out, old, n)) return NULL;
    while (hki_tuned_next(&r)) {
        if (r.kind == HKI_TUNED_LINK) mark_host(links, n, &r.link, out.present);
        copy_line(&out, &r);
    }
    for (size_t i = 0; i < n; i++) {
        char line[MAX_NEW_LINE];
        snprintf(line, sizeof line, "%s %u", links[i].host, links[i].mb_per_s);
        /* Names come from peers: skip one that would not read back as itself. */
        if (out.present[i] || !hki_tuned_rate(line, links[i].host)) continue;
        if (r.links_version != HKI_LINKS_VERSION)
            add_line(&out, "# hocket links %d", HKI_LINKS_VERSION);
        r.links_version = HKI_LINKS_VERSION;
        add_line(&out, "%s", line);
        mark_host(links, n, &links[i], out.present);
    }
    return out.text;
}
