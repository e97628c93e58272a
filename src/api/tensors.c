/* SPDX-License-Identifier: Apache-2.0
 * The rules of unstable/layouts.h that both PyTorch backends follow: which tensors share memory,
 * which are packed, and which lists are used in place. */
#include "base/strided.h"

#include <hocket/unstable/flags.h>

/* Copying smaller blocks costs less than a plan for their addresses. */
#define MIN_SCATTERED_BLOCK_BYTES ((size_t)4 << 10)
/* Above these, two copies of a tensor cost more than a collective of its own. They must not depend
 * on a measurement, because packing changes the order of summation. */
#define MAX_PACKED_LOCAL_BYTES ((size_t)16 << 10)
#define MAX_PACKED_REMOTE_BYTES ((size_t)4 << 20)

static void describe(hki_strided *s, uintptr_t begin, uintptr_t end, const hk_tool_axis *axes,
                     size_t count)
{
    s->data = (uint8_t *)begin;
    s->run_bytes = end - begin;
    s->fields = NULL;
    s->naxes = 0;
    for (size_t i = 0; i < count && s->naxes < HKI_MAX_AXES; i++) {
        if (!axes[i].last) continue;
        s->axes[s->naxes++] = (hki_axis){.length = (ptrdiff_t)axes[i].last + 1,
                                         .stride = (ptrdiff_t)axes[i].stride_bytes};
        s->run_bytes -= axes[i].last * axes[i].stride_bytes;
    }
}

HK_API int hk_tool_share_byte(uintptr_t a_begin, uintptr_t a_end, const hk_tool_axis *a_axes,
                              size_t a_count, uintptr_t b_begin, uintptr_t b_end,
                              const hk_tool_axis *b_axes, size_t b_count)
{
    hki_strided a, b;
    describe(&a, a_begin, a_end, a_axes, a_count);
    describe(&b, b_begin, b_end, b_axes, b_count);
    return hki_strided_overlap(&a, &b);
}

/* Shellsort. qsort's indirect comparisons would slow a coalesced call of many small tensors. */
static void sort_by_address(hk_tool_extent *extents, size_t count)
{
    for (size_t gap = count; gap > 1;) {
        gap = gap / 3 + 1;
        for (size_t i = gap, at; i < count; i++) {
            const hk_tool_extent moved = extents[i];
            for (at = i; at >= gap && extents[at - gap].begin > moved.begin; at -= gap)
                extents[at] = extents[at - gap];
            extents[at] = moved;
        }
    }
}

HK_API int hk_tool_are_separate(hk_tool_extent *extents, size_t count, size_t outputs)
{
    sort_by_address(extents, count);
    uintptr_t written_end = 0, used_end = 0;
    for (size_t i = 0; i < count; i++) {
        const bool is_output = extents[i].index < outputs;
        if (extents[i].begin < (is_output ? used_end : written_end)) return false;
        used_end = hki_max(used_end, extents[i].end);
        if (is_output) written_end = extents[i].end;
    }
    return true;
}

HK_API size_t hk_tool_find_aliases(hk_tool_extent *extents, size_t count, size_t outputs,
                                   size_t inputs)
{
    sort_by_address(extents, count);
    size_t found = 0;
    for (size_t first = 0, next = 0; first < count; first = next) {
        bool is_shared = false;
        for (uintptr_t end = extents[first].end; ++next < count && extents[next].begin < end;) {
            end = hki_max(end, extents[next].end);
            is_shared |= extents[next].index % inputs != extents[first].index % inputs;
        }
        for (size_t i = first; is_shared && i < next; i++)
            if (extents[i].index < outputs) extents[found++] = extents[i];
    }
    return found;
}

HK_API int hk_tool_should_scatter(size_t blocks, size_t bytes)
{
    return bytes >= blocks * MIN_SCATTERED_BLOCK_BYTES;
}

HK_API int hk_tool_plan_packing(hk_tool_packing *tensors, size_t count, size_t copies,
                                const hk_tool_routes *routes, int ranks, int sums)
{
    const bool spans_hosts = sums ? routes->sums_span_hosts
                                  : routes->shared_ranks < (uint32_t)ranks;
    const size_t most = (spans_hosts ? MAX_PACKED_REMOTE_BYTES : MAX_PACKED_LOCAL_BYTES) / copies;
    size_t calls = 0;
    uint64_t hash = 0;
    for (size_t i = 0; i < count; i++) {
        hk_tool_packing *t = &tensors[i];
        /* A small tensor joins the latest small one of its type. */
        size_t k = t->bytes && t->bytes <= most ? i : 0;
        while (k && (tensors[k - 1].type != t->type || !tensors[k - 1].bytes ||
                     tensors[k - 1].bytes > most))
            k--;
        t->call = k ? tensors[k - 1].call : calls++;
        hash = hki_mix(hash, t->bytes);
    }
    return calls < count ? (int)(hash >> (64 - HK_TOOL_ORIGIN_SHIFT)) : 0;
}
