/* SPDX-License-Identifier: Apache-2.0
 * Compiles and exits with 0 only if hocket's declarations of the PMIx ABI match pmix.h. */
#include "bootstrap/launchers/pmix_abi.h"

#if __has_include(<pmix.h>)
#include <pmix.h>

#define SAME_CONSTANT(name) _Static_assert(HKI_PMIX_##name == PMIX_##name, #name)
SAME_CONSTANT(SUCCESS);
SAME_CONSTANT(OPERATION_SUCCEEDED);
SAME_CONSTANT(ERR_TIMEOUT);
SAME_CONSTANT(ERR_TYPE_MISMATCH);
SAME_CONSTANT(MODEL_DECLARED);
SAME_CONSTANT(BOOL);
SAME_CONSTANT(STRING);
SAME_CONSTANT(SCOPE);
SAME_CONSTANT(REMOTE);
SAME_CONSTANT(GLOBAL);

#define SAME_MEMBER(type, member)                                                                  \
    _Static_assert(sizeof(hki_pmix_##type) == sizeof(pmix_##type##_t) &&                           \
                       offsetof(hki_pmix_##type, member) == offsetof(pmix_##type##_t, member) &&   \
                       sizeof(((hki_pmix_##type *)0)->member) ==                                   \
                           sizeof(((pmix_##type##_t *)0)->member),                                 \
                   #type "." #member)
SAME_MEMBER(proc, nspace);
SAME_MEMBER(proc, rank);
SAME_MEMBER(value, type);
SAME_MEMBER(value, data.flag);
SAME_MEMBER(value, data.scope);
SAME_MEMBER(value, data.string);
SAME_MEMBER(info, key);
SAME_MEMBER(info, flags);
SAME_MEMBER(info, value);

#define SAME_FUNCTION(result, name, parameters)                                                    \
    _Static_assert(__builtin_types_compatible_p(result parameters, __typeof__(PMIx_##name)), #name);
HKI_PMIX_FUNCTIONS(SAME_FUNCTION, pmix_proc_t, pmix_value_t, pmix_info_t)

int main(void)
{
    return strcmp(HKI_PMIX_COLLECT_DATA, PMIX_COLLECT_DATA) != 0 ||
           strcmp(HKI_PMIX_DATA_SCOPE, PMIX_DATA_SCOPE) != 0 ||
           strcmp(HKI_PMIX_EVENT_HDLR_FIRST, PMIX_EVENT_HDLR_FIRST) != 0 ||
           strcmp(HKI_PMIX_IMMEDIATE, PMIX_IMMEDIATE) != 0;
}
#else
int main(void) { return 1; } /* linters run without the header */
#endif
