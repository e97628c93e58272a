/* SPDX-License-Identifier: Apache-2.0
 * Which wire format a call uses: the one that it names, or that of its communicator. */
#include "comm/comm.h"

#include "comm/link_probe.h"
#include "diag/log.h"

#include <stdatomic.h>

enum {
    SMALL =
        64 << 10, /* bytes of a vector, and of a host's part of it, below which a communicator's */
    SHORT = 4 << 10, /* format is not used */
    CODING_PS = 500  /* CPU time to encode and decode a byte, on a slow CPU */
};
/* What `auto` chooses: the smallest that is right without a residual. */
#define AUTOMATIC "int8"

/* Returns what `auto` is between these hosts, or NULL if no codec pays. The probe's rate on a
 * distant link is only a lower bound, and must not decide the results. Of an uplink it knows
 * nothing. */
static const hki_codec *automatic_codec(const hk_comm *comm)
{
    const hki_codec *codec = hki_codec_find(AUTOMATIC);
    const size_t plain = HKI_CODEC_PIECE * sizeof(float);
    if (comm->layout->latency_ns >= HKI_DISTANT_NS || comm->layout->declares_sites) return codec;
    if (!comm->tasks.cache.link) return NULL; /* not measured */
    /* Each byte leaves, and another one comes. Half of the gain is kept in reserve. */
    const uint64_t byte_ps = UINT64_C(1000000) / comm->tasks.cache.link,
                   saved = 2 * byte_ps * (plain - codec->bytes(HKI_CODEC_PIECE)) / plain;
    return saved > 2 * CODING_PS ? codec : NULL;
}

/* The variable changes the results of a program that knows nothing of it, so each process that is
 * rank 0 of an affected communicator says so once. */
static void warn_if_lossy(const hk_comm *comm, const hki_codec *automatic)
{
    static atomic_flag warned = ATOMIC_FLAG_INIT;
    const hki_wire wire = comm->settings.wire;
    const hki_codec *codec = wire.automatic ? automatic : wire.codec;
    hki_wire variable;
    if (!codec || !hki_layout_encodes(comm->layout) || comm->routes.shape.rank ||
        !hki_wire_parse(hki_env("HOCKET_WIRE"), &variable) || variable.codec != wire.codec ||
        variable.automatic != wire.automatic || atomic_flag_test_and_set(&warned))
        return;
    HKI_LOG(WARN, INIT, 0,
            "HOCKET_WIRE turns on lossy %s compression of large sums between hosts. It also "
            "quantizes averaged weights, which can stop learning: if this program averages "
            "weights, unset it or use hocket's local SGD (docs/guides/slow-networks.md)",
            codec->name);
}

void hki_wire_log(const hk_comm *comm)
{
    const hki_codec *codec = automatic_codec(comm);
    warn_if_lossy(comm, codec);
    if (!comm->settings.wire.automatic || comm->routes.shape.rank) return;
    if (comm->layout->hosts < 2)
        HKI_LOG(INFO, TUNING, 0, "wire format auto: off, since all ranks share memory");
    else if (!hki_layout_encodes(comm->layout))
        HKI_LOG(INFO, TUNING, 0, "wire format auto: off, since all hosts are in one site");
    else if (comm->layout->declares_sites)
        HKI_LOG(INFO, TUNING, 0, "wire format auto: " AUTOMATIC " between the sites");
    else if (comm->layout->latency_ns >= HKI_DISTANT_NS)
        HKI_LOG(INFO, TUNING, 0, "wire format auto: " AUTOMATIC ", since the hosts are distant");
    else if (!comm->tasks.cache.link)
        HKI_LOG(INFO, TUNING, 0, "wire format auto: off, since the links were not measured");
    else
        HKI_LOG(INFO, TUNING, 0, "wire format auto: %s, since the slowest link has %u MB/s",
                codec ? codec->name : "off", comm->tasks.cache.link);
}

/* Can an algorithm that is wished send encoded values? */
static bool encodes(hki_wish wish, hki_op op)
{
    const hki_algo *named = wish < HKI_WISH_NOT ? hki_wish_at(wish, 0) : NULL;
    for (unsigned k = 0; named && hki_wish_at(wish, k); k++)
        if (hki_wish_at(wish, k)->traits & HKI_ENCODES) return true;
    HKI_EACH_ALGO (a, op)
        if (!named && (a->traits & HKI_ENCODES) && !hki_wish_excludes(wish, a)) return true;
    return false;
}

const char *hki_wire_objection(const hk_comm *comm, hki_op op, hki_wire *wire)
{
    if (comm->routes.shape.ranks < 2) return "the group has one rank";
    if (comm->layout->hosts < 2) return "the group's ranks share one host";
    if (!hki_layout_encodes(comm->layout)) return "the group's hosts are in one site (HOCKET_SITE)";
    if (comm->settings.strict) return "strict determinism excludes it";
    if (!encodes(comm->settings.forced.by_op[op], op)) return "the forced algorithm excludes it";
    if (wire->automatic) wire->codec = automatic_codec(comm);
    if (wire->codec) return NULL;
    if (!wire->automatic) return "it is off";
    if (comm->tasks.cache.link) return "the links are fast";
    return "the links were not measured, as with --ranks-per-host or HOCKET_TUNE=off: use fp8";
}

/* Is it worth it, if nobody asked for this call? Of short vectors the latency counts, and with a
 * format hosts send to each other directly. A reduce has no algorithm that adds up on hosts first.
 */
static bool worthwhile(const hk_comm *comm, const hki_call *c)
{
    const size_t bytes = hki_max(hki_in_bytes(c), hki_out_bytes(c));
    return c->op != HKI_REDUCE && bytes >= SMALL && bytes >= comm->layout->hosts * (size_t)SHORT;
}

hk_status hki_wire_choose(hk_comm *comm, const char *asked, hki_wish wish, hki_call *c)
{
    const char *name = hki_op_name(c->op);
    hki_wire wire = comm->settings.wire;
    if (asked && !hki_wire_parse(asked, &wire))
        return hki_error(comm, HK_INVALID,
                         "%s: options.wire: no wire format '%.40s'; `hocket info wire` lists them",
                         name, asked);
    const hki_codec *codec = wire.automatic ? automatic_codec(comm) : wire.codec;
    if (!codec || (!asked && comm->layout->hosts < 2)) return HK_OK;
    const char *why = comm->settings.strict ? "strict determinism excludes it"
                                            : hki_call_codec_objection(c, codec);
    if (why && asked && !wire.automatic)
        return hki_error(comm, HK_UNSUPPORTED, "%s: options.wire '%.40s': %s", name, asked, why);
    const bool used = (asked && !wire.automatic) || worthwhile(comm, c);
    if (why || !used || !hki_layout_encodes(comm->layout)) return HK_OK;
    if (!wire.automatic || encodes(wish, c->op)) c->codec = codec;
    return HK_OK;
}
