/* SPDX-License-Identifier: Apache-2.0
 * Reads the settings of a communicator: from hk_config, then from the environment, then the
 * defaults. */
#include "comm/comm.h"

#include "comm/threads.h"
#include "kern/kern.h"
#include "os/network.h"
#include "os/os.h"
#include "os/settings_table.h"

#include <stdio.h>
#include <string.h>

/* Reads a duration, unless hk_config gives it. Off becomes HKI_NO_LIMIT_US. */
static bool time_setting(const char *name, uint64_t given, uint64_t *out, char error[160])
{
    if (!given && !hki_env_value(name, NULL, &given, error)) return false;
    *out = given ? hki_min(given, HKI_NO_LIMIT_US) : HKI_NO_LIMIT_US;
    return true;
}

static bool eager_setting(size_t given, size_t *out, char error[160])
{
    const uint64_t most = hki_setting_find("HOCKET_EAGER_LIMIT")->high;
    uint64_t limit = given;
    if (!given && !hki_env_value("HOCKET_EAGER_LIMIT", NULL, &limit, error)) return false;
    *out = limit;
    if (limit <= most) return true;
    return hki_reject(error, 160, "config.eager_limit is %zu: use at most %llu bytes", given,
                      (unsigned long long)most);
}

static bool transport_setting(const char *given, uint32_t *out, char error[160])
{
    const char *text = hki_env_text("HOCKET_TRANSPORT", given);
    *out = HKI_TRANSPORT_AUTO;
    for (const hki_transport *const *t = hki_transports; *t; t++)
        if (hki_name_is(text, (*t)->name)) *out = (*t)->id;
    if (*out || hki_name_is(text, "auto")) return true;
    int n = snprintf(error, 160, "transport '%.40s' is not one of auto", text);
    for (const hki_transport *const *t = hki_transports; *t && n < 160; t++)
        n += snprintf(error + n, (size_t)(160 - n), ", %s", (*t)->name);
    return false;
}

static bool site_setting(const char *given, char site[HKI_SITE_BYTES], char error[160])
{
    const char *text = hki_env_text("HOCKET_SITE", given);
    if (!text || snprintf(site, HKI_SITE_BYTES, "%s", text) < HKI_SITE_BYTES) return true;
    return hki_reject(error, 160, "site '%.40s...' (HOCKET_SITE) is too long: use at most %d bytes",
                      text, HKI_SITE_BYTES - 1);
}

/* What the choice of the library gives way to: algorithms and a wire format. */
static bool forced_settings(hki_settings *s, const hk_config *c, bool strict, char error[160])
{
    const char *algo = hki_env_text("HOCKET_ALGO", c->algorithm),
               *wire = hki_env_text("HOCKET_WIRE", c->wire);
    if (algo && (hki_is_off(algo) || hki_name_is(algo, "auto"))) algo = NULL;
    if (!hki_forced_parse(algo, &s->forced, error)) return false;
    /* Ranks compare the parsed value, so their spellings may differ. */
    s->forced_hash = hki_hash_bytes(3, s->forced.by_op, sizeof s->forced.by_op);
    const bool known = hki_wire_parse(wire, &s->wire);
    if (known && !(strict && (s->wire.codec || s->wire.automatic))) return true;
    return hki_reject(error, 160, "wire format '%.40s' %s", wire,
                      known ? "(HOCKET_WIRE) rounds values, which strict determinism "
                              "(HOCKET_DETERMINISM) excludes: turn one off"
                            : "is unknown: write off, auto, or one that `hocket info wire` lists");
}

