/* SPDX-License-Identifier: Apache-2.0 */
#include "os/library.h"

#include "os/env.h"

#include <dlfcn.h>
#include <stdio.h>

static void *find_symbol(void *handle, const char *symbol)
{
    char name[128];
    const size_t length = strcspn(symbol, "@");
    snprintf(name, sizeof name, "%.*s", (int)length, symbol);
#ifdef __GLIBC__
    if (symbol[length]) return dlvsym(handle, name, symbol + length + 1);
#endif
    return dlsym(handle, name);
}

/* Sets all functions, and returns the first required one that is missing. */
static const char *find_functions(void *handle, const hki_function *functions, size_t n)
{
    const char *missing = NULL;
    for (const hki_function *f = functions; f < functions + n; f++) {
        void *found = find_symbol(handle, f->name);
        memcpy(f->at, &found, sizeof found);
        if (!found && !f->optional && !missing) missing = f->name;
    }
    return missing;
}

const char *hki_library_load(const char *name, const hki_function *functions, size_t n)
{
    void *handle = dlopen(name, RTLD_NOW | RTLD_LOCAL);
    return handle ? find_functions(handle, functions, n) : name;
}

const char *hki_library_attach(const char *name, const hki_function *functions, size_t n)
{
    void *handle = dlopen(name, RTLD_LAZY | RTLD_NOLOAD | RTLD_NODELETE);
    return handle ? find_functions(handle, functions, n) : functions->name;
}

bool hki_library(const char *variable, const char *const *names, const hki_function *functions,
                 size_t n)
{
    const char *wanted = hki_env_path(variable);
    if (hki_is_off(hki_env(variable))) return false;
    if (wanted) return !hki_library_load(wanted, functions, n);
    for (; *names; names++) {
        const char *missing = hki_library_load(*names, functions, n);
        if (missing != *names) return !missing;
    }
    return false;
}

bool hki_library_functions(void *handle, const hki_function *functions, size_t n)
{
    return !find_functions(handle, functions, n);
}
