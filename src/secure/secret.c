/* SPDX-License-Identifier: Apache-2.0 */
#include "secure/secret.h"

#include "base/value.h"
#include "base/wire.h"
#include "os/os.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

const char *hki_security_name(uint32_t level)
{
    static const char *const names[] = {"default", "secret", "private"};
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
    return error == -ENOENT || error == -ENOTDIR || (error == -EACCES && access(path, F_OK));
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

hk_status hki_secret_read(const hki_sodium *sodium, uint8_t hash[HKI_KEY], bool *found,
                          char text[HKI_SECRET_TEXT])
{
    const char *named = hki_env("HOCKET_SECRET_FILE"), *home = getenv("HOME");
    char usual[4096];
    uint8_t bytes[HKI_SECRET_MOST + 1];
    hki_file_facts facts;
    memset(hash, 0, HKI_KEY);
    *found = false;
    if (hki_is_off(named)) return HK_OK;
    snprintf(usual, sizeof usual, "%s/.config/hocket/secret", home ? home : "");
    const char *path = named ? named : usual;
    const ssize_t n = hki_file_read(path, bytes, HKI_SECRET_MOST, &facts);
    if (!named && absent(path, n)) return HK_OK;
    const char *why = n < 0 ? strerror((int)-n) : objection(&facts);
    *found = !why && (size_t)n == facts.bytes;
    if (*found && sodium) sodium->sha256(hash, bytes, normalize(bytes, (size_t)n));
    explicit_bzero(bytes, sizeof bytes);
    if (*found) return HK_OK;
    snprintf(text, HKI_SECRET_TEXT, "the secret file %.100s%s %s", path, n < 0 ? ":" : "",
             why ? why : "has changed while it was read");
    return HK_INVALID;
}

void hki_secret_key(const hki_sodium *sodium, const uint8_t hash[HKI_KEY], uint64_t job,
                    const uint8_t id[HKI_KEY], uint8_t key[HKI_KEY])
{
    static const char name[14] = "hocket meeting";
    uint8_t bytes[sizeof name + 8 + HKI_KEY];
    memcpy(bytes, name, sizeof name);
    hki_put64(bytes + sizeof name, job);
    memcpy(bytes + sizeof name + 8, id, HKI_KEY);
    sodium->hmac_sha256(key, bytes, sizeof bytes, hash);
}
