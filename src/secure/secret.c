/* SPDX-License-Identifier: Apache-2.0 */
#include "secure/secret.h"

#include "base/value.h"
#include "base/wire.h"
#include "os/os.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

static const char GENERATED[] = "generated-by-hocket-";

const char *hki_security_name(uint32_t level)
{
    static const char *const names[] = {"default", "secret", "private", "off"};
    return level < HKI_COUNT(names) ? names[level] : "unknown";
}

/* May only this user read it, and perhaps a group that root has chosen? NULL: yes. Otherwise what
 * is wrong with it, and what to do. */
static const char *objection(const hki_file_facts *f)
{
    if (!f->regular) return "is no file: write the secret into a file";
    if (f->owner != geteuid() && f->owner != 0)
        return "belongs to another user: make a secret file of your own";
    if (f->owner == geteuid() && f->owner != 0 && f->mode & 077)
        return "can be read by others: set its mode by `chmod 600`";
    if (f->owner == 0 && f->mode & 037)
        return "can be read or written by others: set its mode by `chmod 600`, or 640";
    if (f->bytes < HKI_SECRET_LEAST)
        return "is too short for a secret: write at least 32 random bytes";
    if (f->bytes > HKI_SECRET_MOST) return "is too long for a secret: 4096 bytes are the most";
    return NULL;
}

/* Is there no such file, as far as this user can see? The home may be somebody else's. */
static bool absent(const char *path, ssize_t error)
{
    struct stat s;
    if (lstat(path, &s)) return error == -ENOENT || error == -ENOTDIR || error == -EACCES;
    return error == -ENOENT && !S_ISLNK(s.st_mode); /* it has just been created */
}

static bool is_space(uint8_t c) { return c == ' ' || (c >= '\t' && c <= '\r'); }

/* Undoes what editors and pasting do to a text secret: drops a BOM and white space around the text
 * and at line ends, and ends it with one LF. A file with control characters is binary and stays as
 * it is. Returns the new length, at most n + 1. */
static size_t normalize(uint8_t *bytes, size_t n)
{
    size_t length = n, kept = 0;
    const uint8_t *text = (const uint8_t *)hki_trim((const char *)bytes, &length);
    for (size_t i = 0; i < length; i++)
        if (text[i] < ' ' && !is_space(text[i])) return n;
    if (!length) return n;
    for (size_t i = 0; i < length; i++) {
        while (text[i] == '\n' && kept && is_space(bytes[kept - 1]))
            kept--;
        bytes[kept++] = text[i];
    }
    bytes[kept] = '\n';
    return kept + 1;
}

/* Without HOME, as under systemd or `env -i`, the user database names the folder. */
static void default_path(char path[PATH_MAX])
{
    char buffer[16384];
    struct passwd entry, *found = NULL;
    const char *home = getenv("HOME");
    if (!home || !*home) {
        getpwuid_r(geteuid(), &entry, buffer, sizeof buffer, &found);
        home = found ? found->pw_dir : "";
    }
    snprintf(path, PATH_MAX, "%.4000s/" HKI_SECRET_PLACE, home);
}

/* Of processes that do this at once, also over NFS, one wins, and none sees a partial file. */
static int create_file(const char *path)
{
    char draft[PATH_MAX + 8], text[sizeof GENERATED + 2 * (size_t)HKI_KEY + 1];
    uint8_t random[HKI_KEY];
    snprintf(draft, sizeof draft, "%s.XXXXXX", path);
    for (char *at = draft + strlen(path) - strlen(HKI_SECRET_PLACE); (at = strchr(at, '/')); at++) {
        *at = 0;
        const int error = mkdir(draft, 0700) ? errno : 0;
        *at = '/';
        if (error && error != EEXIST) return -error;
    }
    hki_reserve_stdio();
    const int fd = mkostemp(draft, O_CLOEXEC);
    if (fd < 0) return -errno;
    hki_writer w = {text, sizeof text, 0};
    hki_random(random, sizeof random);
    hki_append(&w, "%s", GENERATED);
    for (size_t i = 0; i < sizeof random; i++)
        hki_append(&w, "%02x", random[i]);
    hki_append(&w, "\n");
    int r = hki_file_write(fd, text, strlen(text));
    if (!r && (fsync(fd) || (link(draft, path) && errno != EEXIST))) r = -errno;
    close(fd);
    unlink(draft);
    explicit_bzero(random, sizeof random);
    explicit_bzero(text, sizeof text);
    return r;
}

