/* SPDX-License-Identifier: Apache-2.0
 * Turns Python frames into a stack for the flight record, and finds the user's line in it. */
#include "monitor/stack.h"

#include <limits.h>
#include <stdio.h>

#define PACKAGES "-packages/"
#define INNER_FRAMES 10 /* that stay in a stack that is too deep */
#define MAX_FRAMES 2000 /* bounds the time for which the program is held up */
#define PATH_TEXT 130
#define FRAME_TEXT 200
#define GAP "...\n"

typedef struct python_folder {
    _Atomic bool is_set;
    char path[PATH_MAX];
} python_folder;

static python_folder standard_folder, hocket_folder, torch_folder, program_folder;

static void set_folder(python_folder *folder, const char *path)
{
    if (folder->is_set || !*path) return;
    snprintf(folder->path, sizeof folder->path, "%s", path);
    folder->is_set = true;
}

static bool is_in(const python_folder *folder, const char *path)
{
    return folder->is_set && strncmp(path, folder->path, strlen(folder->path)) == 0;
}

void hki_python_set_folders(const char *standard, const char *hocket, const char *torch,
                            const char *program)
{
    set_folder(&standard_folder, standard);
    set_folder(&hocket_folder, hocket);
    set_folder(&torch_folder, torch);
    set_folder(&program_folder, program);
}

static hk_flight_file classify(const char *path)
{
    static const char *const runtime[] = {"-packages/torch/", "/typing_extensions.py",
                                          "/torchinductor_", "<eval_with_key>", "<frozen "};
    bool is_runtime = is_in(&hocket_folder, path) || is_in(&torch_folder, path);
    for (size_t i = 0; i < HKI_COUNT(runtime); i++)
        is_runtime |= strstr(path, runtime[i]) != NULL;
    if (is_runtime) return HK_FLIGHT_RUNTIME_FILE;
    if (strstr(path, PACKAGES)) return HK_FLIGHT_PACKAGE_FILE;
    return is_in(&standard_folder, path) ? HK_FLIGHT_RUNTIME_FILE : HK_FLIGHT_USER_FILE;
}

/* Until the site is complete, each frame ends in a newline. */
static char *frame_at(hk_call_site *site, size_t i)
{
    char *at = site->stack.frames;
    while (i--)
        at = strchr(at, '\n') + 1;
    return at;
}

/* Returns the innermost frame in such a file, or the number of frames. */
static size_t find_frame(const hk_call_site *site, hk_flight_file file)
{
    const uint8_t *found = memchr(site->stack.files, file, site->nframes);
    return found ? (size_t)(found - site->stack.files) : site->nframes;
}

/* Makes room in the middle of the stack, but keeps the frames that give its line. */
static void drop_frame(hk_call_site *site)
{
    uint8_t *files = site->stack.files;
    size_t i = INNER_FRAMES;
    while (files[i] ? i == find_frame(site, files[i])
                    : !strncmp(frame_at(site, i), GAP, strlen(GAP)))
        i++;
    const bool has_gap = strncmp(frame_at(site, i - 1), GAP, strlen(GAP)) == 0;
    char *at = frame_at(site, i), *next = frame_at(site, i + 1);
    memmove(has_gap ? at : stpcpy(at, GAP), next, strlen(next) + 1);
    files[i] = HK_FLIGHT_RUNTIME_FILE;
    if (has_gap) memmove(files + i, files + i + 1, --site->nframes - i);
}

static void append_frame(hk_call_site *site, const char *path, int line, const char *function)
{
    const hk_flight_file file = classify(path);
    if (!file && site->is_in_program) return;
    if (!file && strstr(path, "/distributed_c10d.py"))
        snprintf(site->function, sizeof site->function, "%s", function);
    site->is_in_program = file != HK_FLIGHT_RUNTIME_FILE;
    char *frames = site->stack.frames;
    while (site->nframes == HK_FLIGHT_FRAMES ||
           strlen(frames) + FRAME_TEXT >= sizeof site->stack.frames)
        drop_frame(site);
    for (const char *at; (at = strstr(path, PACKAGES));)
        path = at + strlen(PACKAGES);
    path += strlen(path) - hki_min(strlen(path), PATH_TEXT);
    char *end = frames + strlen(frames);
    snprintf(end, FRAME_TEXT, "%s:%d in %s", path, line, function);
    for (; *end; end++)
        if (*end == '\n') *end = '?';
    stpcpy(end, "\n");
    site->stack.files[site->nframes++] = (uint8_t)file;
}

/* Returns the frame without its folder. */
static const char *base_name(const char *frame)
{
    const char *slash = memrchr(frame, '/', strcspn(frame, "\n"));
    return slash ? slash + 1 : frame;
}

/* Marks the frames of an installed program as the user's, unless it only runs the user's code, as
 * Ray or pytest do. pip's script in bin does not count as such. */
static void find_installed_program(hk_call_site *site)
{
    const size_t n = find_frame(site, HK_FLIGHT_USER_FILE);
    if (n + 1 < site->nframes || strstr(frame_at(site, n), ".py:")) return;
    for (size_t i = 0; i < n; i++)
        if (site->stack.files[i] && is_in(&program_folder, frame_at(site, i)))
            site->stack.files[i] = HK_FLIGHT_USER_FILE;
}

static void complete(hk_call_site *site)
{
    if (!site->nframes) return;
    find_installed_program(site);
    const char *in_package = frame_at(site, find_frame(site, HK_FLIGHT_PACKAGE_FILE)),
               *own = base_name(frame_at(site, find_frame(site, HK_FLIGHT_USER_FILE)));
    const int n = in_package < own ? (int)strcspn(in_package, "\n") : 0;
    hki_append(&(hki_writer){site->line, sizeof site->line, 0}, "%.*s%s%.*s", n, in_package,
               n && *own ? ", from " : "", (int)strcspn(own, "\n"), own);
    const size_t bytes = strlen(site->stack.frames) - 1;
    site->stack.frames[bytes] = 0;
    site->stack.key = hki_hash_bytes(0, site->stack.frames, bytes) | 1;
}

HK_API int hk_python_site_add(hk_call_site *site, const char *path, int line, const char *function)
{
    if (site->is_complete) return 0;
    /* Only multiprocessing's own command follows spawn_main. */
    site->is_complete = !path || ++site->seen > MAX_FRAMES ||
                        (strcmp(function, "spawn_main") == 0 && strstr(path, "/spawn.py"));
    if (site->is_complete)
        complete(site);
    else
        append_frame(site, path, line, function);
    return !site->is_complete;
}
