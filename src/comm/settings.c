/* SPDX-License-Identifier: Apache-2.0
 * Reads the settings of a communicator: from hk_config, then from the environment, then the
 * defaults. */
#include "comm/comm.h"

#include "kern/kern.h"
#include "os/os.h"

#include <hocket/unstable/plan.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static bool time_setting(const char *name, uint64_t given, uint64_t fallback, uint64_t *out,
                         char error[160])
{
    const char *text = given ? NULL : hki_env(name);
    *out = given ? given : fallback;
    if (!text || (hki_parse_time(text, out) && *out)) return true;
    snprintf(error, 160, "%s='%.40s' is not a time: write seconds, or 300ms, 5s, 2min", name, text);
    return false;
}

static bool silence_setting(uint64_t given, uint64_t *out, char error[160])
{
    const char *text = hki_env("HOCKET_HEARTBEAT_TIMEOUT");
    *out = 0;
    return given == UINT64_MAX || (!given && text && !strcmp(text, "off")) ||
           time_setting("HOCKET_HEARTBEAT_TIMEOUT", given, 0, out, error);
}

/* One of a list of words; its index. */
static bool word_setting(const char *what, const char *name, const char *given,
                         const char *const *words, unsigned n, unsigned *out, char error[160])
{
    const char *text = given ? given : hki_env(name);
    *out = 0;
    if (!text) return true;
    for (unsigned i = 0; i < n; i++)
        if (!strcmp(text, words[i])) {
            *out = i;
            return true;
        }
    int k = snprintf(error, 160, "%s '%.40s' is not one of", what, text);
    for (unsigned i = 0; i < n; i++)
        k += snprintf(error + k, (size_t)(160 - k), "%s %s", i ? "," : "", words[i]);
    return false;
}

static bool number_setting(const char *name, size_t low, size_t high, size_t fallback, size_t *out,
                           char error[160])
{
    const char *text = hki_env(name);
    *out = fallback;
    if (!text) return true;
    char *end;
    const unsigned long long v = strtoull(text, &end, 10);
    if (*end || v < low || v > high) {
        snprintf(error, 160, "%s='%.40s' must be a number from %zu to %zu", name, text, low, high);
        return false;
    }
    *out = (size_t)v;
    return true;
}

static uint64_t text_hash(const char *text)
{
    return text ? hki_hash_bytes(3, text, strlen(text)) : 0;
}

/* What the choice of the library gives way to: algorithms and a wire format. */
static bool forced_settings(hki_settings *s, const hk_config *c, bool strict, char error[160])
{
    static const char *const copies[] = {"auto", "off", "on"};
    const char *algo = c->algorithm ? c->algorithm : hki_env("HOCKET_ALGO"),
               *wire = c->wire ? c->wire : hki_env("HOCKET_WIRE");
    unsigned copy;
    if (!word_setting("HOCKET_SINGLE_COPY", "HOCKET_SINGLE_COPY", NULL, copies, 3, &copy, error))
        return false;
    s->copies = (hki_copy_mode)copy;
    s->forced_hash = text_hash(algo);
    if (!hki_forced_parse(algo, &s->forced, error)) return false;
    const bool known = hki_wire_parse(wire, &s->wire);
    if (known && !(strict && (s->wire.codec || s->wire.automatic))) return true;
    snprintf(error, 160, "wire format '%.40s' %s", wire,
             known ? "rounds values between hosts, which strict determinism excludes"
                   : "is unknown: write off, auto, or one that `hocket info wire` lists");
    return false;
}

