/* SPDX-License-Identifier: Apache-2.0
 * The tables of types.h as data. */
#include "base/base.h"

#define INTEGER(NAME, name, bits) [HK_##NAME] = {#name, 0},
#define FLOAT(NAME, name, bits, mantissa) [HK_##NAME] = {#name, mantissa},
static const struct {
    const char *name;
    uint8_t mantissa;
} types[] = {HKI_TYPES(INTEGER, FLOAT)};
_Static_assert(HKI_COUNT(types) == HK_DTYPES, "every hk_dtype has a row");

HK_API size_t hk_dtype_size(hk_dtype t) { return hki_dtype_size(t); }
HK_API const char *hk_dtype_name(hk_dtype t)
{
    return (unsigned)t < HK_DTYPES ? types[t].name : "?";
}
unsigned hki_dtype_mantissa(hk_dtype t) { return types[t].mantissa; }

#define ROW(name, OPERATOR, SCALING) {#name, HKI_##OPERATOR, HKI_SCALE_##SCALING},
const hki_redop_row hki_redops[] = {HKI_REDUCTIONS(ROW)};
_Static_assert(HKI_COUNT(hki_redops) == HK_REDOPS, "every HK_REDOP has a row");

unsigned hki_redop_number(hk_redop op)
{
    const uintptr_t first = (uintptr_t)HK_REDOP(0), at = (uintptr_t)op;
    return at >= first && at - first < HK_REDOPS ? (unsigned)(at - first) : HK_REDOPS;
}

HK_API const char *hk_redop_name(hk_redop op)
{
    const unsigned number = hki_redop_number(op);
    return number < HK_REDOPS ? hki_redops[number].name : "custom";
}
