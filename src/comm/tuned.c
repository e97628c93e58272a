/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/tuned.h"

#include "diag/log.h"
#include "os/os.h"
#include "os/text_file.h"

#include <stdlib.h>

#define MAX_WARNINGS 10

bool hki_tuned_path(char path[4096])
{
    const char *tune = hki_env_path("HOCKET_TUNE"), *cache = getenv("XDG_CACHE_HOME"),
               *home = getenv("HOME");
    int n = 0;
    if (hki_is_off(hki_env("HOCKET_TUNE"))) return false;
    if (tune)
        n = snprintf(path, 4096, "%s", tune);
    else if (cache && *cache == '/')
        n = snprintf(path, 4096, "%s/hocket/tune", cache);
    else if (home && *home == '/')
        n = snprintf(path, 4096, "%s/.cache/hocket/tune", home);
    return n > 0 && n < 4096;
}

hki_tuned_machine hki_this_machine(void)
{
    hki_tuned_machine m = {0};
    m.cpus = hki_cpu_model(m.model);
    return m;
}

bool hki_tuned_is_foreign(const char *text)
{
    bool invalid = false;
    for (hki_tuned_reader r = {.next = text}; hki_tuned_next(&r);) {
        if (r.kind == HKI_TUNED_HEADER || r.kind == HKI_TUNED_LINK) return false;
        invalid |= r.kind == HKI_TUNED_INVALID;
    }
    return invalid;
}

char *hki_tuned_text(const char *path, bool warn)
{
    char *text;
    const int error = hki_text_file_read(path, &text);
    if (warn && error && error != -ENOENT)
        HKI_LOG(WARN, TUNING, -1,
                "the tune file %s is ignored (%s): correct HOCKET_TUNE or the file", path,
                hki_text_file_error(error));
    if (!warn || !text) return text;
    uint32_t problems = 0;
    for (hki_tuned_reader r = {.next = text, .machine = hki_this_machine()}; hki_tuned_next(&r);)
        if (r.problem && ++problems <= MAX_WARNINGS)
            HKI_LOG(WARN, TUNING, -1, "%s: line %u is ignored: %s", path, r.number, r.problem);
    if (problems > MAX_WARNINGS)
        HKI_LOG(WARN, TUNING, -1, "%s: %u more lines are ignored: is it a tune file?", path,
                problems - MAX_WARNINGS);
    return text;
}

char *hki_tuned_links_text(void)
{
    char path[4096];
    char *text = hki_tuned_path(path) ? hki_tuned_text(path, true) : NULL;
    if (hki_env_path("HOCKET_TUNE")) return text;
    hki_free(text);
    return NULL;
}

hki_tuned *hki_tuned_load(bool says)
{
    char path[4096];
    char *text = hki_tuned_path(path) ? hki_tuned_text(path, says) : NULL;
    if (!text) return NULL;
    const hki_tuned_machine machine = hki_this_machine();
    hki_tuned *t = hki_alloc(sizeof *t);
    const char *why = t ? hki_tuned_read(t, text, &machine) : NULL;
    hki_free(text);
    if (why && says)
        HKI_LOG(INFO, TUNING, 0, "the file of tuned choices %s %s, and is ignored", path, why);
    if (t && t->n) return t;
    hki_free(t);
    return NULL;
}

uint32_t hki_tuned_mark(const hki_tuned *t)
{
    return t ? (uint32_t)hki_hash_bytes(0, t, sizeof *t) | 1 : 0;
}

uint32_t hki_tuned_load_rate(const char *path, const char *host)
{
    char *text = hki_tuned_text(path, true);
    const uint32_t rate = text ? hki_tuned_rate(text, host) : 0;
    hki_free(text);
    return rate;
}

typedef struct host_rates {
    const hk_comm *comm;
    const hki_link_facts *of_host;
} host_rates;

static int merge_links(const char *old, void *arg, char **text)
{
    if (hki_tuned_is_foreign(old)) return -EILSEQ;
    const host_rates *rates = arg;
    const hki_layout *l = rates->comm->layout;
    hki_host_rate *links = hki_alloc(l->hosts * sizeof *links);
    if (!links) return -ENOMEM;
    for (uint32_t h = 0; h < l->hosts; h++) {
        const hki_peer *p = rates->comm->routes.peers[hki_layout_first_rank(l, h)];
        snprintf(links[h].host, sizeof links[h].host, "%s", p->host);
        links[h].mb_per_s = rates->of_host[h].mb_per_s;
    }
    *text = hki_tuned_merge_links(old, links, l->hosts);
    hki_free(links);
    return *text ? 0 : -ENOMEM;
}

void hki_tuned_save_rates(const char *path, const hk_comm *comm, const hki_link_facts *of_host)
{
    const int error = hki_text_file_update(path, merge_links, &(host_rates){comm, of_host});
    if (error)
        HKI_LOG(WARN, TUNING, 0, "HOCKET_TUNE=%s: cannot write the rates of links there (%s)", path,
                error == -EILSEQ ? "not a tune file in UTF-8" : hki_text_file_error(error));
}
