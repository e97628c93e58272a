/* SPDX-License-Identifier: Apache-2.0
 * The names of join requests and the contents of offers. */
#include "comm/recovery/join_dir.h"

#include "base/wire.h"
#include "target.h"

static void check_offer(const uint8_t *data, size_t size)
{
    hki_join_offer offer;
    uint8_t again[HKI_JOIN_OFFER_BYTES];
    if (!hki_join_offer_parse(data, size, &offer)) return;
    hki_join_offer_pack(&offer, again);
    if (!offer.rank || offer.rank >= offer.ranks || size != sizeof again ||
        memcmp(data, again, size) != 0)
        abort();
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    char *name = strndup(size ? (const char *)data : "", size);
    hki_join_request request;
    if (!name || (hki_join_request_parse(name, &request) && strlen(name) != 41)) abort();
    free(name);
    check_offer(data, size);
    if (size < 8 + sizeof(hk_id)) return 0;

    /* With a correct checksum, the fuzzer reaches the checks behind it. */
    hki_join_offer offer = {.rank = hki_get32(data), .ranks = hki_get32(data + 4)};
    uint8_t packed[HKI_JOIN_OFFER_BYTES];
    memcpy(&offer.id, data + 8, sizeof offer.id);
    hki_join_offer_pack(&offer, packed);
    check_offer(packed, sizeof packed);
    return 0;
}
