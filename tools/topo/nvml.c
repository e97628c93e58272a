/* SPDX-License-Identifier: Apache-2.0
 * Adds what only NVML knows to a capture. NVML is loaded at run time. The results are <info>
 * elements of the machine, which hwloc and older releases ignore:
 *
 *   NVMLDevice   INDEX ADDRESS MODEL
 *   NVLink       ADDRESS PEER           one per active link; PEER is an address, "switch" or "cpu"
 *   NVMLError    TEXT */
#include "devices.h"
#include "nvml_abi.h"

#include "os/library.h"

#include <stdarg.h>
#include <stdlib.h>
#include <string.h>

typedef struct nvml_device *nvml_handle;

#define FUNCTIONS(F)                                                                               \
    NVML_FUNCTIONS(F, unsigned, nvml_handle, nvml_handle *, nvml_pci_info *, unsigned *,           \
                   unsigned *, nvml_field *)
#define DECLARE(result, name, ...) static result (*name)(__VA_ARGS__);
FUNCTIONS(DECLARE)

__attribute__((format(printf, 3, 4))) static void write_info(capture_element *out, const char *name,
                                                             const char *format, ...)
{
    char value[TEXT];
    va_list args;
    va_start(args, format);
    vsnprintf(value, sizeof value, format, args);
    va_end(args);
    capture_add_info(out, name, value);
}

/* Records a failure of `function` on the GPU `index`, or on none if that is negative. */
static bool failed(capture_element *out, int index, const char *function, unsigned status)
{
    if (status == NVML_OK) return false;
    if (index < 0)
        write_info(out, "NVMLError", "%s: %s", function, nvmlErrorString(status));
    else
        write_info(out, "NVMLError", "GPU%d: %s: %s", index, function, nvmlErrorString(status));
    return true;
}

#define FAILS(out, index, function, ...) failed(out, index, #function, function(__VA_ARGS__))

static bool load(capture_element *out)
{
    static const char library[] = "libnvidia-ml.so.1";
    /* Older drivers lack these two. */
#define ROW(result, name, ...)                                                                     \
    {&(name), #name, strstr(#name, "RemoteDeviceType") || strstr(#name, "FieldValues")},
    const hki_function functions[] = {FUNCTIONS(ROW)};
    const char *missing = hki_library_load(library, functions, HKI_COUNT(functions));
    if (missing && missing != library)
        write_info(out, "NVMLError", "the driver is too old: it lacks %s", missing);
    return !missing;
}

static const char *address_of(const nvml_pci_info *pci, char text[TEXT])
{
    snprintf(text, TEXT, "%04x:%02x:%02x.0", pci->domain, pci->bus, pci->device);
    return text;
}

/* Returns the PEER of an active link, or NULL after recording an error. */
static const char *link_peer(capture_element *out, int index, nvml_handle gpu, unsigned link,
                             char text[TEXT])
{
    unsigned type = NVML_PEER_UNKNOWN;
    nvml_pci_info pci = {0};
    if (nvmlDeviceGetNvLinkRemoteDeviceType &&
        nvmlDeviceGetNvLinkRemoteDeviceType(gpu, link, &type) != NVML_OK)
        type = NVML_PEER_UNKNOWN;
    if (type == NVML_PEER_SWITCH) return "switch";
    if (type == NVML_PEER_CPU) return "cpu";
    if (FAILS(out, index, nvmlDeviceGetNvLinkRemotePciInfo_v2, gpu, link, &pci)) return NULL;
    address_of(&pci, text);
    if (type == NVML_PEER_GPU) return text;
    /* In a virtual machine, a switch that only the host sees has an address of all ones. */
    return pci.domain == UINT32_MAX || pci_is_nvswitch(text) ? "switch" : text;
}

/* From Hopper on, a field has the state. It also shows links that sleep to save power. */
static unsigned read_link_state(nvml_handle gpu, unsigned link, unsigned *state)
{
    nvml_field field = {.id = NVML_FIELD_LINK_STATE, .scope = link};
    if (!nvmlDeviceGetFieldValues || nvmlDeviceGetFieldValues(gpu, 1, &field) != NVML_OK ||
        field.status != NVML_OK)
        return nvmlDeviceGetNvLinkState(gpu, link, state);
    *state = field.value == NVML_LINK_ASLEEP ? NVML_LINK_ACTIVE : field.value;
    return NVML_OK;
}

static void write_gpu(capture_element *out, int index)
{
    char address[TEXT], text[TEXT], model[NVML_NAME_BYTES] = "";
    nvml_handle gpu = NULL;
    nvml_pci_info pci = {0};
    if (FAILS(out, index, nvmlDeviceGetHandleByIndex_v2, (unsigned)index, &gpu)) return;
    if (FAILS(out, index, nvmlDeviceGetPciInfo_v3, gpu, &pci)) return;
    if (FAILS(out, index, nvmlDeviceGetName, gpu, model, sizeof model)) *model = 0;
    write_info(out, "NVMLDevice", "%d %s %s", index, address_of(&pci, address), model);
    for (unsigned link = 0; link < NVML_LINKS; link++) {
        unsigned state = 0;
        const unsigned status = read_link_state(gpu, link, &state);
        if (status == NVML_NOT_SUPPORTED || status == NVML_INVALID_ARGUMENT) continue; /* no link */
        if (failed(out, index, "nvmlDeviceGetNvLinkState", status)) return;
        if (state != NVML_LINK_ACTIVE) continue;
        const char *peer = link_peer(out, index, gpu, link, text);
        if (peer) write_info(out, "NVLink", "%s %s", address, peer);
    }
}

void nvml_annotate(capture_element *machine)
{
    unsigned count = 0;
    if (!load(machine) || failed(machine, -1, "nvmlInit_v2", nvmlInit_v2())) return;
    if (!FAILS(machine, -1, nvmlDeviceGetCount_v2, &count))
        for (unsigned index = 0; index < count; index++)
            write_gpu(machine, (int)index);
    nvmlShutdown();
}
