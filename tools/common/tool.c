/* SPDX-License-Identifier: Apache-2.0 */
#include "tool.h"

#include "net/transport.h"
#include "output.h"

#include <math.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static const char *command = "hocket";

const char *tool_name(void) { return command; }

static bool is_failing;

#ifdef __SANITIZE_ADDRESS__
/* The callers of tool_fail leave their memory to the exit, which is no leak. */
__attribute__((visibility("default"))) int __lsan_is_turned_off(void);
int __lsan_is_turned_off(void) { return is_failing; }
#endif

void tool_fail(int code, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    char *text;
    if (vasprintf(&text, format, args) < 0) text = NULL;
    va_end(args);
    output_line(stderr, "%s: %s", command, text ? text : "out of memory");
    is_failing = true;
    exit(code);
}

long tool_number(struct argp_state *state, const char *option, const char *text, long low,
                 long high)
{
    uint64_t v = 0;
    if (!hki_parse_integer(text, (uint64_t)low, (uint64_t)high, &v))
        argp_error(state, "%s %s: give a number from %ld to %ld", option, text, low, high);
    return (long)v;
}

size_t tool_size(struct argp_state *state, const char *option, const char *text)
{
    uint64_t v = 0;
    if (!hki_parse_size(text, &v) || v > SIZE_MAX / 4)
        argp_error(state, "%s %s: give a size such as 64, 4K, 16M or 1G", option, text);
    return (size_t)v;
}

double tool_microseconds(struct argp_state *state, const char *option, const char *text)
{
    double us = 0;
    if (!hki_parse_duration(text, 1, &us) || us <= 0 || us > 1e9)
        argp_error(state, "%s %s: give a number above 0 (microseconds), or a time such as 2ms",
                   option, text);
    return us;
}

double tool_interval_us(struct argp_state *state, const char *option, const char *text,
                        int max_minutes)
{
    double us = 0;
    if (!hki_parse_duration(text, 1e6, &us) || !(us >= 1e5 && us <= max_minutes * 60e6))
        argp_error(state, "%s %s: give a time from 100ms to %dmin, such as 2s", option, text,
                   max_minutes);
    return us;
}

double tool_gb_per_s(struct argp_state *state, const char *option, const char *text)
{
    double rate = 0;
    if (!hki_parse_real(text, &rate) && hki_parse_bandwidth(text, 1e9, &rate)) rate /= 1e9;
    if (!(rate > 0) || rate > 1e9)
        argp_error(state, "%s %s: give a number above 0 (GB/s), or a rate such as 10gbit", option,
                   text);
    return rate;
}

uint32_t tool_ns(double us) { return (uint32_t)lround(fmin(fmax(us, 0) * 1000, UINT32_MAX)); }

uint32_t tool_byte_ps(double gb_per_s) { return gb_per_s > 0 ? tool_ns(1 / gb_per_s) : 0; }

uint64_t tool_rate(struct argp_state *state, const char *option, const char *text)
{
    uint64_t rate = 0;
    if (!hki_parse_rate(text, &rate))
        argp_error(state, "%s %s: give a rate such as 10gbit, 100mbit or 125M", option, text);
    if (!strpbrk(text, "bB")) /* network speeds are usually quoted in bits */
        fprintf(stderr,
                "%s: %s %s is read as %llu bytes per second, or %g Gbit/s. For bits, write a unit "
                "such as gbit\n",
                state->name, option, text, (unsigned long long)rate, (double)rate * 8 / 1e9);
    return rate;
}

const char *tool_size_text(size_t bytes, char text[32])
{
    static const char *const units[] = {"", "K", "M", "G", "T"};
    unsigned unit = 0;
    for (; bytes && bytes % 1024 == 0 && unit < 4; unit++)
        bytes /= 1024;
    snprintf(text, 32, "%zu%s", bytes, units[unit]);
    return text;
}

