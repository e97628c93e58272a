/* SPDX-License-Identifier: Apache-2.0
 *
 * The fingerprint of a command, by which the launchers of a job's nodes recognize each other;
 * docs/reference/launchers.md#job-identity gives the rules. It has two hashes: one of the whole
 * command, and one without what may differ between the nodes. Only the second depends on file
 * modes, so equal commands always match. Arguments may hold passwords, so it shows none. */
#include "launch.h"

#include "common/output.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

typedef struct fingerprint {
    uint64_t exact, portable; /* FNV-1a */
    const char *program;      /* for messages */
    bool has_script, expects_program, is_after_python;
} fingerprint;

static void add(uint64_t *hash, int byte) { *hash = (*hash ^ (uint8_t)byte) * 0x100000001b3U; }

static const char *file_name(const char *path)
{
    const char *slash = strrchr(path, '/');
    return slash ? slash + 1 : path;
}

static bool has_suffix(const char *path, const char *suffix)
{
    const char *dot = strrchr(path, '.');
    return dot && !strcmp(dot, suffix);
}

static mode_t regular_file_mode(const char *path)
{
    struct stat file;
    return !stat(path, &file) && S_ISREG(file.st_mode) ? file.st_mode : 0;
}

static bool is_program(const char *word)
{
    return has_suffix(word, ".py") || has_suffix(word, ".sh") ||
           (strchr(word, '/') && regular_file_mode(word) & (S_IXUSR | S_IXGRP | S_IXOTH));
}

static bool is_configuration(const char *name)
{
    return has_suffix(name, ".json") || has_suffix(name, ".toml") || has_suffix(name, ".yaml") ||
           has_suffix(name, ".yml");
}

static bool is_python(const char *name)
{
    return !strncmp(name, "python", 6) && !name[6 + strspn(name + 6, "0123456789.")];
}

/* Many folders have a train.py. Compiled programs are left out, as each host may build its own. */
static void add_script(fingerprint *f, const char *path)
{
    FILE *script = regular_file_mode(path) ? fopen(path, "re") : NULL;
    for (int byte; script && (byte = getc(script)) != EOF;) {
        add(&f->exact, byte);
        if (byte != '\r') add(&f->portable, byte);
    }
    if (script) fclose(script);
    f->has_script = true;
}

/* Leaves out each integer that may number a node, from 0 or from 1. */
static void add_without_node_numbers(uint64_t *hash, const char *text, int nodes)
{
    while (*text) {
        size_t length = strspn(text, "0123456789");
        if (length) {
            char *end;
            const double value = strtod(text, &end);
            const bool is_integer = end - (end[-1] == '.') == text + length;
            if (is_integer && value <= nodes) {
                text += length;
                continue;
            }
            length = (size_t)(end - text);
        }
        for (length += !length; length; length--)
            add(hash, *text++);
    }
}

static void add_word(fingerprint *f, const char *word, int nodes)
{
    const char *name = file_name(word);
    const bool names_program = f->expects_program || is_program(word);
    f->expects_program = !strcmp(word, "-m") && f->is_after_python;
    f->is_after_python = is_python(name) || (f->is_after_python && *word == '-');
    if (f->is_after_python) return; /* the interpreter, or its option */
    if (!f->has_script && has_suffix(name, ".py")) add_script(f, word);
    if (names_program) /* train1 and train2 are different ones */
        nodes = -1;
    else if (name != word && !is_configuration(name))
        name = "/";
    add_without_node_numbers(&f->portable, name, nodes);
    add(&f->portable, 0);
}

void launch_set_fingerprint(launch_options *o)
{
    const uint64_t basis = 0xcbf29ce484222325U;
    fingerprint f = {basis, basis, file_name(o->argv[0]), .expects_program = true};
    for (char **argument = o->argv; *argument; argument++) {
        const size_t bytes = strlen(*argument) + 1;
        for (size_t i = 0; i < bytes; i++)
            add(&f.exact, (*argument)[i]);
        char *words = memcpy(tool_alloc(bytes), *argument, bytes), *rest;
        /* Splits --data=DIR and the command of `sh -c`, but no file's name. */
        const char *separators = strchr(words, '/') && !access(words, F_OK) ? "" : " \t\n=";
        for (char *word = strtok_r(words, separators, &rest); word;
             word = strtok_r(NULL, separators, &rest))
            add_word(&f, word, o->nodes);
        free(words);
        if (is_python(f.program) && has_suffix(*argument, ".py")) f.program = file_name(*argument);
    }
    snprintf(o->fingerprint, sizeof o->fingerprint, "%016" PRIx64 ":%.20s #%012" PRIx64, f.portable,
             output_escaped(f.program), f.exact & 0xffffffffffffU);
}
