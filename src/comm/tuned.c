/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/tuned.h"

#include "diag/log.h"
#include "os/os.h"
#include "os/text_file.h"

#include <hocket/unstable/settings.h>
#include <stdlib.h>
#include <sys/stat.h>

HK_API int hk_tool_tuned_file(char path[4096])
{
    const char *tune = hki_env_path("HOCKET_TUNE"), *cache = getenv("XDG_CACHE_HOME"),
               *home = getenv("HOME");
    int n = 0;
    if (hki_is_off(hki_env("HOCKET_TUNE"))) return 0;
    if (tune)
        n = snprintf(path, 4096, "%s", tune);
    else if (cache && *cache == '/')
        n = snprintf(path, 4096, "%s/hocket/tune", cache);
    else if (home && *home == '/')
        n = snprintf(path, 4096, "%s/.cache/hocket/tune", home);
    return n > 0 && n < 4096;
}

static hki_tuned_machine this_machine(void)
{
    hki_tuned_machine m = {0};
    m.cpus = hki_cpu_model(m.model);
    return m;
}

/* Returns the text, which the caller frees, or NULL. `warn` logs what cannot be understood. */
static char *read_file(const char *path, bool warn)
{
    char *text;
    const int error = hki_text_file_read(path, &text);
    if (warn && error && error != -ENOENT)
        HKI_LOG(WARN, TUNING, -1,
                "the tune file %s is ignored (%s): correct HOCKET_TUNE or the file", path,
                hki_text_file_error(error));
    if (!warn || !text) return text;
    for (hki_tuned_reader r = {.next = text, .machine = this_machine()}; hki_tuned_next(&r);)
        if (r.problem)
            HKI_LOG(WARN, TUNING, -1, "%s: line %u is ignored: %s", path, r.number, r.problem);
    return text;
}

hki_tuned *hki_tuned_load(bool says)
{
    char path[4096];
    char *text = hk_tool_tuned_file(path) ? read_file(path, says) : NULL;
    if (!text) return NULL;
    const hki_tuned_machine machine = this_machine();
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
    char *text = read_file(path, true);
    const uint32_t rate = text ? hki_tuned_rate(text, host) : 0;
    hki_free(text);
    return rate;
}

static int merge_links(const char *old, void *arg, char **text)
{
    const hk_comm *comm = arg;
    const hki_layout *l = comm->layout;
    hki_host_rate *links = hki_alloc(l->hosts * sizeof *links);
    if (!links) return -ENOMEM;
    for (uint32_t h = 0; h < l->hosts; h++) {
        const hki_peer *p = comm->routes.peers[l->member[l->first[h]]];
        snprintf(links[h].host, sizeof links[h].host, "%s", p->host);
        links[h].mb_per_s = p->link;
    }
    *text = hki_tuned_merge_links(old, links, l->hosts);
    hki_free(links);
    return *text ? 0 : -ENOMEM;
}

void hki_tuned_save_rates(const char *path, hk_comm *comm)
{
    const int error = hki_text_file_update(path, merge_links, comm);
    if (error)
        HKI_LOG(WARN, TUNING, 0, "HOCKET_TUNE=%s: cannot write the rates of links there (%s)", path,
                hki_text_file_error(error));
}

/* ---- For tools */

HK_API int hk_tool_tuned_at(const char *path, size_t i, hk_tool_tuned *choice,
                            char why[HK_TOOL_TEXT])
{
    const hki_tuned_machine machine = this_machine();
    hki_tuned t = {0};
    char *text;
    const int error = hki_text_file_read(path, &text);
    const char *problem = error == -ENOENT ? NULL : "cannot be read";
    if (text) problem = hki_tuned_read(&t, text, &machine);
    hki_free(text);
    if (i < t.n) *choice = t.choice[i];
    snprintf(why, HK_TOOL_TEXT, "%s", problem ? problem : "");
    return i < t.n;
}

HK_API int hk_tool_tuned_link(const char *line, char host[128], uint32_t *mb_per_s)
{
    hki_tuned_reader r = {.next = line};
    if (!hki_tuned_next(&r) || r.kind != HKI_TUNED_LINK) return 0;
    memcpy(host, r.link.host, sizeof r.link.host);
    *mb_per_s = r.link.mb_per_s;
    return 1;
}

HK_API void hk_tool_tuned_links(hk_tool_link_fn *visit, void *arg)
{
    char path[4096];
    char *text = hk_tool_tuned_file(path) ? read_file(path, true) : NULL;
    const bool used = text && hki_env_path("HOCKET_TUNE");
    for (hki_tuned_reader r = {.next = text}; used && hki_tuned_next(&r);)
        if (r.kind == HKI_TUNED_LINK) visit(r.link.host, r.link.mb_per_s, arg);
    hki_free(text);
}

static void make_folders_of(const char *path)
{
    char folder[4096];
    for (const char *end = path; *end && (end = strchr(end + 1, '/'));) {
        snprintf(folder, sizeof folder, "%.*s", (int)(end - path), path);
        mkdir(folder, 0700); /* if it fails, so does the file */
    }
}

/* Detects a file that was named by mistake: it has invalid lines and no valid one. */
static bool is_foreign(const char *text)
{
    bool invalid = false;
    for (hki_tuned_reader r = {.next = text}; hki_tuned_next(&r);) {
        if (r.kind == HKI_TUNED_HEADER || r.kind == HKI_TUNED_LINK) return false;
        invalid |= r.kind == HKI_TUNED_INVALID;
    }
    return invalid;
}

static int merge_choices(const char *old, void *arg, char **text)
{
    const hki_tuned_update *update = arg;
    if (is_foreign(old)) return -EILSEQ;
    if (!update->measured) return 0;
    *text = hki_tuned_merge_choices(old, update);
    if (!*text) return -ENOMEM;
    for (hki_tuned_reader r = {.next = *text, .machine = update->machine}; hki_tuned_next(&r);)
        if (r.choices > HKI_TUNED_CHOICES) return -EFBIG;
    return 0;
}

HK_API int hk_tool_tuned_merge(const char *path, const hk_tool_tuned *measured, size_t n_measured,
                               const hk_tool_tuned *choices, size_t n, char error[HK_TOOL_TEXT])
{
    hki_tuned_update update = {this_machine(), measured, choices, n_measured, n};
    make_folders_of(path);
    const int status = hki_text_file_update(path, merge_choices, &update);
    if (status == -EILSEQ || status == -EFBIG)
        snprintf(error, HK_TOOL_TEXT, "%.150s %s: remove it, or name another file", path,
                 status == -EFBIG ? "has no room for more choices" : "is not a tune file in UTF-8");
    else if (status)
        snprintf(error, HK_TOOL_TEXT, "cannot write %.150s: %s", path, hki_text_file_error(status));
    else if (!measured)
        hki_free(read_file(path, true));
    return !status;
}

HK_API int hk_tool_tuned_write(const char *path, uint32_t ranks, const hk_tool_tuned *choices,
                               size_t n, char error[HK_TOOL_TEXT])
{
    const hk_tool_tuned all = {.ranks = ranks};
    return hk_tool_tuned_merge(path, ranks ? &all : NULL, 1, choices, n, error);
}
