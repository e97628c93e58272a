/* SPDX-License-Identifier: Apache-2.0
 *
 * The secret by which ranks on several hosts know each other: a file that only they can read.
 *
 * Binary copies must be identical. A file that is blank or unreadable is an error, and so is a
 * dangling link. Without HOME, the user database gives the home folder.
 *
 * A text secret (no control characters except white space) is hashed without BOM, surrounding
 * white space or white space before an LF, and with one final LF. */
#ifndef HKI_SECRET_H
#define HKI_SECRET_H

#include "secure/libcrypto.h"

#define HKI_SECRET_LEAST 32 /* a reader of the network can try out shorter ones */
#define HKI_SECRET_MOST 4096
#define HKI_SECRET_TEXT 256
#define HKI_SECRET_PLACE ".config/hocket/secret" /* in the home folder */

/* HOCKET_SECURITY */
typedef enum hki_security { HKI_DEFAULT, HKI_SECRET, HKI_PRIVATE, HKI_SECURITY_OFF } hki_security;
const char *hki_security_name(uint32_t);

typedef enum hki_secret_kind {
    HKI_NO_SECRET,
    HKI_GENERATED_SECRET, /* by hocket, in its default place, so other hosts may have another */
    HKI_USER_SECRET
} hki_secret_kind;

/* Hashes this user's secret file: HOCKET_SECRET_FILE, or else the one in the home folder, which
 * `creates` makes if there is none. Without a file, the hash is zeros. HK_INVALID with text: it
 * cannot be read or created, others can read it, or it is no secret. Needs libcrypto. */
hk_status hki_secret_read(bool creates, uint8_t hash[HKI_KEY], hki_secret_kind *,
                          char text[HKI_SECRET_TEXT]);

/* The key of one meeting, from that hash, the job, and the random bytes of an id. Zeros for what is
 * not known; without the file and an id anybody can compute it. */
void hki_secret_key(const uint8_t hash[HKI_KEY], uint64_t job, const uint8_t id[HKI_KEY],
                    uint8_t key[HKI_KEY]);

#endif
