/* SPDX-License-Identifier: Apache-2.0
 * Version check for stored training state. A state begins with an 8-byte little-endian magic
 * number: a name, then the format version as an ASCII digit, then zeros. */
#include "base/wire.h"
#include "train/train.h"

hk_status hki_state_version_check(const hk_buckets *b, const void *state, size_t bytes,
                                  uint64_t magic, const char *call)
{
    uint8_t ours[sizeof magic + 1] = {0};
    const uint8_t *theirs = state;
    const hk_status status = hki_train_host_only(b, call, "state", state);
    if (status) return status;
    hki_put64(ours, magic);
    const size_t at = strlen((const char *)ours) - 1;
    if (!state || bytes < sizeof magic || memcmp(theirs, ours, at) != 0 || theirs[at] <= ours[at])
        return HK_OK;
    return hki_train_error(b, HK_INVALID,
                           "%s: the state has format version %d, and this hocket reads versions up "
                           "to %d: upgrade hocket",
                           call, theirs[at] - '0', ours[at] - '0');
}