size_t tool_word(struct argp_state *state, const char *option, const char *text,
                 const char *const *words, size_t n)
{
    char list[400] = "";
    hki_writer out = {list, sizeof list, 0};
    for (size_t i = 0; i < n; i++) {
        if (hki_name_is(text, words[i])) return i;
        hki_append(&out, "%s%s", i ? ", " : "", words[i]);
    }
    argp_error(state, "%s %s: choose one of %s", option, text, list);
    return 0;
}

bool tool_op(const char *name, hki_op *op)
{
    return hki_op_parse(name, op) && hki_op_is_collective(*op) &&
           (!strcmp(name, hki_op_name(*op)) || access(name, F_OK));
}

size_t tool_op_names(const char *names[HKI_OPS], bool with_vector_variants)
{
    size_t n = 0;
    for (hki_op op = 0; op < HKI_OPS; op++)
        if (hki_op_is_collective(op) && (with_vector_variants || !hki_op_has_counts(op)))
            names[n++] = hki_op_name(op);
    return n;
}

hki_op tool_take_op(struct argp_state *state, const char *text, bool with_vector_variants)
{
    const char *names[HKI_OPS];
    const size_t n = tool_op_names(names, with_vector_variants);
    hki_op op = 0;
    hki_op_parse(names[tool_word(state, "operation", text, names, n)], &op);
    return op;
}

const hki_algo *tool_take_algo(struct argp_state *state, const char *option, const char *text,
                               hki_op op)
{
    const char *names[64] = {NULL};
    size_t n = 0;
    HKI_EACH_ALGO (a, op)
        if (n < HKI_COUNT(names)) names[n++] = a->name;
    return hki_algo_find(op, names[tool_word(state, option, text, names, n)]);
}

enum { MAX_NAMES = 64 };
_Static_assert(HKI_OPS + HK_DTYPES + HK_REDOPS <= MAX_NAMES, "room for any list of names");

static size_t op_names(const char **names) { return tool_op_names(names, true); }

static size_t dtype_names(const char **names)
{
    for (int t = 0; t < HK_DTYPES; t++)
        names[t] = hk_dtype_name((hk_dtype)t);
    return HK_DTYPES;
}

static size_t redop_names(const char **names)
{
    for (int i = 0; i < HK_REDOPS; i++)
        names[i] = hk_redop_name(HK_REDOP(i));
    return HK_REDOPS;
}

static const char *tool_transport(struct argp_state *state, const char *text)
{
    const char *names[16] = {"auto"};
    size_t n = 1;
    for (; n < HKI_COUNT(names) && hki_transports[n - 1]; n++)
        names[n] = hki_transports[n - 1]->name;
    return names[tool_word(state, "--transport", text, names, n)];
}

const hki_codec *tool_wire(struct argp_state *state, const char *text)
{
    const char *names[32] = {NULL};
    size_t n = 0;
    for (; n < HKI_COUNT(names) && hki_codecs[n]; n++)
        names[n] = hki_codecs[n]->name;
    return hki_is_off(text) ? NULL : hki_codecs[tool_word(state, "--wire", text, names, n)];
}

static char *tool_help(int key, const char *text, void *input)
{
    static const struct {
        const char *mark;
        size_t (*list)(const char **names);
    } lists[] = {{"<operations>", op_names},
                 {"<types>", dtype_names},
                 {"<reductions>", redop_names}};
    const char *names[MAX_NAMES];
    for (size_t i = 0; text && i < sizeof lists / sizeof *lists; i++) {
        const char *at = strstr(text, lists[i].mark);
        char *out = NULL;
        size_t n;
        FILE *f = at ? open_memstream(&out, &n) : NULL;
        if (!f) continue;
        fprintf(f, "%.*s", (int)(at - text), text);
        for (size_t k = 0, count = lists[i].list(names); k < count; k++)
            fprintf(f, "%s%s", k ? " " : "", names[k]);
        fputs(at + strlen(lists[i].mark), f);
        fclose(f);
        return out;
    }
    return (char *)text;
}