/* Returns why the file is no secret, or NULL. `n` is the result of hki_file_read. */
static const char *check(const uint8_t *bytes, ssize_t n, const hki_file_facts *facts)
{
    static const uint8_t zeros[HKI_SECRET_MOST];
    const char *why = n < 0 ? strerror((int)-n) : objection(facts);
    if (why) return why;
    if ((size_t)n != facts->bytes) return "has changed while it was read";
    size_t length = (size_t)n;
    hki_trim((const char *)bytes, &length);
    return !length || !memcmp(bytes, zeros, (size_t)n) ? "is blank: write at least 32 random bytes"
                                                       : NULL;
}

hk_status hki_secret_read(bool creates, uint8_t hash[HKI_KEY], hki_secret_kind *kind,
                          char text[HKI_SECRET_TEXT])
{
    const char *named = hki_env("HOCKET_SECRET_FILE");
    char usual[PATH_MAX];
    uint8_t bytes[HKI_SECRET_MOST + 1];
    hki_file_facts facts;
    memset(hash, 0, HKI_KEY);
    *kind = HKI_NO_SECRET;
    if (hki_is_off(named) && !creates) return HK_OK;
    if (hki_is_off(named)) {
        snprintf(text, HKI_SECRET_TEXT,
                 "HOCKET_SECRET_FILE is off, but ranks on several hosts need a secret: unset it, "
                 "or set HOCKET_SECURITY=off on all ranks to admit anyone");
        return HK_INVALID;
    }
    if (!named) default_path(usual);
    const char *path = named ? named : usual;
    ssize_t n = hki_file_read(path, bytes, HKI_SECRET_MOST, &facts);
    if (!named && absent(path, n)) {
        if (!creates) return HK_OK;
        if ((n = create_file(path))) {
            snprintf(text, HKI_SECRET_TEXT,
                     "cannot create the secret file %.70s (%s): name one that all hosts have in "
                     "HOCKET_SECRET_FILE, or set HOCKET_SECURITY=off on all ranks to admit anyone",
                     path, strerror((int)-n));
            return HK_INVALID;
        }
        n = hki_file_read(path, bytes, HKI_SECRET_MOST, &facts);
    }
    const char *why = check(bytes, n, &facts);
    if (why) {
        snprintf(text, HKI_SECRET_TEXT, "the secret file %.100s%s %s%s", path, n < 0 ? ":" : "",
                 why, n < 0 ? ": check its path, its mode and the target of a link" : "");
    } else {
        hki_sha256(hash, bytes, normalize(bytes, (size_t)n));
        *kind = named || memcmp(bytes, GENERATED, strlen(GENERATED)) != 0 ? HKI_USER_SECRET
                                                                          : HKI_GENERATED_SECRET;
    }
    explicit_bzero(bytes, sizeof bytes);
    return why ? HK_INVALID : HK_OK;
}

void hki_secret_key(const uint8_t hash[HKI_KEY], uint64_t job, const uint8_t id[HKI_KEY],
                    uint8_t key[HKI_KEY])
{
    static const char name[14] = "hocket meeting";
    uint8_t bytes[sizeof name + 8 + HKI_KEY];
    memcpy(bytes, name, sizeof name);
    hki_put64(bytes + sizeof name, job);
    memcpy(bytes + sizeof name + 8, id, HKI_KEY);
    hki_hmac_sha256(key, bytes, sizeof bytes, hash);
}
