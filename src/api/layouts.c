/* SPDX-License-Identifier: Apache-2.0
 * The functions of unstable/layouts.h. */
#include "base/strided.h"
#include "os/pool.h"

HK_API void hk_tool_pack(void *packed, const void *strided, const hk_tool_strides *strides)
{
    hki_strided_pack(packed, strided, strides);
}

HK_API void hk_tool_unpack(void *strided, const void *packed, const hk_tool_strides *strides)
{
    hki_strided_unpack(strided, packed, strides);
}

HK_API void *hk_tool_staging_alloc(size_t bytes) { return hki_pool_alloc(bytes); }

HK_API void hk_tool_staging_free(void *memory) { hki_pool_free(memory); }
