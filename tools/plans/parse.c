/* SPDX-License-Identifier: Apache-2.0
 * Parses plans, line by line. Every number is checked against its limit before it is used as an
 * index or a size. */
#include "plans/text.h"

#include "base/value.h"

#include <ctype.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

typedef struct parser {
    const char *text, *end; /* all of it */
    const char *next;       /* the line after this one */
    const char *at, *stop;  /* what is left of this one */
    const char *first;      /* where this plan starts */
    size_t line;            /* from there */
    char newline; /* CR only in a text without any LF */
    hki_plan *p;
    char *error;
    hk_status status;
    size_t chunks, width; /* as the text says; width 0: it does not */
} parser;

/* Earlier lines are counted only for an error: a text may have thousands of plans. */
static size_t line_number(const parser *c)
{
    size_t line = c->line;
    for (const char *t = c->text; (t = memchr(t, c->newline, (size_t)(c->first - t))); t++)
        line++;
    return hki_max(line, 1);
}

static bool bad(parser *c, const char *format, ...) __attribute__((format(printf, 2, 3)));
static bool bad(parser *c, const char *format, ...)
{
    va_list args;
    if (c->status) return false;
    c->status = HK_INVALID;
    const int n = snprintf(c->error, HKI_TEXT_ERROR, "line %zu: ", line_number(c));
    va_start(args, format);
    vsnprintf(c->error + n, (size_t)(HKI_TEXT_ERROR - n), format, args);
    va_end(args);
    return false;
}

static bool no_memory(parser *c)
{
    if (!c->status)
        snprintf(c->error, HKI_TEXT_ERROR, "line %zu: no memory for the plan", line_number(c));
    c->status = HK_NO_MEMORY;
    return false;
}

/* ---- Lines and words */

static void skip_blanks(parser *c)
{
    for (size_t n; (n = hki_space_length(c->at, (size_t)(c->stop - c->at)));)
        c->at += n;
}

static bool at_end(parser *c)
{
    skip_blanks(c);
    return c->at == c->stop;
}

/* The next line that is not blank, without its comment; false after the last. */
static bool next_line(parser *c)
{
    while (c->next < c->end) {
        const char *newline = memchr(c->next, c->newline, (size_t)(c->end - c->next));
        c->at = c->next;
        c->stop = newline ? newline : c->end;
        c->next = newline ? newline + 1 : c->end;
        c->line++;
        const char *comment = memchr(c->at, '#', (size_t)(c->stop - c->at));
        if (comment) c->stop = comment;
        if (!at_end(c)) return true;
    }
    return false;
}

static bool word_char(char ch) { return isalnum((unsigned char)ch) || ch == '_' || ch == '-'; }

/* Takes `word` if it comes next: a word as a whole, signs as they are. */
static bool take(parser *c, const char *word)
{
    const size_t n = strlen(word);
    skip_blanks(c);
    if ((size_t)(c->stop - c->at) < n || strncasecmp(c->at, word, n)) return false;
    if (isalpha((unsigned char)*word) && c->at + n < c->stop && word_char(c->at[n])) return false;
    c->at += n;
    return true;
}

static bool expected(parser *c, const char *what)
{
    char near[24];
    size_t n = 0;
    if (at_end(c)) return bad(c, "%s expected at the end", what);
    for (const char *t = c->at; t < c->stop && n + 1 < sizeof near; t++)
        near[n++] = isprint((unsigned char)*t) ? *t : '?';
    near[n] = 0;
    return bad(c, "%s expected, not '%s'", what, near);
}

static bool need(parser *c, const char *word)
{
    char what[24];
    if (take(c, word)) return true;
    snprintf(what, sizeof what, "'%s'", word);
    return expected(c, what);
}

static bool digit_next(parser *c) { return !at_end(c) && isdigit((unsigned char)*c->at); }

