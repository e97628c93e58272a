/* SPDX-License-Identifier: Apache-2.0
 *
 * An NVTX tool, which NVTX loads from NVTX_INJECTION64_PATH as it does Nsight's. Each call appends
 * a line to the file NVTX_LOG.PID, with tabs between: event, thread, domain, range id, payload,
 * message. */
#define NVTX_NO_IMPL
#include <nvtx3/nvToolsExt.h>

#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int log_fd = -1;

static void record(const char *event, nvtxDomainHandle_t domain, uint64_t id,
                   const nvtxEventAttributes_t *attributes)
{
    const char *message = "";
    uint64_t payload = 0;
    if (attributes) {
        if (attributes->version != NVTX_VERSION || attributes->size != sizeof *attributes) abort();
        if (attributes->messageType == NVTX_MESSAGE_TYPE_ASCII) message = attributes->message.ascii;
        if (attributes->messageType == NVTX_MESSAGE_TYPE_REGISTERED)
            message = (const char *)attributes->message.registered;
        if (attributes->payloadType == NVTX_PAYLOAD_TYPE_UNSIGNED_INT64)
            payload = attributes->payload.ullValue;
    }
    dprintf(log_fd, "%s\t%ld\t%s\t%" PRIu64 "\t%" PRIu64 "\t%s\n", event, syscall(SYS_gettid),
            domain ? (const char *)domain : "default", id, payload, message);
}

/* The handle of a domain or a string points to a copy of its text. */
static nvtxDomainHandle_t create_domain(const char *name)
{
    nvtxDomainHandle_t domain = (nvtxDomainHandle_t)strdup(name);
    record("create", domain, 0, NULL);
    return domain;
}

static nvtxStringHandle_t register_string(nvtxDomainHandle_t domain, const char *text)
{
    return (nvtxStringHandle_t)strdup(text);
}

static nvtxRangeId_t start(nvtxDomainHandle_t domain, const nvtxEventAttributes_t *attributes)
{
    static uint64_t next; /* NVTX does not rule out the id 0 */
    const uint64_t id = __atomic_fetch_add(&next, 1, __ATOMIC_RELAXED);
    record("begin", domain, id, attributes);
    return id;
}

static void end(nvtxDomainHandle_t domain, nvtxRangeId_t id) { record("end", domain, id, NULL); }

static void mark(nvtxDomainHandle_t domain, const nvtxEventAttributes_t *attributes)
{
    record("mark", domain, 0, attributes);
}

static int push(nvtxDomainHandle_t domain, const nvtxEventAttributes_t *attributes)
{
    record("push", domain, 0, attributes);
    return 0;
}

static int pop(nvtxDomainHandle_t domain)
{
    record("pop", domain, 0, NULL);
    return 0;
}

__attribute__((visibility("default"))) int InitializeInjectionNvtx2(NvtxGetExportTableFunc_t get);

/* Each library with a copy of NVTX calls this once. Returns 0 on failure. */
int InitializeInjectionNvtx2(NvtxGetExportTableFunc_t get)
{
    const char *prefix = getenv("NVTX_LOG");
    const NvtxExportTableCallbacks *callbacks = get(NVTX_ETID_CALLBACKS);
    NvtxFunctionTable table;
    unsigned size;
    if (!prefix || !callbacks->GetModuleFunctionTable(NVTX_CB_MODULE_CORE2, &table, &size) ||
        size <= NVTX_CBID_CORE2_DomainCreateA)
        return 0;
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s.%d", prefix, (int)getpid());
    log_fd = open(path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    if (log_fd < 0) return 0;
    *table[NVTX_CBID_CORE2_DomainCreateA] = (NvtxFunctionPointer)create_domain;
    *table[NVTX_CBID_CORE2_DomainRegisterStringA] = (NvtxFunctionPointer)register_string;
    *table[NVTX_CBID_CORE2_DomainRangeStartEx] = (NvtxFunctionPointer)start;
    *table[NVTX_CBID_CORE2_DomainRangeEnd] = (NvtxFunctionPointer)end;
    *table[NVTX_CBID_CORE2_DomainMarkEx] = (NvtxFunctionPointer)mark;
    *table[NVTX_CBID_CORE2_DomainRangePushEx] = (NvtxFunctionPointer)push;
    *table[NVTX_CBID_CORE2_DomainRangePop] = (NvtxFunctionPointer)pop;
    return 1;
}
