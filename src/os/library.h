/* SPDX-License-Identifier: Apache-2.0
 *
 * Libraries that are looked for at run time. */
#ifndef HKI_LIBRARY_H
#define HKI_LIBRARY_H

#include "base/base.h"

typedef struct hki_function {
    void *at; /* the pointer that is set */
    const char *name; /* of the symbol; "NAME@VERSION" asks for a version */
    bool optional;
} hki_function;

/* Loads a library, which stays loaded, and sets the functions. Returns NULL, or what is missing:
 * the first such function's name, or `name` itself, and then dlerror has the cause. */
const char *hki_library_load(const char *name, const hki_function *, size_t n);
/* The same for a library that the program has loaded. Without it, the first function is missing. */
const char *hki_library_attach(const char *name, const hki_function *, size_t n);
/* Loads the library that the variable names, or else the first available of the NULL-terminated
 * `names`. It stays loaded. Returns false if it is off or missing, or lacks a function. */
bool hki_library(const char *variable, const char *const *names, const hki_function *, size_t n);
/* Sets the functions from a handle of dlsym. Returns false if it lacks one. */
bool hki_library_functions(void *handle, const hki_function *, size_t n);

#endif