static bool number(parser *c, const char *what, uint64_t most, uint64_t *v)
{
    if (!digit_next(c)) return expected(c, what);
    *v = 0;
    for (; c->at < c->stop && isdigit((unsigned char)*c->at); c->at++) {
        *v = 10 * *v + (uint64_t)(*c->at - '0');
        if (*v > most) return bad(c, "%s is more than %llu", what, (unsigned long long)most);
    }
    return true;
}

static bool number32(parser *c, const char *what, uint32_t most, uint32_t *v)
{
    uint64_t wide = 0;
    if (!number(c, what, most, &wide)) return false;
    *v = (uint32_t)wide;
    return true;
}

/* A word into text[32]. */
static bool word(parser *c, const char *what, char text[32])
{
    size_t n = 0;
    skip_blanks(c);
    while (c->at + n < c->stop && word_char(c->at[n]) && n < 32)
        n++;
    if (n == 0) return expected(c, what);
    if (n == 32) return bad(c, "%s has more than 31 letters", what);
    memcpy(text, c->at, n);
    text[n] = 0;
    c->at += n;
    return true;
}

static bool end_of_line(parser *c) { return at_end(c) || expected(c, "the end of the line"); }

/* ---- Header */

static bool real(parser *c, double *v)
{
    char text[40];
    size_t n = 0;
    skip_blanks(c);
    while (c->at + n < c->stop && n + 1 < sizeof text &&
           (word_char(c->at[n]) || c->at[n] == '.' || c->at[n] == '+')) {
        text[n] = c->at[n];
        n++;
    }
    text[n] = 0;
    if (!hki_parse_real(text, v)) return expected(c, "the factor of premul");
    c->at += n;
    return true;
}

static bool reduction(parser *c, hki_call *call)
{
    hki_reduction *r = &call->red;
    *r = (hki_reduction){.divisor = call->ranks, .commutes = true};
    call->redop = HK_REDOP(HK_REDOPS); /* not a constant */
    if (take(c, "premul")) {
        r->scaling = HKI_SCALE_FACTOR;
        if (!real(c, &r->factor)) return false;
    } else if (take(c, "user")) {
        r->op = HKI_USER;
    } else {
        unsigned i = 0;
        while (i < HK_REDOPS && !take(c, hki_redops[i].name))
            i++;
        if (i == HK_REDOPS) return expected(c, "a reduction");
        r->op = hki_redops[i].op;
        r->scaling = hki_redops[i].scaling;
        call->redop = HK_REDOP(i);
    }
    if (take(c, "in")) {
        if (!need(c, "rank") || !need(c, "order")) return false;
        r->commutes = false;
    }
    return true;
}

/* "1000 f32 sum" */
static bool payload(parser *c, hki_call *call)
{
    uint64_t count = 0;
    if (!need(c, ",") ||
        (!hki_op_has_counts(call->op) && !number(c, "the count", HKI_TEXT_ELEMS, &count)))
        return false;
    call->count = (size_t)count;
    unsigned t = 0;
    while (t < HK_DTYPES && !take(c, hk_dtype_name((hk_dtype)t)))
        t++;
    if (t == HK_DTYPES) return expected(c, "an element type");
    call->dtype = (hk_dtype)t;
    return !hki_op_reduces(call->op) || reduction(c, call);
}

/* Up to the next comma. */
static const char *end_of_clause(const parser *c)
{
    const char *comma = memchr(c->at, ',', (size_t)(c->stop - c->at));
    return comma ? comma : c->stop;
}

/* "1 1 0.1" */
static bool rates(parser *c, const hki_call *call)
{
    const char *end = end_of_clause(c), *error;
    if (!call->layout) return bad(c, "rates belong behind hosts");
    if (hki_layout_read_rates(c->at, (size_t)(end - c->at), c->p->layout, &error))
        return bad(c, "%s", error);
    c->at = end;
    return true;
}

