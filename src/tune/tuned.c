/* SPDX-License-Identifier: Apache-2.0
 * Parses the lines of a tune file. */
#include "tune/tuned.h"

#include "algo/algo.h"
#include "base/value.h"

enum { MAX_LINE = 256 };

/* Copies text[0..len) trimmed, and with one space for each run of white space. Stops at a comment,
 * and returns where it stopped. */
static size_t normalize(const char *text, size_t len, char out[MAX_LINE])
{
    size_t at = 0, n = 0;
    for (bool gap = false; at < len && text[at] != '#' && n + 2 < MAX_LINE;) {
        const size_t space = hki_space_length(text + at, len - at);
        if (!space && gap && n) out[n++] = ' ';
        if (!space) out[n++] = text[at];
        gap = space != 0;
        at += space ? space : 1;
    }
    out[n] = 0;
    return at;
}

/* Cuts off the next word; "" at the end. */
static const char *next_word(char **rest)
{
    static const char separators[] = " ,;:=";
    char *word = *rest, *end = word + strcspn(word, separators);
    *rest = end + strspn(end, separators);
    *end = 0;
    return word;
}

/* Parses what follows "hocket tune". Like the parsers below, returns NULL or the problem. */
static const char *parse_header(hki_tuned_reader *r, char *rest)
{
    static const char expected[] = "expected `hocket tune 1, N CPUs: MODEL`";
    char model[MAX_LINE];
    uint64_t version, cpus;
    r->applies = false;
    r->version = 0;
    if (!hki_parse_integer(next_word(&rest), 1, UINT32_MAX, &version)) return expected;
    if (version == HKI_TUNED_VERSION) {
        const char *colon = strchr(rest, ':');
        if (!colon || !hki_parse_integer(next_word(&rest), 0, UINT32_MAX, &cpus) ||
            !hki_name_is(next_word(&rest), "CPUs"))
            return expected;
        normalize(r->machine.model, strlen(r->machine.model), model);
        r->applies = cpus == r->machine.cpus && hki_name_is(colon + 1, model);
    }
    r->version = version;
    r->kind = HKI_TUNED_HEADER;
    return NULL;
}

/* Parses what follows the operation. */
static const char *parse_choice(hki_tuned_reader *r, hki_op op, char *rest)
{
    hk_tool_tuned *c = memset(&r->choice, 0, sizeof *c);
    uint64_t ranks;
    const char *count = next_word(&rest), *cpus = next_word(&rest);
    char *last = strrchr(rest, ' ');
    if (last) *last++ = 0;
    c->oversubscribed = hki_name_is(cpus, "shared");
    if (!last || !hki_parse_integer(count, 0, UINT32_MAX, &ranks) ||
        !(c->oversubscribed || hki_name_is(cpus, "own")) ||
        !hki_parse_range(rest, &c->from, &c->to))
        return "expected `OPERATION RANKS own|shared FROM-TO ALGORITHM`";
    const hki_algo *algo = hki_algo_find(op, last);
    if (!algo) return "unknown algorithm for this operation; see `hocket info algos`";
    if (!r->version) return "a choice needs the header line of `hocket tune` above it";
    if (!r->applies) return NULL;
    if (++r->choices > HKI_TUNED_CHOICES) return "too many choices";
    c->ranks = (uint32_t)ranks;
    snprintf(c->op, sizeof c->op, "%s", hki_op_name(op));
    snprintf(c->algorithm, sizeof c->algorithm, "%s", algo->name);
    r->kind = HKI_TUNED_CHOICE;
    return NULL;
}

static const char *parse_link(hki_tuned_reader *r, const char *host, double mb_per_s)
{
    if (r->links_version > HKI_LINKS_VERSION)
        return "this link rate is of a newer version of hocket";
    if (!*host || strlen(host) >= sizeof r->link.host || strpbrk(host, "\"'"))
        return "expected a host name, without quotes";
    if (mb_per_s > UINT32_MAX - 1) return "the rate is too large; the default unit is MB/s";
    snprintf(r->link.host, sizeof r->link.host, "%s", host);
    r->link.mb_per_s = mb_per_s > 0 && mb_per_s < 1 ? 1 : (uint32_t)mb_per_s;
    r->kind = HKI_TUNED_LINK;
    return NULL;
}

static const char *parse_line(hki_tuned_reader *r)
{
    char text[MAX_LINE], *rest = text;
    double rate;
    hki_op op;
    const size_t stop = normalize(r->line, r->len, text);
    r->has_comment = stop < r->len;
    if (r->has_comment && r->line[stop] != '#') return "the line is too long";
    if (!*text) {
        if (r->has_comment) normalize(r->line + stop + 1, r->len - stop - 1, text);
        if (hki_name_is(next_word(&rest), "hocket") && hki_name_is(next_word(&rest), "links"))
            hki_parse_integer(rest, 1, UINT32_MAX, &r->links_version);
        return NULL;
    }
    const char *first = next_word(&rest);
    if (hki_parse_bandwidth(rest, 1e6, &rate)) return parse_link(r, first, rate / 1e6);
    if (hki_name_is(first, "hocket") && hki_name_is(next_word(&rest), "tune"))
        return parse_header(r, rest);
    if (r->version > HKI_TUNED_VERSION) return NULL;
    if (hki_op_parse(first, &op) && hki_op_is_collective(op)) return parse_choice(r, op, rest);
    return "expected `HOST RATE` such as `node1 12.5 MB/s`, or a choice for a known operation";
}

bool hki_tuned_next(hki_tuned_reader *r)
{
    if (!*r->next) return false;
    r->line = r->next;
    r->len = strcspn(r->line, "\r\n");
    r->next += r->len;
    r->next += *r->next == '\r';
    r->next += *r->next == '\n';
    r->number++;
    r->kind = HKI_TUNED_SKIPPED;
    r->problem = parse_line(r);
    if (r->problem) r->kind = HKI_TUNED_INVALID;
    return true;
}

const char *hki_tuned_read(hki_tuned *t, const char *text, const hki_tuned_machine *machine)
{
    hki_tuned_reader r = {.next = text, .machine = *machine};
    bool applies = false;
    memset(t, 0, sizeof *t);
    while (hki_tuned_next(&r)) {
        applies |= r.applies;
        if (r.kind == HKI_TUNED_CHOICE) t->choice[t->n++] = r.choice;
    }
    if (applies || !r.version) return NULL;
    return r.version == HKI_TUNED_VERSION ? "was measured on other CPUs"
                                          : "is of another version of hocket";
}

uint32_t hki_tuned_rate(const char *text, const char *host)
{
    uint32_t rate = 0;
    for (hki_tuned_reader r = {.next = text}; hki_tuned_next(&r);)
        if (r.kind == HKI_TUNED_LINK && hki_same_host_name(r.link.host, host))
            rate = r.link.mb_per_s;
    return rate;
}
