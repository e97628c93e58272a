/* SPDX-License-Identifier: Apache-2.0 */
#include "trace/trace_checks.h"

#include <stdlib.h>

static void check_straggler(const trace_job *job, checklist *list)
{
    double *caused_ns = tool_alloc(job->nowners * sizeof *caused_ns), total_ns = 0;
    size_t worst = 0;
    for (size_t at = 0, n; (n = trace_instance(job, at)); at += n) {
        const trace_use *last = &job->uses[trace_last(job, at, n)];
        for (size_t i = at; i < at + n; i++)
            caused_ns[job->files[last->file].owner] +=
                (double)trace_late(&job->uses[i], last->event->begin_ns);
    }
    for (size_t k = 0; k < job->nowners; k++) {
        total_ns += (double)(job->owners[k].to - job->owners[k].from);
        if (caused_ns[k] > caused_ns[worst]) worst = k;
    }
    const double share = total_ns > 0 ? caused_ns[worst] / total_ns : 0;
    checklist_item *item =
        checklist_add(list, "straggler", share > 0.25 ? CHECKLIST_PROBLEM : CHECKLIST_OK,
                      "%.0f %% of the time was waiting for rank %u", 100 * share,
                      job->owners[worst].rank);
    if (item->verdict == CHECKLIST_PROBLEM)
        checklist_remedy(item, "compare that rank's input, CPU binding and load with the others'");
    free(caused_ns);
}

void trace_checklist(const trace_job *job, const trace_options *options, checklist *list)
{
    (void)options;
    if (job->nuses)
        check_straggler(job, list);
    else
        checklist_add(list, "straggler", CHECKLIST_SKIPPED, "the trace has no collectives");
}