/* "3+2+1" or "0 1 0 2 1 0" */
static bool hosts(parser *c, hki_call *call)
{
    const char *end = end_of_clause(c), *error;
    hki_free(c->p->layout);
    const hk_status status = hki_layout_read(c->at, (size_t)(end - c->at), &c->p->layout, &error);
    if (status == HK_NO_MEMORY) return no_memory(c);
    if (status) return bad(c, "%s", error);
    if (c->p->layout->ranks != call->ranks)
        return bad(c, "the hosts have %u ranks, not %u", c->p->layout->ranks, call->ranks);
    call->layout = c->p->layout;
    c->at = end;
    return true;
}

/* "per host 2" or "per host 2 dealt": the placement in a text of release 0.1. */
static bool uniform_hosts(parser *c, hki_call *call)
{
    uint32_t per_host = 0, host[HKI_TEXT_RANKS];
    if (!need(c, "host") || !number32(c, "the ranks of a host", call->ranks, &per_host))
        return false;
    if (!per_host || call->ranks % per_host)
        return bad(c, "%u ranks are not a multiple of %u per host", call->ranks, per_host);
    const bool round_robin = take(c, "dealt");
    for (uint32_t r = 0; r < call->ranks; r++)
        host[r] = round_robin ? r % (call->ranks / per_host) : r / per_host;
    hki_free(c->p->layout);
    call->layout = c->p->layout = hki_layout_new(call->ranks, host);
    return call->layout || no_memory(c);
}

static bool header(parser *c)
{
    static const size_t nothing[1] = {0};
    hki_call call = {0};
    char name[32], wire[32];
    uint32_t span = 0, slots = 0;
    if (!take(c, "plan")) return expected(c, "'plan OPERATION ALGORITHM, rank R of P, ...'");
    if (!word(c, "an operation", name)) return false;
    if (!hki_op_parse(name, &call.op) || !hki_op_is_collective(call.op))
        return bad(c, "no operation '%s' has plans", name);
    if (!word(c, "the algorithm's name", name) || !need(c, ",") || !need(c, "rank") ||
        !number32(c, "the rank", HKI_TEXT_RANKS, &call.rank) || !need(c, "of") ||
        !number32(c, "the number of ranks", HKI_TEXT_RANKS, &call.ranks))
        return false;
    if (call.rank >= call.ranks) return bad(c, "no rank %u of %u", call.rank, call.ranks);
    if (hki_op_moves(call.op) && !payload(c, &call)) return false;
    while (take(c, ",")) {
        if (take(c, "in")) {
            if (!need(c, "place")) return false;
            call.in_place = true;
        } else if (hki_op_rooted(call.op) && take(c, "root")) {
            if (!number32(c, "the root", call.ranks - 1, &call.root)) return false;
        } else if (take(c, "hosts")) {
            if (!hosts(c, &call)) return false;
        } else if (take(c, "per")) {
            if (!uniform_hosts(c, &call)) return false;
        } else if (take(c, "rates")) {
            if (!rates(c, &call)) return false;
        } else if (take(c, "wire")) {
            if (!word(c, "a wire format", wire)) return false;
            if (!(call.codec = hki_codec_find(wire))) return bad(c, "no wire format '%s'", wire);
        } else if (hki_ops[call.op].in.is == HKI_VECTOR && take(c, "parts")) {
            if (!number32(c, "the number of parts", HKI_TEXT_BLOCKS, &call.parts)) return false;
        } else if (take(c, "inline")) { /* ignored: stored plans have it */
            if (!need(c, "slots") || !number32(c, "the number of slots", HKI_TEXT_STEPS, &slots))
                return false;
        } else if (!need(c, "span") || !number32(c, "the span", HKI_TEXT_BLOCKS, &span)) {
            return false;
        }
    }
    if (!end_of_line(c)) return false;
    if (call.ranks == 1 && hki_op_has_counts(call.op)) call.in_counts = call.out_counts = nothing;
    memcpy(c->p->name, name, sizeof name);
    hki_plan_begin(c->p, &call, c->p->name, span ? span : call.ranks);
    return c->p->status ? no_memory(c) : true;
}

