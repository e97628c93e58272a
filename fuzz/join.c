/* SPDX-License-Identifier: Apache-2.0
 * The names of join requests, the contents of offers, and the messages that relay them. */
#include "comm/recovery/join_dir.h"

#include "target.h"

static void check_offer(const hki_join_offer *offer)
{
    if (hki_join_offer_is_valid(offer) && (!offer->rank || offer->rank >= offer->ranks)) abort();
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    char *name = strndup(size ? (const char *)data : "", size);
    hki_join_request request;
    if (!name || (hki_join_request_parse(name, &request) && strlen(name) != 41)) abort();
    free(name);

    hki_join_offer offer = {0};
    if (size) memcpy(&offer, data, hki_min(size, sizeof offer));
    check_offer(&offer);
    /* With a correct checksum, the fuzzer reaches the checks behind it. */
    offer.checksum = hki_join_offer_checksum(&offer);
    check_offer(&offer);

    static hki_join_message message;
    if (size) memcpy(&message, data, hki_min(size, sizeof message));
    if (!hki_join_message_is_valid(&message, size)) return 0;
    if (size > sizeof message || strlen(message.header.fingerprint) >= HKI_FINGERPRINT_BYTES)
        abort();
    return 0;
}
