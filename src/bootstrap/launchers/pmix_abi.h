/* SPDX-License-Identifier: Apache-2.0
 * The part of libpmix.so.2's ABI that hocket uses. tests/clusters/pmix_abi.c checks it. */
#ifndef HKI_PMIX_ABI_H
#define HKI_PMIX_ABI_H

#include "base/base.h"

enum {
    HKI_PMIX_SUCCESS = 0,
    HKI_PMIX_OPERATION_SUCCEEDED = -157, /* without a callback */
    HKI_PMIX_ERR_TIMEOUT = -24,
    HKI_PMIX_ERR_TYPE_MISMATCH = -18,
    HKI_PMIX_MODEL_DECLARED = -147, /* an event, which MPI_Init causes */
    HKI_PMIX_BOOL = 1,
    HKI_PMIX_STRING = 3,
    HKI_PMIX_SCOPE = 32,
    HKI_PMIX_REMOTE = 2,
    HKI_PMIX_GLOBAL = 3,
};
#define HKI_PMIX_COLLECT_DATA "pmix.collect"
#define HKI_PMIX_DATA_SCOPE "pmix.scope"
#define HKI_PMIX_EVENT_HDLR_FIRST "pmix.evfirst"
#define HKI_PMIX_IMMEDIATE "pmix.immediate"

typedef struct hki_pmix_proc {
    char nspace[256];
    uint32_t rank;
} hki_pmix_proc;

typedef struct hki_pmix_value {
    uint16_t type;
    union {
        bool flag;
        uint8_t scope;
        char *string;
        void *largest[3];
    } data;
} hki_pmix_value;

typedef struct hki_pmix_info {
    char key[512];
    uint32_t flags;
    hki_pmix_value value;
} hki_pmix_info;

/* X(result, name after "PMIx_", parameters), for the given names of the three types. */
// NOLINTBEGIN(bugprone-macro-parentheses)
#define HKI_PMIX_FUNCTIONS(X, proc, value, info)                                                   \
    X(int, Init, (proc *, info *, size_t))                                                         \
    X(int, Finalize, (const info *, size_t))                                                       \
    X(int, Put, (uint8_t, const char *, value *))                                                  \
    X(int, Commit, (void))                                                                         \
    X(int, Fence_nb, (const proc *, size_t, const info *, size_t, void (*)(int, void *), void *))  \
    X(int, Get_nb,                                                                                 \
      (const proc *, const char *, const info *, size_t, void (*)(int, value *, void *), void *))  \
    X(int, Register_event_handler,                                                                 \
      (int *, size_t, info *, size_t,                                                              \
       void (*)(size_t, int, const proc *, info *, size_t, info *, size_t,                         \
                void (*)(int, info *, size_t, void (*)(int, void *), void *, void *), void *),     \
       void (*)(int, size_t, void *), void *))                                                     \
    X(const char *, Error_string, (int))
// NOLINTEND(bugprone-macro-parentheses)

#endif
