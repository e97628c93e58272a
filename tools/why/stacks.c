/* SPDX-License-Identifier: Apache-2.0 */
#include "why/stacks.h"

#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#define FIRST_FRAMES 3 /* of a path, that are shown even if they are a package's private ones */

typedef struct stack_frames {
    size_t n;
    struct {
        char text[200]; /* "train.py:31 in main" */
        bool is_own;
    } at[HK_FLIGHT_FRAMES]; /* innermost first */
} stack_frames;

static void split(const hk_flight_stack *stack, stack_frames *out)
{
    const char *at = stack->frames;
    out->n = 0;
    for (size_t i = 0; *at && i < HK_FLIGHT_FRAMES; i++) {
        const char *end = strchrnul(at, '\n'), *slash = memrchr(at, '/', (size_t)(end - at));
        if (slash) at = slash + 1;
        snprintf(out->at[out->n].text, sizeof out->at->text, "%.*s", (int)(end - at), at);
        out->at[out->n].is_own = stack->files[i] == HK_FLIGHT_USER_FILE;
        out->n += stack->files[i] != HK_FLIGHT_RUNTIME_FILE;
        at = end + (*end != 0);
    }
}

const hk_flight_stack *stack_of_site(const hk_flight *f, const hk_flight_site *site)
{
    static const hk_flight_stack none;
    const uint64_t key = site ? f->history.site_stacks[site - f->context.sites] : 0;
    for (size_t i = 0; key && i < HK_FLIGHT_STACKS; i++)
        if (f->history.stacks[i].key == key) return &f->history.stacks[i];
    return &none;
}

/* Returns whether any two differ. */
static bool compare(const hk_flight_stack *const *stacks, size_t n, common_frames *common)
{
    static stack_frames a, b;
    size_t outer = SIZE_MAX, inner = SIZE_MAX, least = SIZE_MAX, most = 0;
    a.n = 0;
    for (size_t i = 0, k; i < n; i++) {
        split(stacks[i], &b);
        if (!b.n) continue;
        if (!a.n) a = b;
        least = MIN(least, b.n);
        most = MAX(most, b.n);
        for (k = 0; k < least && !strcmp(a.at[a.n - 1 - k].text, b.at[b.n - 1 - k].text);)
            k++;
        outer = MIN(outer, k);
        for (k = 0; k < least && !strcmp(a.at[k].text, b.at[k].text);)
            k++;
        inner = MIN(inner, k);
    }
    if (outer >= most) return false;
    common->outer = MIN(outer, least - 1);
    common->inner = MIN(inner, least - 1 - common->outer);
    return true;
}

common_frames stacks_common(const hk_flight_stack *const *stacks, size_t n)
{
    common_frames common = {0};
    compare(stacks, n, &common);
    return common;
}

bool stacks_differ(const hk_flight_stack *a, const hk_flight_stack *b)
{
    return a->key != b->key && compare((const hk_flight_stack *[]){a, b}, 2, &(common_frames){0});
}

bool stacks_differ_in_call(const flight_rank *a, const flight_rank *b, const hk_flight_call *call)
{
    const hk_flight_site *x = a ? hki_flight_call_site(a->record, call) : NULL,
                         *y = b ? hki_flight_call_site(b->record, call) : NULL;
    return x && y && *x->line && *y->line &&
           (strcmp(x->line, y->line) != 0 ||
            stacks_differ(stack_of_site(a->record, x), stack_of_site(b->record, y)));
}

/* Of a package's frames it gives only the names, each one once, and the module where that changes.
 * A trainer's module often names the phase, as in evaluation_loop.on_run_end. */
bool stack_path(const hk_flight_stack *stack, common_frames common, const char *line,
                char out[CAUSE_TEXT])
{
    static stack_frames frames;
    split(stack, &frames);
    const char *names[HK_FLIGHT_FRAMES], *previous = "";
    size_t shown = 0;
    bool says_more = false;
    *out = 0;
    for (size_t i = frames.n - MIN(frames.n, common.outer); i-- > common.inner;) {
        const char *text = frames.at[i].text, *in = strstr(text, " in ");
        if (!in || (shown && strcmp(text, frames.at[i + 1].text) == 0)) continue;
        const char *name = in + strlen(" in ");
        bool is_noise = shown >= FIRST_FRAMES && (*name == '_' || strstr(name, "wrap") == name);
        for (size_t k = 0; k < shown; k++)
            is_noise |= strcmp(names[k], name) == 0;
        if (is_noise && !frames.at[i].is_own) continue;
        const size_t module = strcspn(text, ".") + 1;
        const bool has_module = *text != '_' && strncmp(text, previous, module) != 0;
        if (shown) cause_say(out, " > ");
        if (!shown || frames.at[i].is_own)
            cause_say(out, "%s (%.*s)", name, (int)(in - text), text);
        else
            cause_say(out, "%.*s%s", has_module ? (int)module : 0, text, name);
        previous = text;
        names[shown++] = name;
        says_more |= !strstr(line, text);
    }
    return says_more;
}
