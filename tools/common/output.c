/* SPDX-License-Identifier: Apache-2.0 */
#include "output.h"

#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

static int write_escaped(FILE *stream, const char *text, size_t bytes, hki_syntax syntax)
{
    int characters = 0;
    for (size_t done = 0; done < bytes;) {
        char part[1024];
        done += hki_escape_as(part, sizeof part, text + done, bytes - done, syntax);
        fputs(part, stream);
        for (const char *c = part; *c; c++)
            characters += (*c & 0xc0) != 0x80;
    }
    return characters;
}

int output_text(FILE *stream, const char *text, hki_syntax syntax)
{
    return write_escaped(stream, text, strlen(text), syntax);
}

const char *output_escaped(const char *text)
{
    static char escaped[4096];
    hki_escape_as(escaped, sizeof escaped, text, strlen(text), HKI_TERMINAL);
    return escaped;
}

void output_line(FILE *stream, const char *format, ...)
{
    char *line = NULL;
    va_list args;
    va_start(args, format);
    if (vasprintf(&line, format, args) < 0) line = NULL;
    va_end(args);
    output_text(stream, line ? line : "hocket: out of memory", HKI_TERMINAL);
    fputc('\n', stream);
    free(line);
}

char *output_ranges(char *text, size_t bytes, const bool *has, int n, int shortest)
{
    size_t used = 0;
    for (int i = 0; i < n && used + 32 < bytes; i++) {
        int run = 0;
        while (i + run < n && has[i + run])
            run++;
        if (run) used += (size_t)snprintf(text + used, 16, "%s%d", used ? "," : "", i);
        if (run < shortest) continue;
        i += run - 1;
        used += (size_t)snprintf(text + used, 16, "-%d", i);
    }
    snprintf(text + used, 4, "%s", used + 32 < bytes ? "" : "...");
    return text;
}

static ssize_t write_lines(void *stream, const char *text, size_t bytes)
{
    for (size_t done = 0; done < bytes;) {
        const char *line = text + done, *newline = memchr(line, '\n', bytes - done);
        const size_t length = newline ? (size_t)(newline - line) : bytes - done;
        write_escaped(stream, line, length, HKI_TERMINAL);
        if (newline) fputc('\n', stream);
        done += length + 1;
    }
    return fflush(stream) ? 0 : (ssize_t)bytes;
}

void output_escape_stderr(void)
{
    FILE *filter = fopencookie(stderr, "w", (cookie_io_functions_t){.write = write_lines});
    if (!filter) return;
    setvbuf(stderr, NULL, _IOFBF, 0); /* one write a line, so that lines of ranks do not mix */
    setvbuf(filter, NULL, _IOLBF, 0);
    stderr = filter;
}

/* Writes the argument of the conversion at `format`, and returns the conversion's length. */
static size_t write_argument(FILE *to, const char *format, va_list *args)
{
    const size_t last = strcspn(format, "sduxfg");
    char spec[16] = "";
    memcpy(spec, format, last + 1);
    if (format[last] == 's') {
        const char *text = va_arg(*args, const char *);
        fputs(text ? "\"" : "null", to);
        if (text) output_text(to, text, HKI_JSON);
        if (text) fputc('"', to);
    } else if (strchr("fg", format[last])) { // NOLINT(bugprone-branch-clone): the types differ
        fprintf(to, spec, va_arg(*args, double));
    } else if (strpbrk(spec, "lz")) {
        fprintf(to, spec, va_arg(*args, uint64_t));
    } else {
        fprintf(to, spec, va_arg(*args, unsigned));
    }
    return last + 1;
}

void json_write(json_writer *json, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    while (*format) {
        format += strspn(format, " ");
        const size_t space = strspn(format, " \n");
        const char *token = format + space;
        if (json->needs_comma && !strchr("]}", *token))
            fputs(space || json->is_compact ? "," : ", ", json->to);
        fwrite(format, 1, space, json->to);
        if (!*token) break;
        const char *end = token + (strchr("[]{}", *token) ? 1 : strcspn(token, ":]} \n"));
        const bool is_key = *end == ':';
        const char *quote = is_key && *token != '%' ? "\"" : "";
        fputs(quote, json->to);
        for (const char *at = token; at < end;)
            if (*at == '%')
                at += write_argument(json->to, at, &args);
            else
                fputc(*at++, json->to);
        if (is_key) fprintf(json->to, json->is_compact ? "%s:" : "%s: ", quote);
        json->needs_comma = !is_key && !strchr("[{", end[-1]);
        format = end + is_key;
    }
    va_end(args);
}
