/* SPDX-License-Identifier: Apache-2.0
 * Reads the kernel's receive counter of one network interface. */
#ifndef HKI_INTERFACE_COUNTER_H
#define HKI_INTERFACE_COUNTER_H

#include <stdint.h>

/* Returns the bytes, modulo 2^32, that the interface with this address has received, or 0. An IPv4
 * address is mapped to IPv6. */
uint32_t hki_interface_received_bytes(const uint8_t address[16]);

#endif
