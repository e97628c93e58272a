/* SPDX-License-Identifier: Apache-2.0
 * The parts of XLA's foreign function interface that the handler uses, so that it builds without
 * jaxlib. tests/jax/test_modules.py compares them with jaxlib's header. */
#ifndef HOCKET_XLA_ABI_H
#define HOCKET_XLA_ABI_H

#include <stddef.h>
#include <stdint.h>

enum { XLA_MAJOR = 0, XLA_MINOR = 3, XLA_METADATA = 1, XLA_UNKNOWN_ERROR = 2 };

/* XLA's name and number of a type, hocket's type, and the scalars in an element. */
#define XLA_TYPES(X)                                                                               \
    X(PRED, 1, HK_U8, 1)                                                                           \
    X(S8, 2, HK_I8, 1)                                                                             \
    X(S16, 3, HK_I16, 1)                                                                           \
    X(S32, 4, HK_I32, 1)                                                                           \
    X(S64, 5, HK_I64, 1)                                                                           \
    X(U8, 6, HK_U8, 1)                                                                             \
    X(U16, 7, HK_U16, 1)                                                                           \
    X(U32, 8, HK_U32, 1)                                                                           \
    X(U64, 9, HK_U64, 1)                                                                           \
    X(F16, 10, HK_F16, 1)                                                                          \
    X(F32, 11, HK_F32, 1)                                                                          \
    X(F64, 12, HK_F64, 1)                                                                          \
    X(C64, 15, HK_F32, 2)                                                                          \
    X(BF16, 16, HK_BF16, 1)                                                                        \
    X(C128, 18, HK_F64, 2)

typedef struct xla_header {
    size_t size;
    struct xla_extension *extension;
} xla_header;

typedef struct xla_version {
    xla_header header;
    int major, minor;
} xla_version;

typedef struct xla_metadata {
    size_t size;
    xla_version version;
    uint32_t traits;
} xla_metadata;

typedef struct xla_extension {
    size_t size;
    int type;
    struct xla_extension *next;
    xla_metadata *metadata; /* if the type is XLA_METADATA */
} xla_extension;

typedef struct xla_buffer {
    xla_header header;
    int type;
    void *data;
    int64_t rank, *dims;
} xla_buffer;

typedef struct xla_buffers {
    xla_header header;
    int64_t count;
    int *kinds;
    xla_buffer **at;
} xla_buffers;

typedef struct xla_array {
    int type;
    size_t count;
    const int32_t *data;
} xla_array;

typedef struct xla_attributes {
    xla_header header;
    int64_t count;
    void *kinds, *names;
    xla_array **at; /* sorted by name */
} xla_attributes;

typedef struct xla_error_args {
    xla_header header;
    const char *message;
    int code;
} xla_error_args;

typedef struct xla_ordinal_args {
    xla_header header;
    void *context;
    int32_t ordinal;
} xla_ordinal_args;

typedef struct xla_run_id_args {
    xla_header header;
    void *context;
    int64_t id;
} xla_run_id_args;

/* These return an error object, or NULL. */
typedef struct xla_api {
    xla_header header;
    xla_version version;
    void *internal;
    void *(*create_error)(xla_error_args *);
    void *unused[15];
    void *(*run_id)(xla_run_id_args *);
    void *(*device_ordinal)(xla_ordinal_args *);
} xla_api;

typedef struct xla_frame {
    xla_header header;
    const xla_api *api;
    void *context;
    int stage;
    xla_buffers operands, results;
    xla_attributes attributes;
} xla_frame;

#endif
