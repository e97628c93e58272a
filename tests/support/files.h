/* SPDX-License-Identifier: Apache-2.0
 * Whole files and golden files. */
#ifndef TEST_FILES_H
#define TEST_FILES_H

#include "test.h"

/* Returns the contents with a NUL appended. The caller frees them. */
static inline void *read_file(const char *path, size_t *len)
{
    FILE *f = fopen(path, "rb");
    if (!f) fail_msg("%s cannot be read", path);
    fseek(f, 0, SEEK_END);
    *len = (size_t)ftell(f);
    rewind(f);
    void *bytes = calloc(*len + 1, 1);
    assert_int_equal(fread(bytes, 1, *len, f), *len);
    fclose(f);
    return bytes;
}

static inline void write_file(const char *path, const void *bytes, size_t len)
{
    FILE *f = fopen(path, "wb");
    if (!f || fwrite(bytes, 1, len, f) != len || fclose(f)) fail_msg("%s cannot be written", path);
}

/* Compares `text` with a golden file, and reports the first line that differs. */
static inline bool matches_golden(const char *path, const char *text)
{
    size_t len, line = 1;
    if (getenv("BLESS")) write_file(path, text, strlen(text));
    if (access(path, F_OK)) fail_msg("no golden file %s; BLESS=1 writes it", path);
    char *golden = read_file(path, &len);
    const bool same = len == strlen(text) && !strcmp(golden, text);
    for (size_t i = 0; text[i] && golden[i] == text[i]; i++)
        line += text[i] == '\n';
    if (!same) print_error("%s:%zu: the text has changed; BLESS=1 accepts it\n", path, line);
    free(golden);
    return same;
}

#endif
