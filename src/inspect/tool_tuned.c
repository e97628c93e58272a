/* SPDX-License-Identifier: Apache-2.0
 * Lets tools read and update the tuning file. */
#include "comm/tuned.h"
#include "os/text_file.h"

#include <hocket/unstable/settings.h>
#include <sys/stat.h>

HK_API int hk_tool_tuned_file(char path[4096]) { return hki_tuned_path(path); }

HK_API int hk_tool_tuned_at(const char *path, size_t i, hk_tool_tuned *choice,
                            char why[HK_TOOL_TEXT])
{
    const hki_tuned_machine machine = hki_this_machine();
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
    char *text = hki_tuned_path(path) ? hki_tuned_text(path, true) : NULL;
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

static int merge_choices(const char *old, void *arg, char **text)
{
    const hki_tuned_update *update = arg;
    if (hki_tuned_is_foreign(old)) return -EILSEQ;
    if (!update->measured) return 0;
    *text = hki_tuned_merge_choices(old, update);
    if (!*text) return -ENOMEM;
    for (hki_tuned_reader r = {.next = *text, .machine = update->machine}; hki_tuned_next(&r);)
        if (r.choices > HKI_TUNED_CHOICES) return -E2BIG;
    return 0;
}

HK_API int hk_tool_tuned_merge(const char *path, const hk_tool_tuned *measured, size_t n_measured,
                               const hk_tool_tuned *choices, size_t n, char error[HK_TOOL_TEXT])
{
    hki_tuned_update update = {hki_this_machine(), measured, choices, n_measured, n};
    make_folders_of(path);
    const int status = hki_text_file_update(path, merge_choices, &update);
    if (status == -E2BIG)
        snprintf(error, HK_TOOL_TEXT,
                 "%.150s has no room for more choices: remove it, or name another file", path);
    else if (status == -EILSEQ || status == -EFBIG)
        snprintf(error, HK_TOOL_TEXT, "%.150s is %s: name another file", path,
                 status == -EFBIG ? "too large for a tune file (the limit is 1 MiB)"
                                  : "not a tune file in UTF-8");
    else if (status)
        snprintf(error, HK_TOOL_TEXT, "cannot write %.150s: %s", path, hki_text_file_error(status));
    else if (!measured)
        hki_free(hki_tuned_text(path, true));
    return !status;
}

HK_API int hk_tool_tuned_write(const char *path, uint32_t ranks, const hk_tool_tuned *choices,
                               size_t n, char error[HK_TOOL_TEXT])
{
    const hk_tool_tuned all = {.ranks = ranks};
    return hk_tool_tuned_merge(path, ranks ? &all : NULL, 1, choices, n, error);
}
