/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/log.h"

#include "base/escape.h"
#include "os/disk.h"
#include "os/os.h"

#include <pthread.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static pthread_once_t once = PTHREAD_ONCE_INIT;
static int max_level;
static unsigned subsystems;
static int out_fd = STDERR_FILENO;

#define MAX_FILE_BYTES (1 << 30)
static char path[512];
static uint64_t reserve_bytes; /* of the file's disk */
static _Atomic bool file_is_full;

static const char *const level_names[] = {"", "VERSION", "WARN", "INFO", "TRACE"};

/* unknown: a word of the list that names no subsystem, or "". */
static unsigned parse_subsystems(const char *list, char unknown[32])
{
    static const char *const names[] = {"INIT", "COLL",   "P2P", "SHM",
                                        "NET",  "TUNING", "ENV", "BOOTSTRAP"};
    const bool inverted = *list == '^';
    char copy[256], *save = NULL;
    snprintf(copy, sizeof copy, "%s", list + inverted);
    unsigned set = 0;
    *unknown = 0;
    for (char *t = strtok_r(copy, ", \t", &save); t; t = strtok_r(NULL, ", \t", &save)) {
        unsigned one = hki_name_is(t, "ALL") ? HKI_LOG_ALL : 0;
        for (unsigned i = 0; i < HKI_COUNT(names); i++)
            if (hki_name_is(t, names[i])) one = 1u << i;
        if (!one && !hki_is_off(t)) snprintf(unknown, 32, "%s", t);
        set |= one;
    }
    return inverted ? HKI_LOG_ALL & ~set : set;
}

static void open_file(const char *pattern)
{
    char host[64];
    size_t n = 0;
    hki_hostname(host);
    for (const char *c = pattern; *c && n + 70 < sizeof path; c++) {
        if (c[0] == '%' && c[1] == 'h') {
            n += (size_t)snprintf(path + n, sizeof path - n, "%s", host);
            c++;
        } else if (c[0] == '%' && c[1] == 'p') {
            n += (size_t)snprintf(path + n, sizeof path - n, "%d", (int)getpid());
            c++;
        } else
            path[n++] = *c;
    }
    path[n] = 0;
    hki_reserve_stdio();
    FILE *f = fopen(path, "ae");
    if (f) out_fd = fileno(f); /* stays open for the life of the process */
    reserve_bytes = hki_disk_reserve(hki_disk_of(path));
}

/* Returns whether the log is a file that must not grow by so much. */
static bool lacks_room(size_t bytes)
{
    struct stat s;
    if (out_fd == STDERR_FILENO || fstat(out_fd, &s) || !S_ISREG(s.st_mode)) return false;
    return (uint64_t)s.st_size + bytes > hki_min(MAX_FILE_BYTES, hki_file_size_limit()) ||
           hki_disk_of(path).free_bytes < reserve_bytes;
}

static void start(void)
{
    const hki_setting *debug = hki_setting_find("HOCKET_DEBUG");
    const char *level = hki_env(debug->name), *file = hki_env_path("HOCKET_DEBUG_FILE");
    char unknown[32];
    uint64_t index;
    const bool set = level && hki_setting_parse(debug, level, &index);
    if (!set) hki_setting_parse(debug, debug->default_value, &index);
    max_level = HKI_LOG_VERSION + (int)index;
    subsystems = parse_subsystems(hki_env_text("HOCKET_DEBUG_SUBSYS", NULL), unknown);
    if (file) open_file(file);
    if (set && !hki_is_off(level))
        hki_log_write(HKI_LOG_VERSION, -1, "hocket %d.%d.%d", HK_VERSION_MAJOR, HK_VERSION_MINOR,
                      HK_VERSION_PATCH);
}

bool hki_log_misset(char text[160])
{
    const char *subsys = hki_env("HOCKET_DEBUG_SUBSYS"), *file = hki_env_path("HOCKET_DEBUG_FILE");
    uint64_t level;
    char unknown[32] = "";
    pthread_once(&once, start);
    if (subsys) parse_subsystems(subsys, unknown);
    if (!hki_env_value("HOCKET_DEBUG", NULL, &level, text)) return true;
    if (*unknown)
        snprintf(text, 160, "HOCKET_DEBUG_SUBSYS: there is no part '%s'", unknown);
    else if (file && out_fd == STDERR_FILENO)
        snprintf(text, 160, "HOCKET_DEBUG_FILE='%.80s' cannot be opened", file);
    else
        return false;
    return true;
}

_Thread_local bool hki_log_is_muted;

bool hki_log_on(int level, unsigned subsys)
{
    if (hki_log_is_muted) return false;
    pthread_once(&once, start);
    return level <= max_level && (level <= HKI_LOG_WARN || (subsystems & subsys));
}

void hki_log_write(int level, int rank, const char *format, ...)
{
    char raw[1024], line[1024], host[64], who[16] = "";
    hki_hostname(host);
    if (rank >= 0) snprintf(who, sizeof who, " [%d]", rank);
    const uint64_t unix_ms = hki_unix_ns() / 1000000;
    struct tm local = {0};
    localtime_r(&(time_t){(time_t)(unix_ms / 1000)}, &local);
    int n = (int)strftime(raw, sizeof raw, "[%F %T", &local);
    n += snprintf(raw + n, sizeof raw - (size_t)n, ".%03d] %s:%d:%ld%s hocket %s ",
                  (int)(unix_ms % 1000), host, (int)getpid(), (long)syscall(SYS_gettid), who,
                  level_names[level]);
    va_list args;
    va_start(args, format);
    vsnprintf(raw + n, sizeof raw - (size_t)n, format, args);
    va_end(args);
    n = (int)hki_escape(line, sizeof line - 1, raw);
    line[n++] = '\n';
    /* Other ranks may append to the same file meanwhile. */
    if (!file_is_full && lacks_room(16 * sizeof line) && !atomic_exchange(&file_is_full, true))
        hki_log_write(HKI_LOG_WARN, rank,
                      "the log %s stops here: it has reached 1 GiB or `ulimit -f`, or its disk "
                      "runs low. Warnings now go to standard error",
                      path);
    if (file_is_full && level > HKI_LOG_WARN) return;
    if (write(file_is_full ? STDERR_FILENO : out_fd, line, (size_t)n) < 0) {
    } /* a log that cannot be written must not stop the job */
}
