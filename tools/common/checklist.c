/* SPDX-License-Identifier: Apache-2.0 */
#include "common/checklist.h"

#include <assert.h>
#include <math.h>
#include <stdarg.h>
#include <string.h>

static const char *const verdicts[] = {"ok", "problem", "skipped"};

checklist_item *checklist_add(checklist *list, const char *name)
{
    assert(list->n < CHECKLIST_ITEMS);
    list->items[list->n] = (checklist_item){.name = name};
    return &list->items[list->n++];
}

void checklist_set(checklist_item *item, checklist_verdict verdict, const char *measured, ...)
{
    va_list args;
    va_start(args, measured);
    vsnprintf(item->measured, sizeof item->measured, measured, args);
    va_end(args);
    item->verdict = verdict;
}

void checklist_remedy(checklist_item *item, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(item->remedy, sizeof item->remedy, format, args);
    va_end(args);
}

size_t checklist_problems(const checklist *list)
{
    size_t n = 0;
    for (size_t i = 0; i < list->n; i++)
        n += list->items[i].verdict == CHECKLIST_PROBLEM;
    return n;
}

static double sort_key(const checklist_item *item)
{
    if (!strcmp(item->name, "combined")) return 0;
    return item->verdict == CHECKLIST_PROBLEM ? item->speedup : INFINITY;
}

void checklist_sort(checklist *list)
{
    for (size_t i = 1; i < list->n; i++) {
        const checklist_item item = list->items[i];
        size_t at = i;
        for (; at && sort_key(&list->items[at - 1]) < sort_key(&item); at--)
            list->items[at] = list->items[at - 1];
        list->items[at] = item;
    }
}

static int has_prediction(const checklist_item *item)
{
    return item->speedup > 0 && isfinite(item->speedup);
}

void checklist_print(const checklist *list, FILE *to)
{
    for (const checklist_item *item = list->items; item < list->items + list->n; item++) {
        output_line(to, "%-8s %-14s %s", verdicts[item->verdict], item->name, item->measured);
        if (*item->remedy) output_line(to, "%23s remedy: %s", "", item->remedy);
        if (has_prediction(item))
            output_line(to, "%23s predicted speedup: %.2f", "", item->speedup);
    }
}

void checklist_json(const checklist *list, json_writer *json)
{
    json_write(json, "checks:[");
    for (const checklist_item *item = list->items; item < list->items + list->n; item++) {
        json_write(json, "\n{name:%s verdict:%s measured:%s remedy:%s", item->name,
                   verdicts[item->verdict], item->measured, item->remedy);
        json_write(json, has_prediction(item) ? "speedup:%.3f}" : "speedup:null}", item->speedup);
    }
    json_write(json, "]");
}
