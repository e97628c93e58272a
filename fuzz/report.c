/* SPDX-License-Identifier: Apache-2.0
 * Any body of a failure report, rank sets included, gives a terminated message. */
#include "failure/text.h"
#include "target.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    hki_peer peer = {.host = "a"}, *peers[3] = {&peer, &peer, &peer};
    const hki_routes routes = {.shape.ranks = 3,
                               .peers = peers,
                               .job_ranks = (uint32_t[]){7, 2, 5}};
    hki_failure_report report = {.culprit = 1};
    if (size) memcpy(report.body, data, hki_min(size, sizeof report.body));
    for (report.status = HK_CORRUPT; report.status <= HK_TIMEOUT; report.status++) {
        char text[HKI_TEXT];
        hki_failure_text(&report, &routes, text);
        if (!*text || !memchr(text, 0, sizeof text)) abort();
    }
    return 0;
}
