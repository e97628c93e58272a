/* SPDX-License-Identifier: Apache-2.0 */
#include "task/event.h"

#include "os/clock.h"
#include "os/os.h"

hk_event *hki_event_new(void)
{
    hk_event *event = hki_alloc(sizeof *event);
    if (event) atomic_init(&event->users, 1);
    return event;
}

hk_event *hki_event_hold(hk_event *event)
{
    const uint32_t users = atomic_fetch_add(&event->users, 1);
    HKI_ASSERT(users);
    return event;
}

void hki_event_drop(hk_event *event)
{
    const uint32_t users = atomic_fetch_sub(&event->users, 1);
    HKI_ASSERT(users);
    if (users > 1) return;
    HKI_ASSERT(!event->waiting); /* each task that waits is a user */
    hki_free(event);
}

void hki_event_record(hk_event *event, hk_status status)
{
    hki_lock_take(&event->lock);
    if (!atomic_load(&event->recorded)) {
        event->status = status;
        atomic_store(&event->recorded, 1);
        hki_futex_wake(&event->recorded, true);
        for (hki_after *a = event->waiting; a; a = a->next)
            hki_progress_poke(a->engine);
    }
    hki_lock_give(&event->lock);
}

bool hki_event_reset(hk_event *event)
{
    hki_lock_take(&event->lock);
    const bool used = event->waiting != NULL;
    if (!used) atomic_store(&event->recorded, 0);
    hki_lock_give(&event->lock);
    return !used;
}

hk_status hki_event_wait(hk_event *event, uint64_t timeout_us)
{
    const uint64_t now = hki_now_us(),
                   limit = timeout_us > UINT64_MAX - now ? UINT64_MAX : now + timeout_us;
    while (!atomic_load(&event->recorded)) {
        const uint64_t at = limit == UINT64_MAX ? 0 : hki_now_us();
        if (at >= limit) return HK_WAIT_EXPIRED;
        hki_futex_wait(&event->recorded, 0,
                       limit == UINT64_MAX ? UINT64_MAX : hki_min(limit - at, HKI_CLOCK_SLICE_US));
    }
    return event->status;
}

static void run_action(hk_event *event)
{
    if (!event->action) return;
    event->action(event->arg);
    event->action = NULL;
}

void hki_event_finish(hk_event **event, hk_status status)
{
    if (!*event) return;
    if (!status) run_action(*event);
    hki_event_record(*event, status);
    hki_event_drop(*event);
    *event = NULL;
}

/* ---- Tasks that come after events */

hk_status hki_after_set(hki_after_list *l, hki_engine *e, hk_event *const *events, size_t n)
{
    if (!n) return HK_OK;
    HKI_ASSERT(!l->each && n <= HKI_AFTER_MAX);
    l->each = hki_alloc(n * sizeof *l->each);
    if (!l->each) return HK_NO_MEMORY;
    l->count = (uint32_t)n;
    for (size_t i = 0; i < n; i++) {
        hki_after *a = &l->each[i];
        *a = (hki_after){.event = hki_event_hold(events[i]), .engine = e};
        hki_lock_take(&a->event->lock);
        a->next = a->event->waiting;
        a->link = &a->event->waiting;
        if (a->next) a->next->link = &a->next;
        a->event->waiting = a;
        hki_lock_give(&a->event->lock);
    }
    return HK_OK;
}

void hki_after_forget(hki_after_list *l)
{
    for (uint32_t i = 0; i < l->count; i++) {
        hki_after *a = &l->each[i];
        hki_lock_take(&a->event->lock);
        *a->link = a->next;
        if (a->next) a->next->link = a->link;
        hki_lock_give(&a->event->lock);
        hki_event_drop(a->event);
    }
    hki_free(l->each);
    *l = (hki_after_list){0};
}

bool hki_after_waits(const hki_after_list *l)
{
    for (uint32_t i = 0; i < l->count; i++)
        if (!atomic_load(&l->each[i].event->recorded)) return true;
    return false;
}

hk_status hki_after_complete(const hki_after_list *l)
{
    hk_status status = HK_OK;
    for (uint32_t i = 0; i < l->count && !status; i++)
        status = l->each[i].event->status;
    for (uint32_t i = 0; i < l->count && !status; i++)
        run_action(l->each[i].event);
    return status;
}