/* ---- Blocks */

static bool grow(parser *c, void **v, uint32_t used, uint32_t *room, size_t entry, uint32_t most)
{
    if (used < *room) return true;
    if (used >= most) return bad(c, "more than %u steps, or sources or peers of all steps", most);
    return hki_reserve(v, used, 1, room, entry) || no_memory(c);
}

/* "4 blocks of 250" or "4 blocks: 250 250@300 ...", packed where no offset is given. */
static bool blocks(parser *c, int buf)
{
    hki_blocks *b = &c->p->blocks[buf];
    uint32_t n = 0;
    uint64_t len = 0, off, end = 0;
    if (c->p->nsteps) return bad(c, "blocks must be told before the first step");
    if (!number32(c, "the number of blocks", HKI_TEXT_BLOCKS, &n)) return false;
    if (buf != HKI_TEMP && n != b->n)
        return bad(c, "%u blocks, where this operation has %u", n, b->n);
    if (!take(c, "blocks") && !need(c, "block")) return false;
    const bool equal = take(c, "of");
    if (equal ? !number(c, "a length", HKI_TEXT_ELEMS, &len) : !need(c, ":")) return false;
    if (!hki_blocks_reserve(b, n)) return no_memory(c);
    for (uint32_t i = 0; i < n; i++) {
        if (!equal && !number(c, "a length", HKI_TEXT_ELEMS, &len)) return false;
        off = end;
        if (!equal && buf != HKI_TEMP && take(c, "@") &&
            !number(c, "an offset", HKI_TEXT_ELEMS << 16, &off))
            return false;
        if (off > HKI_TEXT_ELEMS << 16)
            return bad(c, "an offset is more than %llu", (unsigned long long)HKI_TEXT_ELEMS << 16);
        b->off[i] = (size_t)off;
        b->len[i] = (size_t)len;
        end = off + len;
    }
    b->n = n;
    return end_of_line(c);
}

static bool chunks(parser *c)
{
    uint64_t k = 0, width = 0, depth = 0;
    if (!number(c, "the number of chunks", UINT64_MAX / 16, &k) || !need(c, "of") ||
        !number(c, "the width", UINT64_MAX / 16, &width) || !need(c, ",") || !need(c, "depth") ||
        !number(c, "the depth", UINT32_MAX, &depth))
        return false;
    if (!width) return bad(c, "a chunk has a width of 1 at least");
    c->chunks = (size_t)k;
    c->width = (size_t)width;
    return end_of_line(c);
}

/* ---- Steps */

static bool buffer(parser *c, uint8_t *buf)
{
    static const char *const names[HKI_BUFS] = {"in", "out", "temp"};
    for (*buf = 0; *buf < HKI_BUFS; ++*buf)
        if (take(c, names[*buf])) return true;
    return false;
}

static bool slice(parser *c, hki_slice *s)
{
    uint32_t last;
    if (!buffer(c, &s->buf)) return expected(c, "in, out or temp");
    const uint32_t n = c->p->blocks[s->buf].n;
    if (!n) return bad(c, "that buffer has no blocks");
    s->first = 0;
    s->n = n;
    if (!take(c, "[")) return true;
    if (!number32(c, "the block", n - 1, &s->first)) return false;
    last = s->first;
    if (take(c, "..") && !number32(c, "the last block", n - 1, &last)) return false;
    if (s->buf == HKI_TEMP && last < s->first) return bad(c, "temp does not wrap around");
    s->n = (last >= s->first ? last - s->first : last + n - s->first) + 1;
    return need(c, "]");
}

static bool rank(parser *c, uint32_t *r) { return number32(c, "a rank", c->p->call.ranks - 1, r); }

