/* SPDX-License-Identifier: Apache-2.0
 *
 * What the sub-commands of `hocket` share. A sub-command is one folder that defines
 * `const tool_command tool_command_NAME`, and the build finds it. */
#ifndef HOCKET_TOOL_H
#define HOCKET_TOOL_H

#include "algo/algo.h"
#include "base/value.h"
#include "os/env.h"
#include "os/os.h"

#include <hocket/hocket.h>
#include <hocket/unstable/records.h>

#include <argp.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Exit codes of every sub-command; main.c prints this list. */
enum {
    TOOL_OK = 0,
    TOOL_WRONG_DATA = 1,   /* an operation gave wrong elements */
    TOOL_USAGE = 2,        /* the command line cannot be right */
    TOOL_COMMUNICATOR = 3, /* ranks could not meet, or an operation failed */
    TOOL_TIME_LIMIT = 124, /* `hocket run --timeout` */
    TOOL_CANNOT_RUN = 126, /* `hocket run`: the program may not be executed */
    TOOL_NOT_FOUND = 127,  /* `hocket run`: there is no such program */
    TOOL_SIGNAL = 128,     /* + n: ended by signal n */
};

typedef struct tool_command {
    const char *name, *summary;        /* the summary says what it does: "starts ..." */
    int (*run)(int argc, char **argv); /* argv[0] is "hocket NAME"; returns the exit code */
} tool_command;

/* A file of the sources that the build puts into the program. */
typedef struct tool_file {
    const unsigned char *text;
    size_t len;
} tool_file;

/* Writes a template up to `mark`, and advances it past the mark. NULL writes the rest. */
void tool_write_until(tool_file *, const char *mark, FILE *to);

extern const tool_command *const tool_commands[]; /* by name, NULL-terminated, generated */

/* ---- Arguments: the functions that take a state end the process with TOOL_USAGE when the text is
 * wrong */

/* An option, and where its value goes. The destination that is set selects the parser. */
typedef struct tool_option {
    const char *name, *arg; /* no name: a heading. No arg: an option without a value */
    int group;              /* the paragraph of --help */
    const char *doc;
    char letter; /* the short form, if there is one */
    int flags;   /* OPTION_HIDDEN or OPTION_ALIAS */
    bool *flag;  /* becomes true if the option is given, with or without a value */
    const char **text, **transport;
    const hki_codec **wire;
    size_t *size;
    hk_dtype *dtype;
    hk_redop *redop;
    double *microseconds;
    uint32_t *ns, *byte_ps; /* from microseconds, and from GB/s */
    uint64_t *bytes_per_s;
    int *integer;
    uint32_t *number;
    long low, high;                                 /* the range of an integer or a number */
    void (*parse)(struct argp_state *, char *text); /* for any other kind of value */
} tool_option;

/* A command line. Help texts can have <operations>, <types> and <reductions> in them, which become
 * the names of those that the library has. */
typedef struct tool_syntax {
    const tool_option *options; /* up to one without name and doc; NULL: none */
    const char *args_doc, *doc;
    void (*argument)(struct argp_state *, char *text); /* takes each positional argument */
    void (*check)(struct argp_state *);                /* runs at the end */
} tool_syntax;

/* argp_parse with exit code 2 for a wrong command line. */
void tool_parse_syntax(tool_syntax *, int argc, char **argv, unsigned flags);
long tool_number(struct argp_state *, const char *option, const char *text, long low, long high);
/* "64", "4K", "16M", "1G": bytes in powers of 1024. */
size_t tool_size(struct argp_state *, const char *option, const char *text);
const char *tool_size_text(size_t bytes, char text[32]); /* 65536 as "64K" */
/* Parse a positive duration or rate. A number without a unit is in the unit of the result. */
double tool_microseconds(struct argp_state *, const char *option, const char *text);
double tool_gb_per_s(struct argp_state *, const char *option, const char *text);
/* Parses a time of at least 100 ms. A number without a unit is in seconds. */
double tool_interval_us(struct argp_state *, const char *option, const char *text, int max_minutes);
/* Convert to the predictor's units. A rate of 0 takes no time. */
uint32_t tool_ns(double us);
uint32_t tool_byte_ps(double gb_per_s);
/* Parses a rate with a unit, or in bytes per second. Returns bytes per second. */
uint64_t tool_rate(struct argp_state *, const char *option, const char *text);
/* Index of text in words[0..n). */
size_t tool_word(struct argp_state *, const char *option, const char *text,
                 const char *const *words, size_t n);
/* The collective of that name, or false. An existing file wins over an inexact spelling. */
bool tool_op(const char *name, hki_op *);
/* Lists the names of the collectives, and returns how many there are. */
size_t tool_op_names(const char *names[HKI_OPS], bool with_vector_variants);
hki_op tool_take_op(struct argp_state *, const char *text, bool with_vector_variants);
const hki_algo *tool_take_algo(struct argp_state *, const char *option, const char *text, hki_op);
/* A wire format that the library has; NULL for off. */
const hki_codec *tool_wire(struct argp_state *, const char *text);

const char *tool_name(void); /* "hocket COMMAND", once its arguments are parsed */
/* Prints "hocket COMMAND: " and the message as a line, and exits with `code`. */
__attribute__((format(printf, 2, 3), noreturn)) void tool_fail(int code, const char *format, ...);
/* Allocates or ends the process. */
void *tool_alloc(size_t bytes);
/* Returns `array` with room for element n. It must have grown only this way, from NULL. */
void *tool_grow(void *array, size_t n, size_t element_bytes);

#define COMPARE(a, b) (((a) > (b)) - ((a) < (b)))
/* Compares doubles, for qsort. */
int tool_ascending(const void *a, const void *b);

#endif
