/* SPDX-License-Identifier: Apache-2.0
 * What ranks tell each other when they meet: any table is refused with a reason, or all that
 * follows from it lies in its ranges. Each input is tried as it is, and with settings that agree,
 * which chance would not find. */
#include "base/wire.h"
#include "bootstrap/handshake.h"
#include "bootstrap/table_codec.h"
#include "target.h"

enum { MOST_RANKS = 6, ROW = HKI_HANDSHAKE_HELLO };

static void check_hello(const hki_handshake_hello *h)
{
    hki_handshake_hello again = *h;
    char reason[160];
    MUST(memchr(h->host, 0, sizeof h->host) && memchr(h->bell, 0, sizeof h->bell));
    MUST(!hki_handshake_check_hellos(&again, 1, 0, h, reason));
    MUST(!memcmp(h, &again, ROW));
}

/* The outcomes are the last bytes of the table, which are as good as any. */
static void check_outcomes(const hki_handshake_hello *hellos, const uint8_t *table, uint32_t ranks)
{
    hki_handshake_outcome outcomes[MOST_RANKS];
    hki_peer peers[MOST_RANKS] = {0};
    char reason[160] = "";
    bool apart = false;
    memcpy(outcomes, table + ranks * (ROW - sizeof *outcomes), ranks * sizeof *outcomes);
    const bool network = hki_handshake_group(hellos, outcomes, ranks, peers);
    for (uint32_t r = 0; r < ranks; r++) {
        MUST(peers[r].group <= r && peers[peers[r].group].group == peers[r].group);
        apart |= peers[r].group != 0;
    }
    MUST(network == apart);
    const hk_status status = hki_handshake_ports(outcomes, ranks, "TCP", peers, reason);
    for (uint32_t r = 0; !status && r < ranks; r++)
        MUST(peers[r].port);
    MUST(!status == !*reason && memchr(reason, 0, sizeof reason));
}

static void read_table(const uint8_t *table, uint32_t ranks)
{
    hki_handshake_hello hellos[MOST_RANKS];
    char reason[160] = "";
    const uint32_t rank = ranks - 1;
    memcpy(hellos, table, ranks * sizeof *hellos);
    const hki_handshake_hello mine = hellos[rank];
    const hk_status status = hki_handshake_check_hellos(hellos, ranks, rank, &mine, reason);
    MUST(!status == !*reason && memchr(reason, 0, sizeof reason));
    if (status) return;
    for (uint32_t r = 0; r < ranks; r++)
        check_hello(&hellos[r]);
    hki_handshake_oversubscribed(hellos, ranks);
    check_outcomes(hellos, table, ranks);
}

static void read_head(const uint8_t bytes[HKI_HANDSHAKE_HEAD])
{
    const hki_handshake_head host = {HKI_HANDSHAKE_VERSION, HKI_JOIN, 0, 0, 4, ROW, 0};
    hki_handshake_head join;
    char reason[160] = "";
    hki_handshake_read_head(bytes, &join);
    const hk_status status = hki_handshake_admit(&join, &host, "here", reason);
    MUST(!status == !*reason && memchr(reason, 0, sizeof reason));
    MUST(status || (join.rank < host.ranks && join.bytes == host.bytes));
}

/* The input as an encoding, and as a table. */
static void check_codec(const uint8_t *data, size_t size)
{
    static uint8_t encoded[2 * MOST_RANKS * ROW], decoded[MOST_RANKS * ROW];
    const size_t row_bytes = 1 + (size_t)data[0], bytes = hki_min(size, sizeof decoded);
    hki_table_decode(data, size, decoded, sizeof decoded, row_bytes);
    const size_t n = hki_table_encode(data, bytes, row_bytes, encoded);
    MUST(n <= hki_table_bound(bytes) && hki_table_decode(encoded, n, decoded, bytes, row_bytes));
    MUST(!memcmp(decoded, data, bytes));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const struct {
        uint16_t at, bytes;
    } settings[] = {{4, 4}, {16, 12}, {56, 8}, {616, 8}}; /* src/bootstrap/handshake.h */
    uint8_t table[MOST_RANKS * ROW];
    const uint32_t ranks = (uint32_t)hki_min(size / ROW, MOST_RANKS);
    if (size) check_codec(data, size);
    if (size >= HKI_HANDSHAKE_HEAD) read_head(data);
    if (!ranks) return 0;
    read_table(data, ranks);
    memcpy(table, data, ranks * ROW);
    for (uint32_t r = 1; r < ranks; r++)
        for (size_t i = 0; i < HKI_COUNT(settings); i++)
            memcpy(table + r * ROW + settings[i].at, table + settings[i].at, settings[i].bytes);
    read_table(table, ranks);
    return 0;
}