/* "as int8" stands behind each message that is encoded. The header decides which are. */
static bool format(parser *c, uint32_t peer)
{
    const hki_call *call = &c->p->call;
    if (hki_call_encodes(call, peer)) return need(c, "as") && need(c, call->codec->name);
    return !take(c, "as") || bad(c, "messages between this rank and %u are not encoded", peer);
}

static bool peers(parser *c, hki_step *s)
{
    hki_plan *p = c->p;
    s->to = p->npeers;
    if (!need(c, "->")) return false;
    do {
        if (!grow(c, (void **)&p->peers, p->npeers, &p->peers_room, sizeof *p->peers,
                  UINT32_MAX / 4))
            return false;
        if (!rank(c, &p->peers[p->npeers])) return false;
        p->npeers++;
        s->nto++;
    } while (take(c, ","));
    if (s->kind == HKI_STEP_POST) return true;
    for (uint32_t k = 1; k < s->nto; k++)
        if (hki_call_encodes(&p->call, p->peers[s->to]) !=
            hki_call_encodes(&p->call, p->peers[s->to + k]))
            return bad(c, "one step sends messages that are encoded and others that are not");
    return format(c, p->peers[s->to]);
}

static bool source(parser *c, hki_step *s, bool message)
{
    hki_plan *p = c->p;
    if (!grow(c, (void **)&p->srcs, p->nsrcs, &p->srcs_room, sizeof *p->srcs, UINT32_MAX / 16))
        return false;
    hki_slice *src = &p->srcs[p->nsrcs];
    if (message && take(c, "from")) {
        *src = hki_from(0);
        if (!rank(c, &src->first) || !format(c, src->first)) return false;
    } else if (!slice(c, src)) {
        return false;
    }
    p->nsrcs++;
    s->nsrc++;
    return true;
}

/* "out[3] = reduce(from 0, in[3]), scale, send -> 2" */
static bool value(parser *c, hki_step *s)
{
    if (!slice(c, &s->slice) || !need(c, "=")) return false;
    if (take(c, "from")) {
        s->kind = HKI_STEP_RECV;
        if (!rank(c, &s->peer) || !format(c, s->peer)) return false;
    } else if (take(c, "reduce") || take(c, "fold")) { /* "fold" and "finish": release 0.1 */
        s->kind = HKI_STEP_REDUCE;
        if (!need(c, "(")) return false;
        do
            if (!source(c, s, true)) return false;
        while (take(c, ","));
        if (!need(c, ")")) return false;
    } else {
        s->kind = HKI_STEP_COPY;
        if (!source(c, s, false)) return false;
    }
    while (take(c, ",")) {
        if (take(c, "scale") || take(c, "finish"))
            s->scale = true;
        else
            return need(c, "send") && peers(c, s);
    }
    return true;
}

static bool token(parser *c, hki_step *s)
{
    skip_blanks(c);
    if (c->at == c->stop || (*c->at != 't' && *c->at != 'T'))
        return expected(c, "a token such as t0");
    c->at++;
    if (!number32(c, "the token", HKI_TEXT_TOKENS - 1, &s->token)) return false;
    if (s->token >= c->p->tokens) c->p->tokens = s->token + 1;
    return true;
}

static bool step(parser *c)
{
    hki_plan *p = c->p;
    hki_step s = {.stage = p->stage, .src = p->nsrcs, .to = p->npeers};
    bool ok;
    if (take(c, "send")) {
        s.kind = HKI_STEP_SEND;
        ok = slice(c, &s.slice) && peers(c, &s);
    } else if (take(c, "post")) {
        s.kind = HKI_STEP_POST;
        ok = token(c, &s) && peers(c, &s);
        if (ok) s.peer = p->peers[s.to];
    } else if (take(c, "await")) {
        s.kind = HKI_STEP_AWAIT;
        ok = token(c, &s) && need(c, "<-") && rank(c, &s.peer);
    } else {
        ok = value(c, &s);
    }
    if (!ok || !end_of_line(c)) return false;
    if (!grow(c, (void **)&p->steps, p->nsteps, &p->steps_room, sizeof *p->steps, HKI_TEXT_STEPS))
        return false;
    p->steps[p->nsteps++] = s;
    return true;
}