hk_status hki_settings_read(hki_settings *s, const hk_config *given, char error[160])
{
    hk_config c = HK_CONFIG_INIT;
    memset(s, 0, sizeof *s);
    if (given) {
        if (given->size < offsetof(hk_config, init_timeout_us) || given->size > 4096) {
            snprintf(error, 160, "config.size is %zu: start from HK_CONFIG_INIT", given->size);
            return HK_INVALID;
        }
        memcpy(&c, given, hki_min(sizeof c, given->size));
    }
    uint64_t executor, level, stats, security, copies, slot_bytes, slots, sockets, device_pool;
    uint64_t lossless;
    uint64_t sockbuf; /* read where sockets are made, checked here */
    if (!time_setting("HOCKET_TIMEOUT", c.timeout_us, &s->timeout_us, error) ||
        !time_setting("HOCKET_INIT_TIMEOUT", c.init_timeout_us, &s->init_timeout_us, error) ||
        !time_setting("HOCKET_STALL", 0, &s->stall_us, error) ||
        !time_setting("HOCKET_HEARTBEAT_TIMEOUT", c.heartbeat_timeout_us, &s->silence_us, error) ||
        !eager_setting(c.eager_limit, &s->eager_limit, error) ||
        !transport_setting(c.transport, &s->transport, error) ||
        !site_setting(c.site, s->site, error) ||
        !hki_env_value("HOCKET_EXECUTOR", c.executor, &executor, error) ||
        !hki_env_value("HOCKET_DETERMINISM", c.determinism, &level, error) ||
        !hki_env_value("HOCKET_SECURITY", NULL, &security, error) ||
        !hki_env_value("HOCKET_LOSSLESS", NULL, &lossless, error) ||
        !hki_env_value("HOCKET_TRACE_BYTES", NULL, &(uint64_t){0}, error) ||
        !hki_env_value("HOCKET_STATS", NULL, &stats, error) ||
        !hki_env_value("HOCKET_SINGLE_COPY", NULL, &copies, error) ||
        !hki_env_value("HOCKET_SLOT_BYTES", NULL, &slot_bytes, error) ||
        !hki_env_value("HOCKET_SLOTS", NULL, &slots, error) ||
        !hki_env_value("HOCKET_DEVICE_POOL", NULL, &device_pool, error) ||
        !hki_env_value("HOCKET_SOCKETS", NULL, &sockets, error) ||
        !hki_env_value("HOCKET_SOCKBUF", NULL, &sockbuf, error) ||
        !hki_threads_read(&s->threads, error) || !hki_advertised_address((char[64]){0}, error) ||
        !hki_env_value("HOCKET_PACE", NULL, &s->pace, error))
        return HK_INVALID;
    const char *isa = hki_env_text("HOCKET_ISA", NULL);
    if (!hki_kern_init(isa)) {
        snprintf(error, 160,
                 "HOCKET_ISA='%.40s' is unknown, or this CPU does not support it: see `hocket info "
                 "kernels`",
                 isa);
        return HK_INVALID;
    }
    if (!forced_settings(s, &c, level == 1, error)) return HK_INVALID;
    const char *trace = hki_env_path("HOCKET_TRACE");
    const int folder = trace ? hki_folder_make(trace) : 0;
    if (folder) {
        snprintf(error, 160,
                 "HOCKET_TRACE='%.60s': cannot write to this folder (%s): name another one", trace,
                 strerror(-folder));
        return HK_INVALID;
    }
    s->is_silence_default = !c.heartbeat_timeout_us && !hki_env("HOCKET_HEARTBEAT_TIMEOUT");
    if (s->is_silence_default && hki_env_path("HOCKET_JOIN_DIR"))
        s->silence_us = HKI_RECOVERY_HEARTBEAT_US;
    if (s->silence_us == HKI_NO_LIMIT_US) s->silence_us = 0;
    s->copies = (hki_copy_mode)copies;
    s->executor = (hki_executor)executor;
    s->strict = level == 1;
    s->relaxed = level == 2;
    s->stats = stats == 1;
    s->slot_bytes = slot_bytes / HKI_LINE * HKI_LINE;
    s->slots = (uint32_t)slots;
    s->device_pool_log2 = 63 - (uint32_t)__builtin_clzll(device_pool);
    s->sockets = s->threads.sockets = (uint8_t)sockets;
    s->security = (hki_security)security;
    /* The lengths of compressed messages reveal something of their contents. */
    const bool hides_lengths = lossless == HKI_LOSSLESS_AUTO && s->security == HKI_PRIVATE;
    s->lossless = hides_lengths ? HKI_LOSSLESS_OFF : (hki_lossless)lossless;
    return HK_OK;
}
