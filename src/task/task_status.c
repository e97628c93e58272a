/* SPDX-License-Identifier: Apache-2.0 */
#include "task/task_status.h"

#include "os/os.h"

/* Less than any communicator takes of a segment, so the segment fills up before its table. */
#define SEGMENT_BYTES_PER_ENTRY (256 << 10)

static hki_status_ref segment_table(hki_segment *segment)
{
    const uint32_t capacity = hki_min(segment->bytes / SEGMENT_BYTES_PER_ENTRY, HK_STATUS_ENTRIES);
    hk_status_entry *entries = hki_segment_alloc(segment, capacity * sizeof *entries);
    if (!entries) return (hki_status_ref){0};
    const uint64_t offset = (uint64_t)((uint8_t *)entries - segment->base);
    return (hki_status_ref){entries, {.offset = offset, .capacity = capacity}};
}

static hki_status_ref choose_table(hki_engine *e, uint32_t ranks)
{
    hki_status_ref table = hki_status_launcher_table();
    if (table.entries) return table;
    if (!e->thread_group && hki_launcher_record_table(ranks, &table)) return table;
    if (!e->status_table.entries) e->status_table = segment_table(e->segment);
    return e->status_table;
}

bool hki_task_status_open(hki_tasks *tasks)
{
    const hki_shape *shape = &tasks->routes->shape;
    const hki_status_ref table = choose_table(tasks->engine, shape->ranks);
    hk_status_entry *entry = hki_status_claim(&table);
    if (!entry) return table.entries != NULL;
    /* An operation takes more than a nanosecond, so this is beyond the count of earlier engines. */
    tasks->engine->status_order = hki_now_ns();
    HKI_STATUS_SET(entry, waiting_for, HK_STATUS_NO_RANK);
    HKI_STATUS_SET(entry, since_us, hki_now_ns() / 1000); /* launchers of 0.2 always print it */
    HKI_STATUS_SET(entry, owner, tasks->engine->segment->token);
    HKI_STATUS_SET(entry, job_rank, hki_status_job_rank());
    HKI_STATUS_SET(entry, ranks, shape->ranks);
    HKI_STATUS_SET(entry, rank, shape->rank);
    HKI_STATUS_SET(entry, uid, shape->uid);
    tasks->status = entry;
    hki_activity *activity = &tasks->routes->bulletin->activity;
    activity->status = table.location;
    atomic_store(&activity->has_status, 1U);
    return true;
}

void hki_task_status_close(hki_tasks *tasks)
{
    if (tasks->status) __atomic_store_n(&tasks->status->open, 0, __ATOMIC_RELEASE);
}

void hki_task_status_describe_wait(hk_status_entry *status, const hk_request *t, uint32_t rank,
                                   uint64_t offset_us)
{
    const hki_tasks *tasks = t->tasks;
    const hki_routes *routes = tasks->routes;
    const bool collective = t->kind == HKI_TASK_COLLECTIVE;
    HKI_STATUS_SET(status, bytes, hki_max(t->in_bytes, t->out_bytes));
    HKI_STATUS_SET(status, step, collective && t->started ? t->run.steps_done : 0);
    HKI_STATUS_SET(status, steps,
                   collective ? t->entry->program.chunks * t->entry->plan.nsteps : 1);
    HKI_STATUS_SET(status, waiting_for, rank);
    HKI_STATUS_SET(status, waiting_for_job_rank,
                   rank < routes->shape.ranks && !tasks->engine->thread_group
                       ? routes->peers[rank]->job_rank
                       : HK_STATUS_NO_RANK);
    HKI_STATUS_SET(status, since_us, t->issued_us + offset_us);
    __atomic_store_n(&status->state, HK_STATUS_WAITING, __ATOMIC_RELEASE);
}

void hki_task_status_waiting(const hk_request *t, uint32_t rank, uint64_t now_us,
                             uint64_t offset_us)
{
    hki_tasks *tasks = t->tasks;
    if (tasks->shown != t) hki_task_status_running(tasks, t);
    tasks->shown = t;
    hki_task_status_describe_wait(tasks->status, t, rank, offset_us);
    hki_activity *activity = &tasks->routes->bulletin->activity;
    atomic_store_explicit(&activity->waiting_for, rank, memory_order_relaxed);
    atomic_store_explicit(&activity->checked_us, now_us + offset_us, memory_order_relaxed);
    atomic_store_explicit(&activity->state, HK_STATUS_WAITING, memory_order_relaxed);
}

void hki_task_status_end_wait(hki_tasks *tasks)
{
    hk_status_entry *status = tasks->status;
    atomic_store(&tasks->routes->bulletin->activity.state, HK_STATUS_IDLE);
    HKI_STATUS_SET(status, waiting_for, HK_STATUS_NO_RANK);
    HKI_STATUS_SET(status, step, 0);
    HKI_STATUS_SET(status, steps, 0);
}
