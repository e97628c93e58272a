/* SPDX-License-Identifier: Apache-2.0 */
#include "task/site_hint.h"

#include "diag/log.h"
#include "task/task.h"

#define MIN_BUSY_US 1000000
#define MIN_BUSY_PERCENT 25

void hki_site_hint_count(hki_site_hint *h, const hk_request *t)
{
    static atomic_flag has_warned = ATOMIC_FLAG_INIT;
    const hki_call *c = &t->entry->plan.call;
    const uint64_t now_us = hki_now_us(), begin_us = t->issued_us ? t->issued_us : now_us;
    const double bytes = (double)hki_max(t->in_bytes, t->out_bytes) *
                         (1 + (c->op == HKI_ALL_REDUCE));
    if (!h->first_us) h->first_us = begin_us;
    h->busy_us += now_us - hki_min(hki_max(begin_us, h->last_us), now_us);
    h->last_us = now_us;
    h->least_bytes += bytes;
    h->bytes += bytes * t->entry->site_gain;
    /* If the calls are nearly as fast as the hosts' links allow, no uplink limits them. */
    if (h->busy_us < MIN_BUSY_US || 100 * h->busy_us < MIN_BUSY_PERCENT * (now_us - h->first_us) ||
        h->bytes < 2 * h->least_bytes ||
        (c->layout->slowest_rate &&
         (double)h->busy_us * c->layout->slowest_rate < 2 * h->least_bytes))
        return;
    uint64_t is_quiet = 0;
    if (atomic_flag_test_and_set(&has_warned) ||
        !hki_env_value("HOCKET_QUIET", NULL, &is_quiet, (char[160]){0}) || is_quiet)
        return;
    HKI_LOG(WARN, TUNING, hki_routes_job_rank(t->tasks->routes, 0),
            "the hosts are in %u sites, and collectives send %.1f times as much between them as "
            "needed. HOCKET_SITE=auto avoids that, but makes the bits of sums depend on the sites",
            c->layout->sites->hosts, h->bytes / h->least_bytes);
}
