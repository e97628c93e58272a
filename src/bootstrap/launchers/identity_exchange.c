/* SPDX-License-Identifier: Apache-2.0 */
#include "bootstrap/launchers/identity_exchange.h"

#include <errno.h>
#include <stdio.h>

/* The frame is a join with a reserved round, so that any other release refuses it by its version.
 * An unknown kind of frame gets no answer. */
static const hki_handshake_head identity_header = {.version = HKI_HANDSHAKE_VERSION,
                                                   .kind = HKI_JOIN,
                                                   .bytes = HKI_IDENTITY_BYTES,
                                                   .round = UINT32_MAX};

int hki_identity_send(hki_stream *stream, const uint8_t *identity)
{
    return hki_stream_send(stream, &identity_header, identity, (hki_idle){0}, 0);
}

bool hki_identity_follows(const uint8_t header[HKI_HANDSHAKE_HEAD])
{
    uint8_t expected[HKI_HANDSHAKE_HEAD];
    hki_handshake_pack_head(&identity_header, expected);
    return !memcmp(header, expected, sizeof expected);
}

static int explain_other_protocol(const uint8_t bytes[HKI_HANDSHAKE_HEAD], const char *address,
                                  char text[HKI_RENDEZVOUS_TEXT])
{
    hki_handshake_head header;
    const bool is_hocket = hki_handshake_read_head(bytes, &header);
    if (is_hocket && header.version != HKI_HANDSHAKE_VERSION)
        hki_handshake_version_text(HKI_HANDSHAKE_VERSION, header.version, text);
    else if (is_hocket && header.kind == HKI_REFUSAL) /* of a rank that has not authenticated */
        snprintf(text, HKI_RENDEZVOUS_TEXT, "%s", HKI_ROOT_AUTHENTICATES);
    else
        snprintf(text, HKI_RENDEZVOUS_TEXT, "another program answers at %.80s: choose another port",
                 address);
    return -EPROTO;
}

int hki_identity_check(hki_stream *stream, const hki_rendezvous_address *address, hki_idle idle,
                       uint64_t deadline_us, char text[HKI_RENDEZVOUS_TEXT])
{
    uint8_t header[HKI_HANDSHAKE_HEAD], peer[HKI_IDENTITY_BYTES];
    char conflict[HKI_CONFLICT_BYTES];
    int error = hki_stream_read_full(stream, header, sizeof header, idle, deadline_us);
    if (error) return error;
    if (!hki_identity_follows(header)) return explain_other_protocol(header, address->shown, text);
    error = hki_stream_read_full(stream, peer, sizeof peer, idle, deadline_us);
    if (error || !hki_identity_conflict(address->identity, peer, conflict)) return error;
    snprintf(text, HKI_RENDEZVOUS_TEXT, "%.50s is in use by %s", address->shown, conflict);
    return -EBUSY;
}