/* "stage 2": of the steps that follow (plan/pipeline.h). */
static bool stage(parser *c)
{
    uint32_t n;
    if (!c->p->call.layout) return bad(c, "a plan with stages needs hosts");
    if (!number32(c, "the stage", UINT16_MAX, &n) || !end_of_line(c)) return false;
    if (n <= c->p->stage) return bad(c, "stage %u cannot follow stage %u", n, c->p->stage);
    c->p->stage = (uint16_t)n;
    return true;
}

/* "in 4 blocks ..." tells blocks, "in ..." otherwise begins a step; a number before a step is for
 * the reader. */
static bool line(parser *c)
{
    uint8_t buf;
    uint64_t ignored;
    const char *start = c->at;
    if (take(c, "chunks") || take(c, "windows")) return chunks(c); /* "windows": release 0.1 */
    if (take(c, "stage")) return stage(c);
    if (buffer(c, &buf) && digit_next(c)) return blocks(c, buf);
    c->at = start;
    if (digit_next(c) && !number(c, "the step's number", UINT32_MAX, &ignored)) return false;
    return step(c);
}

static bool finish(parser *c)
{
    hki_plan *p = c->p;
    p->longest = 0;
    for (int b = 0; b < HKI_TEMP; b++)
        for (uint32_t i = 0; i < p->blocks[b].n; i++)
            p->longest = hki_max(p->longest, p->blocks[b].len[i]);
    if (c->width && c->chunks != (p->longest + c->width - 1) / c->width)
        return bad(c, "%zu chunks of %zu are not what blocks of %zu have", c->chunks, c->width,
                   p->longest);
    return true;
}

/* Checks the format version of the whole file, before any syntax that a newer one may have. */
static bool known_version(parser c)
{
    static const char marker[] = HKI_TEXT_FORMAT_LINE;
    const char *found = memmem(c.text, (size_t)(c.end - c.text), marker, sizeof marker - 1);
    uint32_t version = 0;
    if (!found) return true;
    c.line = 1;
    for (const char *t = c.text; t < found; t++)
        c.line += *t == c.newline;
    c.at = found + sizeof marker - 1;
    c.stop = c.end;
    if (!digit_next(&c)) return true;
    if (!number32(&c, "the format version", UINT32_MAX, &version)) return false;
    return version <= HKI_TEXT_FORMAT ||
           bad(&c, "plan format %u is newer than format %d of this release: upgrade hocket",
               version, HKI_TEXT_FORMAT);
}

hk_status hki_plan_parse(const char *text, size_t len, size_t *used, hki_plan *out,
                         char error[HKI_TEXT_ERROR])
{
    if (!len) text = ""; /* which may have been NULL */
    parser c = {.text = text,
                .end = text + len,
                .next = text + hki_min(*used, len),
                .newline = memchr(text, '\n', len) ? '\n' : '\r',
                .p = out,
                .error = error};
    *error = 0;
    c.first = c.next;
    if (len >= 2 && (!memcmp(text, "\xff\xfe", 2) || !memcmp(text, "\xfe\xff", 2)))
        bad(&c, "the text is UTF-16: save it as UTF-8");
    if (!*used && !known_version(c)) c.status = HK_INVALID;
    bool more = !c.status && next_line(&c),
         ok = more ? header(&c) : bad(&c, "there is no plan here");
    while (ok && (more = next_line(&c))) {
        const char *start = c.at;
        if (take(&c, "plan")) {
            c.next = start;
            break;
        }
        ok = line(&c);
    }
    if (ok && finish(&c)) {
        *used = (size_t)((more ? c.next : c.end) - text);
        return HK_OK;
    }
    out->status = c.status;
    out->error = "the text is no plan";
    return c.status;
}
