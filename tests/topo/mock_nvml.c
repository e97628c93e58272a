/* SPDX-License-Identifier: Apache-2.0
 * A libnvidia-ml.so.1 without a GPU, compiled against NVIDIA's nvml.h. Its error codes are those
 * that the header documents. Compiling it also checks the declarations in nvml_abi.h.
 *
 * MOCK_NVML_GPUS  "BUS=PEER,PEER BUS= ...": the GPUs, with a PEER for each link. BUS is
 * hexadecimal. PEER is a BUS, "off", "cpu", "switch" (on bus f0), or "hidden" (a switch that a
 *                 virtual machine does not see). "asleep" is a link to a switch that only the
 *                 field of its state shows, and "unknown" one without peer information.
 * MOCK_NVML_FAIL  A function that fails; only on GPU 1 if it concerns a GPU.
 *
 * With OLD_DRIVER defined it lacks nvmlDeviceGetNvLinkRemoteDeviceType and ...GetFieldValues. */
#include "topo/nvml_abi.h"

#include <nvml.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define SAME(ours, theirs) _Static_assert((long)(ours) == (long)(theirs), #ours " != " #theirs)
#define SAME_FIELD(ours, theirs)                                                                   \
    SAME(offsetof(nvml_pci_info, ours), offsetof(nvmlPciInfo_t, theirs));                          \
    SAME(sizeof((nvml_pci_info){0}.ours), sizeof((nvmlPciInfo_t){0}.theirs))