static void store(struct argp_state *state, const tool_option *o, char *text)
{
    const char *names[MAX_NAMES];
    char name[64] = {'-', o->letter};
    if (!o->letter) snprintf(name, sizeof name, "--%s", o->name);
    if (o->flag) *o->flag = true;
    if (o->text) *o->text = text;
    if (o->transport) *o->transport = tool_transport(state, text);
    if (o->wire) *o->wire = tool_wire(state, text);
    if (o->size) *o->size = tool_size(state, name, text);
    if (o->dtype)
        *o->dtype = (hk_dtype)tool_word(state, "--dtype", text, names, dtype_names(names));
    if (o->redop)
        *o->redop = HK_REDOP(tool_word(state, "--redop", text, names, redop_names(names)));
    if (o->microseconds) *o->microseconds = tool_microseconds(state, name, text);
    if (o->ns) *o->ns = tool_ns(tool_microseconds(state, name, text));
    if (o->byte_ps) *o->byte_ps = tool_byte_ps(tool_gb_per_s(state, name, text));
    if (o->bytes_per_s) *o->bytes_per_s = tool_rate(state, name, text);
    if (o->integer) *o->integer = (int)tool_number(state, name, text, o->low, o->high);
    if (o->number) *o->number = (uint32_t)tool_number(state, name, text, o->low, o->high);
    if (o->parse) o->parse(state, text);
}

static bool is_row(const tool_option *o) { return o->name || o->doc; }

/* argp's key of option i. Aliases and headings have none, and keys above 255 have no short form. */
static int key_of(const tool_option *options, int i)
{
    if (!options[i].name || options[i].flags & OPTION_ALIAS) return 0;
    return options[i].letter ? options[i].letter : 256 + i;
}

static error_t dispatch(int key, char *text, struct argp_state *state)
{
    const tool_syntax *s = state->input;
    if (key == ARGP_KEY_END && s->check) s->check(state);
    if (key == ARGP_KEY_ARG && s->argument) {
        s->argument(state, text);
        return 0;
    }
    for (int i = 0; key != ARGP_KEY_ARG && s->options && is_row(&s->options[i]); i++) {
        if (key != key_of(s->options, i)) continue;
        store(state, &s->options[i], text);
        return 0;
    }
    return ARGP_ERR_UNKNOWN;
}

void tool_parse_syntax(tool_syntax *s, int argc, char **argv, unsigned flags)
{
    int n = 0;
    while (s->options && is_row(&s->options[n]))
        n++;
    struct argp_option rows[n + 1];
    rows[n] = (struct argp_option){0};
    for (int i = 0; i < n; i++) {
        const tool_option *o = &s->options[i];
        const int key = key_of(s->options, i);
        rows[i] = (struct argp_option){o->name, key, o->arg, o->flags, o->doc, o->group};
    }
    const struct argp argp = {n ? rows : NULL, dispatch, s->args_doc,
                              s->doc,          NULL,     .help_filter = tool_help};
    command = argv[0];
    argp_err_exit_status = TOOL_USAGE;
    if (argp_parse(&argp, argc, argv, flags, NULL, s)) exit(TOOL_USAGE);
}

void tool_write_until(tool_file *rest, const char *mark, FILE *to)
{
    const unsigned char *end = mark ? memmem(rest->text, rest->len, mark, strlen(mark))
                                    : rest->text + rest->len;
    HKI_ASSERT(end);
    const size_t done = (size_t)(end - rest->text) + (mark ? strlen(mark) : 0);
    fwrite(rest->text, 1, (size_t)(end - rest->text), to);
    *rest = (tool_file){rest->text + done, rest->len - done};
}

void *tool_alloc(size_t bytes)
{
    void *p = calloc(1, bytes ? bytes : 1);
    if (!p) tool_fail(TOOL_COMMUNICATOR, "out of memory for %zu bytes", bytes);
    return p;
}

void *tool_grow(void *array, size_t n, size_t element_bytes)
{
    if ((n & (n - 1)) == 0) array = reallocarray(array, 2 * n + 1, element_bytes);
    if (!array) tool_fail(TOOL_COMMUNICATOR, "out of memory");
    return array;
}

int tool_ascending(const void *a, const void *b)
{
    return COMPARE(*(const double *)a, *(const double *)b);
}