hk_status hki_settings_read(hki_settings *s, const hk_config *given, char error[160])
{
    static const char *const executors[] = {"auto", "inline", "event"}, *const levels[] = {
                                                                            "run", "strict"};
    hk_config c = HK_CONFIG_INIT;
    memset(s, 0, sizeof *s);
    if (given) {
        if (given->size < offsetof(hk_config, init_timeout_us) || given->size > 4096) {
            snprintf(error, 160, "config.size is %zu: start from HK_CONFIG_INIT", given->size);
            return HK_INVALID;
        }
        memcpy(&c, given, hki_min(sizeof c, given->size));
    }
    static const char *const switches[] = {"0", "1"};
    const char *transports[16];
    uint32_t ntransports = 0;
    for (; ntransports < HKI_COUNT(transports) && hki_transport_name(ntransports); ntransports++)
        transports[ntransports] = hki_transport_name(ntransports);
    static const char *const securities[] = {"default", "secret", "private"};
    unsigned transport, executor, level, stats, security;
    size_t slots, sockets, sockbuf; /* sockbuf: read where sockets are made, checked here */
    if (!time_setting("HOCKET_TIMEOUT", c.timeout_us, 300000000, &s->timeout_us, error) ||
        !time_setting("HOCKET_INIT_TIMEOUT", c.init_timeout_us, 30000000, &s->init_timeout_us,
                      error) ||
        !time_setting("HOCKET_STALL", 0, 10000000, &s->stall_us, error) ||
        !silence_setting(c.heartbeat_timeout_us, &s->silence_us, error) ||
        !word_setting("transport", "HOCKET_TRANSPORT", c.transport, transports, ntransports,
                      &transport, error) ||
        !word_setting("executor", "HOCKET_EXECUTOR", c.executor, executors, 3, &executor, error) ||
        !word_setting("determinism", "HOCKET_DETERMINISM", c.determinism, levels, 2, &level,
                      error) ||
        !word_setting("HOCKET_SECURITY", "HOCKET_SECURITY", NULL, securities, 3, &security,
                      error) ||
        !word_setting("HOCKET_STATS", "HOCKET_STATS", NULL, switches, 2, &stats, error) ||
        !number_setting("HOCKET_SLOT_BYTES", 4096, 4194304, 0, &s->slot_bytes, error) ||
        !number_setting("HOCKET_SLOTS", 2, 64, HK_TOOL_USUAL_SLOTS, &slots, error) ||
        !number_setting("HOCKET_SOCKETS", 1, 4, 1, &sockets, error) ||
        !number_setting("HOCKET_SOCKBUF", 1024, (size_t)1 << 30, 0, &sockbuf, error))
        return HK_INVALID;
    const char *pace = hki_env("HOCKET_PACE"), *isa = hki_env("HOCKET_ISA");
    if (pace && !hki_parse_rate(pace, &s->pace)) {
        snprintf(error, 160, "HOCKET_PACE='%.40s' is not a rate: write 1gbit, 100mbit or bytes/s",
                 pace);
        return HK_INVALID;
    }
    if (!hki_kern_init(isa)) {
        snprintf(error, 160,
                 "HOCKET_ISA='%.40s' is unknown, or this CPU does not support it: see `hocket info "
                 "kernels`",
                 isa);
        return HK_INVALID;
    }
    if (!forced_settings(s, &c, level == 1, error)) return HK_INVALID;
    const char *trace = hki_env("HOCKET_TRACE");
    const int folder = trace ? hki_folder_make(trace) : 0;
    if (folder) {
        snprintf(error, 160,
                 "HOCKET_TRACE='%.60s': cannot write to this folder (%s): name another one", trace,
                 strerror(-folder));
        return HK_INVALID;
    }
    s->timeout_us = hki_min(s->timeout_us, HKI_NO_LIMIT_US);
    s->init_timeout_us = hki_min(s->init_timeout_us, HKI_NO_LIMIT_US);
    s->stall_us = hki_min(s->stall_us, HKI_NO_LIMIT_US);
    s->silence_us = hki_min(s->silence_us, HKI_NO_LIMIT_US);
    s->transport = transport;
    s->executor = (hki_executor)executor;
    s->strict = level == 1;
    s->stats = stats == 1;
    s->slot_bytes = s->slot_bytes / HKI_LINE * HKI_LINE;
    s->slots = (uint32_t)slots;
    s->sockets = (uint32_t)sockets;
    s->security = (hki_security)security;
    return HK_OK;
}