#define SAME_FUNCTION(result, name, ...)                                                           \
    _Static_assert(__builtin_types_compatible_p(__typeof__(name), result(__VA_ARGS__)), #name);

SAME(NVML_OK, NVML_SUCCESS);
SAME(NVML_INVALID_ARGUMENT, NVML_ERROR_INVALID_ARGUMENT);
SAME(NVML_NOT_SUPPORTED, NVML_ERROR_NOT_SUPPORTED);
SAME(NVML_LINK_ACTIVE, NVML_FEATURE_ENABLED);
SAME(NVML_PEER_GPU, NVML_NVLINK_DEVICE_TYPE_GPU);
SAME(NVML_PEER_CPU, NVML_NVLINK_DEVICE_TYPE_IBMNPU);
SAME(NVML_PEER_SWITCH, NVML_NVLINK_DEVICE_TYPE_SWITCH);
SAME(NVML_PEER_UNKNOWN, NVML_NVLINK_DEVICE_TYPE_UNKNOWN);
SAME(NVML_LINKS, NVML_NVLINK_MAX_LINKS);
SAME(NVML_NAME_BYTES, NVML_DEVICE_NAME_V2_BUFFER_SIZE);
SAME(sizeof(unsigned), sizeof(nvmlReturn_t));
SAME(sizeof(unsigned), sizeof(nvmlEnableState_t));
SAME(sizeof(unsigned), sizeof(nvmlIntNvLinkDeviceType_t));
SAME(sizeof(void *), sizeof(nvmlDevice_t));
SAME(sizeof(nvml_pci_info), sizeof(nvmlPciInfo_t));
SAME_FIELD(domain, domain);
SAME_FIELD(bus, bus);
SAME_FIELD(device, device);
SAME(NVML_FIELD_LINK_STATE, NVML_FI_DEV_NVLINK_GET_STATE);
SAME(NVML_LINK_ACTIVE, NVML_NVLINK_STATE_ACTIVE);
SAME(NVML_LINK_ASLEEP, NVML_NVLINK_STATE_SLEEP);
SAME(sizeof(nvml_field), sizeof(nvmlFieldValue_t));
SAME(offsetof(nvml_field, scope), offsetof(nvmlFieldValue_t, scopeId));
SAME(offsetof(nvml_field, status), offsetof(nvmlFieldValue_t, nvmlReturn));
SAME(offsetof(nvml_field, value), offsetof(nvmlFieldValue_t, value));
NVML_FUNCTIONS(SAME_FUNCTION, nvmlReturn_t, nvmlDevice_t, nvmlDevice_t *, nvmlPciInfo_t *,
               nvmlEnableState_t *, nvmlIntNvLinkDeviceType_t *, nvmlFieldValue_t *)

enum { MAX_GPUS = 16, SWITCH_BUS = 0xf0 };

static struct nvmlDevice_st {
    const char *bus, *peers[NVML_NVLINK_MAX_LINKS];
    unsigned links;
} gpus[MAX_GPUS];
static unsigned gpu_count;
static char *description; /* NULL unless initialized */

static bool must_fail(const char *function)
{
    const char *name = getenv("MOCK_NVML_FAIL");
    return name && !strcmp(name, function);
}

__attribute__((destructor)) static void check_shutdown(void)
{
    if (description) abort();
}

nvmlReturn_t nvmlInit_v2(void)
{
    const char *given = getenv("MOCK_NVML_GPUS");
    if (must_fail(__func__)) return NVML_ERROR_DRIVER_NOT_LOADED;
    char *rest = description = strdup(given ? given : "");
    for (gpu_count = 0; rest && *rest && gpu_count < MAX_GPUS; gpu_count++) {
        nvmlDevice_t gpu = &gpus[gpu_count];
        char *peers = strsep(&rest, " ");
        gpu->bus = strsep(&peers, "=");
        for (gpu->links = 0; peers && *peers && gpu->links < NVML_NVLINK_MAX_LINKS; gpu->links++)
            gpu->peers[gpu->links] = strsep(&peers, ",");
    }
    return NVML_SUCCESS;
}

nvmlReturn_t nvmlShutdown(void)
{
    if (!description) return NVML_ERROR_UNINITIALIZED;
    free(description);
    description = NULL;
    return NVML_SUCCESS;
}

const char *nvmlErrorString(nvmlReturn_t result)
{
    static char text[32];
    snprintf(text, sizeof text, "mock error %d", result);
    return text;
}

nvmlReturn_t nvmlDeviceGetCount_v2(unsigned *deviceCount)
{
    if (!description) return NVML_ERROR_UNINITIALIZED;
    if (must_fail(__func__)) return NVML_ERROR_UNKNOWN;
    *deviceCount = gpu_count;
    return NVML_SUCCESS;
}

static nvmlReturn_t check_gpu(const char *function, nvmlDevice_t gpu)
{
    if (!description) return NVML_ERROR_UNINITIALIZED;
    if (gpu < gpus || gpu >= gpus + gpu_count) return NVML_ERROR_INVALID_ARGUMENT;
    return gpu == &gpus[1] && must_fail(function) ? NVML_ERROR_UNKNOWN : NVML_SUCCESS;
}

static nvmlReturn_t check_link(const char *function, nvmlDevice_t gpu, unsigned link)
{
    const nvmlReturn_t status = check_gpu(function, gpu);
    if (status != NVML_SUCCESS) return status;
    if (!gpu->links) return NVML_ERROR_NOT_SUPPORTED;
    return link < gpu->links ? NVML_SUCCESS : NVML_ERROR_INVALID_ARGUMENT;
}

nvmlReturn_t nvmlDeviceGetHandleByIndex_v2(unsigned index, nvmlDevice_t *device)
{
    const nvmlReturn_t status = check_gpu(__func__, index < MAX_GPUS ? &gpus[index] : NULL);
    if (status == NVML_SUCCESS) *device = &gpus[index];
    return status;
}

nvmlReturn_t nvmlDeviceGetName(nvmlDevice_t device, char *name, unsigned length)
{
    static const char model[] = "Mock <GPU>"; /* needs escaping in XML */
    const nvmlReturn_t status = check_gpu(__func__, device);
    if (status != NVML_SUCCESS) return status;
    if (length < sizeof model) return NVML_ERROR_INSUFFICIENT_SIZE;
    memcpy(name, model, sizeof model);
    return NVML_SUCCESS;
}

static nvmlReturn_t describe(const char *bus, nvmlPciInfo_t *pci)
{
    if (!strcmp(bus, "unknown")) return NVML_ERROR_NOT_SUPPORTED;
    *pci = (nvmlPciInfo_t){.bus = strcmp(bus, "switch") ? strtoul(bus, NULL, 16) : SWITCH_BUS};
    if (!strcmp(bus, "hidden")) *pci = (nvmlPciInfo_t){.domain = ~0U, .bus = 0xff, .device = 0xff};
    snprintf(pci->busId, sizeof pci->busId, NVML_DEVICE_PCI_BUS_ID_FMT,
             NVML_DEVICE_PCI_BUS_ID_FMT_ARGS(pci));
    return NVML_SUCCESS;
}

nvmlReturn_t nvmlDeviceGetPciInfo_v3(nvmlDevice_t device, nvmlPciInfo_t *pci)
{
    const nvmlReturn_t status = check_gpu(__func__, device);
    return status == NVML_SUCCESS ? describe(device->bus, pci) : status;
}

nvmlReturn_t nvmlDeviceGetNvLinkState(nvmlDevice_t device, unsigned link,
                                      nvmlEnableState_t *isActive)
{
    const nvmlReturn_t status = check_link(__func__, device, link);
    if (status != NVML_SUCCESS) return status;
    const bool off = !strcmp(device->peers[link], "off") || !strcmp(device->peers[link], "asleep");
    *isActive = off ? NVML_FEATURE_DISABLED : NVML_FEATURE_ENABLED;
    return NVML_SUCCESS;
}

nvmlReturn_t nvmlDeviceGetNvLinkRemotePciInfo_v2(nvmlDevice_t device, unsigned link,
                                                 nvmlPciInfo_t *pci)
{
    const nvmlReturn_t status = check_link(__func__, device, link);
    return status == NVML_SUCCESS ? describe(device->peers[link], pci) : status;
}

#ifndef OLD_DRIVER
/* Links to other peers than a switch stand for older GPUs, which lack the field. */
nvmlReturn_t nvmlDeviceGetFieldValues(nvmlDevice_t device, int valuesCount,
                                      nvmlFieldValue_t *values)
{
    for (nvmlFieldValue_t *field = values; field < values + valuesCount; field++) {
        field->nvmlReturn = check_link(__func__, device, field->scopeId);
        if (field->nvmlReturn != NVML_SUCCESS) continue;
        const char *peer = device->peers[field->scopeId];
        const bool asleep = !strcmp(peer, "asleep");
        field->valueType = NVML_VALUE_TYPE_UNSIGNED_INT;
        field->value.uiVal = asleep ? NVML_NVLINK_STATE_SLEEP : NVML_NVLINK_STATE_ACTIVE;
        if (field->fieldId != NVML_FI_DEV_NVLINK_GET_STATE ||
            (!asleep && strcmp(peer, "switch") != 0))
            field->nvmlReturn = NVML_ERROR_NOT_SUPPORTED;
    }
    return check_gpu(__func__, device);
}

nvmlReturn_t nvmlDeviceGetNvLinkRemoteDeviceType(nvmlDevice_t device, unsigned link,
                                                 nvmlIntNvLinkDeviceType_t *pNvLinkDeviceType)
{
    const nvmlReturn_t status = check_link(__func__, device, link);
    if (status != NVML_SUCCESS) return status;
    const char *peer = device->peers[link];
    *pNvLinkDeviceType = NVML_NVLINK_DEVICE_TYPE_GPU;
    if (!strcmp(peer, "cpu")) *pNvLinkDeviceType = NVML_NVLINK_DEVICE_TYPE_IBMNPU;
    if (!strcmp(peer, "switch") || !strcmp(peer, "hidden") || !strcmp(peer, "asleep"))
        *pNvLinkDeviceType = NVML_NVLINK_DEVICE_TYPE_SWITCH;
    return NVML_SUCCESS;
}
#endif
