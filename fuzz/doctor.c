/* SPDX-License-Identifier: Apache-2.0
 * Whatever the ranks of `hocket doctor` send, its checks give a complete list. */
#include "doctor/doctor.h"
#include "target.h"

enum { MOST_RANKS = 4 };

/* The input is the number of ranks, then runs of four bytes: offset (two), length and value. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct {
        doctor_version versions[MOST_RANKS];
        doctor_facts facts[MOST_RANKS];
        doctor_result results[MOST_RANKS];
        uint32_t mb_per_s[MOST_RANKS];
    } sent = {0};
    doctor_host hosts[MOST_RANKS];
    checklist list = {0};
    if (!size) return 0;
    for (size_t i = 1; i + 4 <= size; i += 4) {
        const size_t offset = (data[i] | (size_t)data[i + 1] << 8) % sizeof sent;
        const size_t length = (size_t)1 << data[i + 2] % 16, left = sizeof sent - offset;
        memset((uint8_t *)&sent + offset, data[i + 3], length < left ? length : left);
    }
    doctor_job job = {.self.ranks = 1U + data[0] % MOST_RANKS,
                      .versions = sent.versions,
                      .facts = sent.facts,
                      .results = sent.results,
                      .hosts = hosts};
    doctor_accept_versions(&job);
    doctor_accept_facts(&job);
    doctor_accept_results(&job, sent.results);
    for (uint32_t h = 0; h < job.nhosts; h++)
        hosts[h].mb_per_s = sent.mb_per_s[h];
    doctor_checklist(&job, &list);
    for (const checklist_item *item = list.items; item < list.items + list.n; item++)
        if (!*item->measured || (item->verdict == CHECKLIST_PROBLEM && !*item->remedy)) abort();
    if (list.n != 17) abort();
    return 0;
}
