/* SPDX-License-Identifier: Apache-2.0
 * Plans from files and to streams, for the commands that show plans. */
#include "plan/plan.h"

#include <stdlib.h>
#include <string.h>

static char *read_all(const char *command, const char *path, size_t *len)
{
    FILE *f = strcmp(path, "-") ? fopen(path, "r") : stdin;
    size_t room = 1 << 16, got;
    char *text = tool_alloc(room);
    *len = 0;
    if (!f) {
        fprintf(stderr, "%s: %s: neither an operation nor a file: %m\n", command, path);
        exit(TOOL_USAGE);
    }
    while ((got = fread(text + *len, 1, room - *len, f)) > 0) {
        *len += got;
        if (*len < room) continue;
        char *grown = realloc(text, room *= 2);
        if (!grown) {
            fprintf(stderr, "%s: out of memory\n", command);
            exit(TOOL_COMMUNICATOR);
        }
        text = grown;
    }
    if (ferror(f)) {
        fprintf(stderr, "%s: %s: %m\n", command, path);
        exit(TOOL_USAGE);
    }
    if (f != stdin) fclose(f);
    return text;
}

uint32_t plan_hosts(struct argp_state *state, const char *text)
{
    char error[HK_TOOL_TEXT];
    const uint32_t ranks = hk_tool_hosts(text, NULL, 0, error);
    if (!ranks) argp_error(state, "--hosts %s: %s", text, error);
    return ranks;
}

hk_tool_plans *plan_read(const char *command, const char *path)
{
    char error[HK_TOOL_TEXT];
    size_t len;
    char *text = read_all(command, path, &len);
    hk_tool_plans *plans = hk_tool_plans_read(text, len, error);
    free(text);
    if (plans) return plans;
    fprintf(stderr, "%s: %s: %s\n", command, path, error);
    exit(TOOL_USAGE);
}

void plan_write(const hk_tool_plans *plans, uint32_t rank, size_t chunk, unsigned depth, FILE *to)
{
    const size_t room = 1 + hk_tool_plans_print(plans, rank, chunk, depth, NULL, 0);
    char *text = tool_alloc(room);
    hk_tool_plans_print(plans, rank, chunk, depth, text, room);
    fputs(text, to);
    free(text);
}
