/* SPDX-License-Identifier: Apache-2.0
 * The options that set the predictor's parameters. */
#include "plans.h"

enum { LINK_RATE = 256 };

static const struct argp_option options[] = {
    {NULL, 0, NULL, 0, "Estimated time:", 4},
    {"alpha", HKI_TERM_LATENCY, "US", 0, "latency within a host, in microseconds (0.1)", 4},
    {"issue", HKI_TERM_MESSAGE, "US", 0,
     "CPU time for a message, both ends together (0.2; between hosts 20)", 4},
    {"beta", HKI_TERM_COPY, "GB/S", 0, "copy bandwidth of a rank (10; between hosts 3.3)", 4},
    {"remote-alpha", HKI_TERM_REMOTE_LATENCY, "US", 0, "latency between hosts (20)", 4},
    {"link-rate", LINK_RATE, "RATE", 0, "rate of each host's link, such as 10gbit (about 1gbit)",
     4},
    {"remote-beta", HKI_TERM_LINK, "GB/S", 0, "older form of --link-rate", 4},
    {0},
};

void plan_take_link_rate(struct argp_state *state, char *text)
{
    plan_given.rates.link_ps = tool_byte_ps((double)tool_rate(state, "--link-rate", text) / 1e9);
}

static error_t parse(int key, char *text, struct argp_state *state)
{
    hki_rates *r = &plan_given.rates;
    switch (key) {
    case HKI_TERM_LATENCY:
        r->near.latency_ns = tool_ns(tool_microseconds(state, "--alpha", text));
        return 0;
    case HKI_TERM_MESSAGE:
        r->near.message_ns = r->far.message_ns = tool_ns(tool_microseconds(state, "--issue", text) /
                                                         2);
        return 0;
    case HKI_TERM_COPY:
        r->near.copy_ps = r->far.copy_ps = tool_byte_ps(tool_gb_per_s(state, "--beta", text));
        return 0;
    case HKI_TERM_REMOTE_LATENCY:
        r->far.latency_ns = tool_ns(tool_microseconds(state, "--remote-alpha", text));
        return 0;
    case HKI_TERM_LINK:
        r->link_ps = tool_byte_ps(tool_gb_per_s(state, "--remote-beta", text));
        return 0;
    case LINK_RATE:
        plan_take_link_rate(state, text);
        return 0;
    default:
        return ARGP_ERR_UNKNOWN;
    }
}

static const struct argp argp = {.options = options, .parser = parse};
const struct argp_child plan_rate_options[] = {{.argp = &argp}, {0}};
