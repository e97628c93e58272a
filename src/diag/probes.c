/* SPDX-License-Identifier: Apache-2.0
 * Emits NVTX ranges and fires USDT probes. Users' scripts depend on the probes' names and on the
 * order of their arguments. bpftrace reads at most six arguments on x86-64. */
#include "diag/probes.h"

#include "plan/call.h"

#include <pthread.h>
#include <stdio.h>

/* Tracers look for semaphores in the section .probes. The kernel increments one in the first
 * writable mapping of its file page, and lld lets the RELRO segment share a file page with the
 * data that follows. So the semaphore starts a page. */
#ifdef __aarch64__
#define LARGEST_PAGE 65536
#else
#define LARGEST_PAGE 4096
#endif
#if HOCKET_USDT
__attribute__((section(".probes"), aligned(LARGEST_PAGE)))
#endif
hki_probe_consumers hki_probes_attached;

/* ---- USDT */

#if HOCKET_USDT
#define _SDT_HAS_SEMAPHORES 1
#define SDT_USE_VARIADIC
#define STAP_SDT_ARG_CONSTRAINT r /* perf drops arguments that are constants or indexed */
#define hocket_operation_begin_semaphore hki_probes_attached
#define hocket_operation_end_semaphore hki_probes_attached
#define hocket_span_begin_semaphore hki_probes_attached
#define hocket_span_end_semaphore hki_probes_attached
#include <sys/sdt.h>
#define USDT(name, ...) STAP_PROBEV(hocket, name, __VA_ARGS__)

/* perf turns a probe's address into a file offset as if it were in the segment of .stapsdt.base.
 * With lld, that holds only if this section is executable, which sdt.h's own definition is not. */
__asm__(".ifndef _.stapsdt.base\n"
        ".pushsection .stapsdt.base, \"axG\", \"progbits\", .stapsdt.base, comdat\n"
        ".weak _.stapsdt.base\n"
        ".hidden _.stapsdt.base\n"
        "_.stapsdt.base: .space 1\n"
        ".popsection\n"
        ".endif");

/* Reads a string before a probe does: BPF programs cannot take a page fault. */
static const char *paged_in(const char *text)
{
    for (const volatile char *c = text; *c; c++) {
    }
    return text;
}
#else
#define USDT(name, ...) ((void)0)
#endif

/* ---- NVTX */

#if HOCKET_NVTX
#include <nvtx3/nvToolsExt.h>

static nvtxDomainHandle_t domain; /* NULL: no tool; constant after hki_probes_init */
static nvtxStringHandle_t op_names[HKI_OPS];
static _Thread_local unsigned span_depth;

static void nvtx_init(void)
{
    domain = nvtxDomainCreateA("hocket");
    if (!domain) return;
    for (unsigned op = 0; op < HKI_OPS; op++)
        op_names[op] = nvtxDomainRegisterStringA(domain, hki_op_name((hki_op)op));
    __atomic_store_n(&hki_probes_attached.nvtx, 1, __ATOMIC_RELAXED);
}

static nvtxEventAttributes_t nvtx_text(const char *text)
{
    return (nvtxEventAttributes_t){.version = NVTX_VERSION,
                                   .size = NVTX_EVENT_ATTRIB_STRUCT_SIZE,
                                   .messageType = NVTX_MESSAGE_TYPE_ASCII,
                                   .message.ascii = text};
}

/* Returns the tool's id plus 1, as that id may be 0; or 0 without a tool. */
static uint64_t nvtx_start(const hki_probe_operation *o)
{
    if (!domain) return 0;
    const nvtxEventAttributes_t range = {.version = NVTX_VERSION,
                                         .size = NVTX_EVENT_ATTRIB_STRUCT_SIZE,
                                         .messageType = NVTX_MESSAGE_TYPE_REGISTERED,
                                         .message.registered = op_names[o->op],
                                         .payloadType = NVTX_PAYLOAD_TYPE_UNSIGNED_INT64,
                                         .payload.ullValue = o->bytes};
    return nvtxDomainRangeStartEx(domain, &range) + 1;
}

static void nvtx_end(const hki_probe_operation *o, uint64_t range, hk_status status)
{
    if (!domain) return;
    if (status) {
        char text[96];
        snprintf(text, sizeof text, "%s failed: %s", hki_op_name((hki_op)o->op),
                 hk_status_name(status));
        const nvtxEventAttributes_t mark = nvtx_text(text);
        nvtxDomainMarkEx(domain, &mark);
    }
    nvtxDomainRangeEnd(domain, range - 1);
}

static void nvtx_push(const char *name)
{
    if (!domain) return;
    const nvtxEventAttributes_t range = nvtx_text(name);
    span_depth++;
    nvtxDomainRangePushEx(domain, &range);
}

static void nvtx_pop(void)
{
    if (!span_depth) return;
    span_depth--;
    nvtxDomainRangePop(domain);
}
#else
static void nvtx_init(void) {}
static uint64_t nvtx_start(const hki_probe_operation *o) { return 0; }
static void nvtx_end(const hki_probe_operation *o, uint64_t range, hk_status status) {}
static void nvtx_push(const char *name) {}
static void nvtx_pop(void) {}
#endif

/* ---- Both */

void hki_probes_init(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, nvtx_init);
}

uint64_t hki_probe_begin(const hki_probe_operation *o)
{
    const uint64_t range = nvtx_start(o);
    USDT(operation_begin, o->comm, o->rank, paged_in(hki_op_name((hki_op)o->op)), o->seq, o->bytes,
         o->peer);
    return range ? range : 1;
}

void hki_probe_end(const hki_probe_operation *o, uint64_t range, hk_status status)
{
    USDT(operation_end, o->comm, o->rank, paged_in(hki_op_name((hki_op)o->op)), o->seq, o->bytes,
         (int32_t)status);
    nvtx_end(o, range, status);
}

void hki_probe_span_begin(uint64_t comm, uint32_t rank, const char *name)
{
    nvtx_push(name);
    USDT(span_begin, comm, rank, paged_in(name));
}

void hki_probe_span_end(uint64_t comm, uint32_t rank)
{
    USDT(span_end, comm, rank);
    nvtx_pop();
}
