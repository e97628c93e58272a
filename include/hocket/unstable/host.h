/* SPDX-License-Identifier: Apache-2.0
 *
 * The host and the launcher, as the library sees them, for hocket's own tools. Only the static
 * library has these functions. May change with any release. */
#ifndef HOCKET_UNSTABLE_HOST_H
#define HOCKET_UNSTABLE_HOST_H

#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

typedef struct hk_tool_network {
    char interface[16], address[46], subnet[50];
    uint32_t nominal_mb_per_s; /* 0: the interface is virtual, or states none */
    int32_t numa_node;         /* -1: unknown */
} hk_tool_network;

/* Lists the addresses that other hosts may reach, IPv4 first. Leaves further entries unchanged. */
void hk_tool_networks(hk_tool_network *networks, uint32_t capacity);
/* Returns the speed that an interface reports, or -1. */
long hk_tool_link_mbit(const char *interface);
/* Returns whether a launcher started this process as a rank. */
int hk_tool_in_job(void);
/* Applies fscanf to the start of a file. Returns EOF if the file cannot be opened. */
__attribute__((format(scanf, 2, 3))) int hk_tool_file_scan(const char *path, const char *format,
                                                           ...);

#ifdef __cplusplus
}
#endif
#endif
