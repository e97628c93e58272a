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

bool hki_library(const char *variable, const char *const *names, const hki_function *functions,
                 size_t n)
{
    const char *wanted = hki_env_path(variable);
    if (hki_is_off(hki_env(variable))) return false;
    void *handle = wanted ? dlopen(wanted, RTLD_NOW | RTLD_LOCAL) : NULL;
    for (; !wanted && !handle && *names; names++)
        handle = dlopen(*names, RTLD_NOW | RTLD_LOCAL);
    return handle && hki_library_functions(handle, functions, n);
}

bool hki_library_functions(void *handle, const hki_function *functions, size_t n)
{
    for (size_t i = 0; i < n; i++) {
        void *found = find_symbol(handle, functions[i].name);
        memcpy(functions[i].at, &found, sizeof found);
        if (!found && !functions[i].optional) return false;
    }
    return true;
}
