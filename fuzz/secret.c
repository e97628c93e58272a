/* SPDX-License-Identifier: Apache-2.0
 * The file that contains the secret: it is used as a whole, or refused with a reason. The first two
 * bytes are also its mode. */
#include "secure/secret.h"

#include "base/value.h"
#include "target.h"

#include <fcntl.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

/* Hashes binary data as it is, and text without the white space that secure/secret.h names. */
static void expected_hash(const uint8_t *data, size_t size, uint8_t *hash)
{
    uint8_t reduced[HKI_SECRET_MOST + 1], *end = reduced + sizeof reduced, *at = end;
    size_t length = size;
    const uint8_t *text = (const uint8_t *)hki_trim((const char *)data, &length);
    bool binary = false;
    *--at = '\n';
    while (length--) {
        const bool space = memchr(" \t\n\v\f\r", text[length], 6);
        binary |= !space && text[length] < ' ';
        if (!space || *at != '\n') *--at = text[length];
    }
    hki_sha256(hash, binary ? data : at, binary ? size : (size_t)(end - at));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const uint8_t zeros[HKI_SECRET_MOST];
    uint8_t hash[HKI_KEY], expected[HKI_KEY] = {0};
    char path[64], text[HKI_SECRET_TEXT] = "";
    hki_secret_kind kind;
    size_t length = size;
    hki_trim((const char *)data, &length);
    if (!hki_crypto_load()) abort();
    if (size < 2) return 0;
    const unsigned mode = (data[0] | (unsigned)data[1] << 8) & 0777;
    const bool others = mode & (geteuid() ? 077 : 037),
               good = !others && size >= HKI_SECRET_LEAST && size <= HKI_SECRET_MOST && length &&
                      memcmp(data, zeros, size) != 0;
    const int fd = memfd_create("secret", MFD_CLOEXEC);
    if (fd < 0 || write(fd, data, size) != (ssize_t)size || fchmod(fd, mode | 0400)) abort();
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    setenv("HOCKET_SECRET_FILE", path, 1);
    const hk_status status = hki_secret_read(true, hash, &kind, text);
    unsetenv("HOCKET_SECRET_FILE");
    close(fd);
    if (good) expected_hash(data, size, expected);
    if ((kind == HKI_USER_SECRET) != good || !status != good || !*text != good) abort();
    if (memcmp(hash, expected, sizeof hash) != 0 || !memchr(text, 0, sizeof text)) abort();
    return 0;
}
