/* SPDX-License-Identifier: Apache-2.0 */
#include "secure/library.h"

#include "os/env.h"

#include <dlfcn.h>

bool hki_library(const char *variable, const char *const *names, const hki_function *functions,
                 size_t n)
{
    const char *wanted = hki_env_path(variable);
    if (hki_is_off(hki_env(variable))) return false;
    void *handle = wanted ? dlopen(wanted, RTLD_NOW | RTLD_LOCAL) : NULL;
    for (; !wanted && !handle && *names; names++)
        handle = dlopen(*names, RTLD_NOW | RTLD_LOCAL);
    if (!handle) return false;
    for (size_t i = 0; i < n; i++) {
        void *found = dlsym(handle, functions[i].name);
        memcpy(functions[i].at, &found, sizeof found);
        if (!found && !functions[i].optional) return false;
    }
    return true;
}
