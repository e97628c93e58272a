/* SPDX-License-Identifier: Apache-2.0
 * The part of NVML's ABI that `hocket topo` uses, so that building needs no nvml.h.
 * tests/topo/mock_nvml.c checks it against NVIDIA's header. */
#ifndef HOCKET_TOOL_NVML_ABI_H
#define HOCKET_TOOL_NVML_ABI_H

enum { NVML_OK = 0, NVML_INVALID_ARGUMENT = 2, NVML_NOT_SUPPORTED = 3 }; /* nvmlReturn_t */
enum { NVML_LINK_ACTIVE = 1 };                                           /* nvmlEnableState_t */
/* nvmlIntNvLinkDeviceType_t */
enum { NVML_PEER_GPU = 0, NVML_PEER_CPU = 1, NVML_PEER_SWITCH = 2, NVML_PEER_UNKNOWN = 0xff };
enum { NVML_FIELD_LINK_STATE = 165, NVML_LINK_ASLEEP = 2 };
enum { NVML_LINKS = 36, NVML_NAME_BYTES = 96 };

typedef struct nvml_pci_info { /* nvmlPciInfo_t */
    char legacy_bus_id[16];
    unsigned domain, bus, device, device_id, subsystem_id;
    char bus_id[32];
} nvml_pci_info;

typedef struct nvml_field { /* nvmlFieldValue_t */
    unsigned id, scope;
    long long timestamp_us, latency_us;
    unsigned type, status;
    unsigned value, unused; /* a union of 8 bytes */
} nvml_field;

/* Expands F(result, name, parameters...) for each function, with the given names for NVML's types.
 */
#define NVML_FUNCTIONS(F, status, handle, handle_ptr, pci_ptr, state_ptr, type_ptr, field_ptr)     \
    F(status, nvmlInit_v2, void)                                                                   \
    F(status, nvmlShutdown, void)                                                                  \
    F(const char *, nvmlErrorString, status)                                                       \
    F(status, nvmlDeviceGetCount_v2, unsigned *)                                                   \
    F(status, nvmlDeviceGetHandleByIndex_v2, unsigned, handle_ptr)                                 \
    F(status, nvmlDeviceGetName, handle, char *, unsigned)                                         \
    F(status, nvmlDeviceGetPciInfo_v3, handle, pci_ptr)                                            \
    F(status, nvmlDeviceGetFieldValues, handle, int, field_ptr)                                    \
    F(status, nvmlDeviceGetNvLinkState, handle, unsigned, state_ptr)                               \
    F(status, nvmlDeviceGetNvLinkRemotePciInfo_v2, handle, unsigned, pci_ptr)                      \
    F(status, nvmlDeviceGetNvLinkRemoteDeviceType, handle, unsigned, type_ptr)

#endif
