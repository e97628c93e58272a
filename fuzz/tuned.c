/* SPDX-License-Identifier: Apache-2.0
 * The tune file: what is read survives being written, and a merge keeps every existing line. */
#include "tune/tuned.h"
#include "target.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const hki_host_rate link = {"host0", 117};
    static const hk_tool_tuned all = {.ranks = 4};
    static hki_tuned t, again;
    hki_tuned_update update = {{2, "AMD EPYC"}, &all, t.choice, 1, 0};
    char *text = strndup(size ? (const char *)data : "", size);
    if (!text) abort();
    hki_tuned_read(&t, text, &update.machine);
    char *cleared = hki_tuned_merge_choices(text, &update);
    update.n_choices = t.n;
    char *written = hki_tuned_merge_choices("", &update),
         *merged = hki_tuned_merge_choices(text, &update),
         *linked = hki_tuned_merge_links(text, &link, 1);
    if (hki_tuned_read(&again, written, &update.machine) || again.n != t.n ||
        memcmp(t.choice, again.choice, sizeof t.choice) != 0)
        abort();
    const size_t len = strlen(text);
    if (strlen(cleared) < len || strncmp(merged, text, len) != 0 || strncmp(linked, text, len) != 0)
        abort();
    const uint32_t given = hki_tuned_rate(text, link.host);
    if (hki_tuned_rate(linked, link.host) != (given ? given : link.mb_per_s)) abort();
    hki_free(cleared);
    hki_free(written);
    hki_free(merged);
    hki_free(linked);
    free(text);
    return 0;
}
