/* SPDX-License-Identifier: Apache-2.0
 * The results of tuning checks, which `hocket doctor` prints and the trace page shows. */
#ifndef HOCKET_CHECKLIST_H
#define HOCKET_CHECKLIST_H

#include "common/output.h"

#define CHECKLIST_ITEMS 32
#define CHECKLIST_TEXT 512

typedef enum checklist_verdict {
    CHECKLIST_OK,
    CHECKLIST_PROBLEM,
    CHECKLIST_SKIPPED /* it does not apply or cannot be measured; `measured` says why */
} checklist_verdict;

typedef struct checklist_item {
    const char *name; /* static; scripts select by it */
    checklist_verdict verdict;
    char measured[CHECKLIST_TEXT];
    char remedy[CHECKLIST_TEXT]; /* may be empty unless there is a problem */
    double speedup;              /* of the whole job, predicted for the remedy; 0: no prediction */
} checklist_item;

typedef struct checklist {
    checklist_item items[CHECKLIST_ITEMS];
    size_t n;
} checklist;

/* Appends an item without a problem. It stays the list's. */
checklist_item *checklist_add(checklist *, const char *name);
/* Sets the verdict and the measured value of an item. */
__attribute__((format(printf, 3, 4))) void checklist_set(checklist_item *, checklist_verdict,
                                                         const char *measured, ...);
__attribute__((format(printf, 2, 3))) void checklist_remedy(checklist_item *, const char *format,
                                                            ...);
size_t checklist_problems(const checklist *);
/* Moves the problems to the end, by falling speedup. "combined" stays last. */
void checklist_sort(checklist *);
void checklist_print(const checklist *, FILE *to);
/* Writes the member "checks": objects with the keys name, verdict, measured, remedy and speedup. */
void checklist_json(const checklist *, json_writer *);

#endif
