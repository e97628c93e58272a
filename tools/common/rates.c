/* SPDX-License-Identifier: Apache-2.0
 * The options that set the predictor's parameters. */
#include "plans.h"

enum { LINK_RATE = 256 };

static const struct argp_option options[] = {
    {NULL, 0, NULL, 0, "Estimated time:", 4},
    {"alpha", HK_TERM_LATENCY, "US", 0, "latency within a host, in microseconds (0.1)", 4},
    {"issue", HK_TERM_MESSAGE, "US", 0,
     "CPU time for a message, both ends together (0.2; between hosts 20)", 4},
    {"beta", HK_TERM_COPY, "GB/S", 0, "copy bandwidth of a rank (10; between hosts 3.3)", 4},
    {"remote-alpha", HK_TERM_REMOTE_LATENCY, "US", 0, "latency between hosts (20)", 4},
    {"link-rate", LINK_RATE, "RATE", 0, "rate of each host's link, such as 10gbit (about 1gbit)",
     4},
    {"remote-beta", HK_TERM_LINK, "GB/S", 0, "older form of --link-rate", 4},
    {0},
};

static error_t parse(int key, char *text, struct argp_state *state)
{
    hk_tool_rates *r = state->input;
    switch (key) {
    case ARGP_KEY_INIT:
        hk_tool_rates_usual(r);
        return 0;
    case HK_TERM_LATENCY:
        r->near.latency_us = tool_microseconds(state, "--alpha", text);
        return 0;
    case HK_TERM_MESSAGE:
        r->near.message_us = r->far.message_us = tool_microseconds(state, "--issue", text) / 2;
        return 0;
    case HK_TERM_COPY:
        r->near.gb_per_s = r->far.gb_per_s = tool_gb_per_s(state, "--beta", text);
        return 0;
    case HK_TERM_REMOTE_LATENCY:
        r->far.latency_us = tool_microseconds(state, "--remote-alpha", text);
        return 0;
    case HK_TERM_LINK:
        r->link_gb_per_s = tool_gb_per_s(state, "--remote-beta", text);
        return 0;
    case LINK_RATE:
        r->link_gb_per_s = (double)tool_rate(state, "--link-rate", text) / 1e9;
        return 0;
    default:
        return ARGP_ERR_UNKNOWN;
    }
}

static const struct argp argp = {.options = options, .parser = parse};
const struct argp_child plan_rate_options[] = {{.argp = &argp}, {0}};
