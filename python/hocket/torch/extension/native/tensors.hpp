// SPDX-License-Identifier: Apache-2.0
// How tensors lie in memory, and views and copies of their values.
#pragma once

#include "memory_access.hpp"

#include <ATen/Parallel.h>
#include <ATen/ops/empty.h>
#include <ATen/ops/from_blob.h>

namespace hocket {

// Hides the backend's own tensor operations from autograd, and from Python unless `with_python`.
class InternalDispatch {
  public:
    explicit InternalDispatch(bool with_python = false)
        : guard_(c10::autograd_dispatch_keyset_with_ADInplaceOrView |
                 c10::autocast_dispatch_keyset |
                 (with_python ? c10::DispatchKeySet() : c10::python_ks))
    {}

  private:
    c10::impl::ExcludeDispatchKeyGuard guard_;
};

// From this size, torch's threads copy faster than one of ours.
constexpr size_t min_parallel_copy_bytes = 1 << 20;

// Returns whether this is a Python subclass that implements its own operations, and may have no
// memory. The dispatcher does not unwrap those in lists of lists.
inline bool is_wrapper(const at::Tensor &tensor)
{
    return tensor.key_set().has(c10::DispatchKey::Python);
}

inline bool holds_values(const at::Tensor &tensor)
{
    return !is_wrapper(tensor) && !tensor.is_neg() && !tensor.is_conj();
}

inline bool is_in_order(const at::Tensor &tensor)
{
    return holds_values(tensor) && tensor.is_contiguous();
}

inline uintptr_t address_of(const at::Tensor &tensor)
{
    return reinterpret_cast<uintptr_t>(tensor.const_data_ptr());
}

// Returns the size of hocket's elements, which is a power of two.
inline size_t real_bytes(const at::Tensor &tensor)
{
    return tensor.itemsize() / (tensor.is_complex() ? 2 : 1);
}

inline bool is_aligned(const at::Tensor &tensor)
{
    return !(address_of(tensor) & (real_bytes(tensor) - 1));
}

// Returns whether hocket can use the tensor's memory as an array.
inline bool is_plain(const at::Tensor &tensor) { return is_in_order(tensor) && is_aligned(tensor); }

// The tensor is not empty. Returns nothing if only torch can copy it.
inline std::optional<hk_tool_strides> strides_of(const at::Tensor &tensor)
{
    if (!tensor.is_cpu() || !holds_values(tensor) || tensor.dim() > HK_TOOL_MAX_DIMS) return {};
    hk_tool_strides strides{tensor.itemsize(), tensor.sizes().size(), {}, {}};
    std::ranges::copy(tensor.sizes(), strides.sizes);
    std::ranges::copy(tensor.strides(), strides.strides);
    return strides;
}

inline std::optional<hk_tool_strides> strides_for_copy(const at::Tensor &tensor)
{
    if (tensor.nbytes() >= min_parallel_copy_bytes && at::get_num_threads() > 1) return {};
    return strides_of(tensor);
}

inline void copy_values(const at::Tensor &target, const at::Tensor &source)
{
    const InternalDispatch guard(is_wrapper(target) || is_wrapper(source));
    target.copy_(source);
}

inline bool are_adjacent(at::TensorList tensors)
{
    if (tensors.size() == 1) return is_plain(tensors[0]);
    const char *next = nullptr;
    for (const at::Tensor &tensor : tensors) {
        if (!is_plain(tensor) || (&tensor != tensors.begin() && tensor.const_data_ptr() != next))
            return false;
        // One CUDA copy must not span two allocations, even if they touch.
        if (!tensor.is_cpu() && !tensor.storage().is_alias_of(tensors[0].storage())) return false;
        next = static_cast<const char *>(tensor.const_data_ptr()) + tensor.nbytes();
    }
    return true;
}

inline bool overlap(const void *a, size_t a_bytes, const void *b, size_t b_bytes)
{
    const auto a_begin = reinterpret_cast<uintptr_t>(a), b_begin = reinterpret_cast<uintptr_t>(b);
    return a_begin < b_begin + b_bytes && b_begin < a_begin + a_bytes;
}

inline at::TensorOptions bytes_on(c10::Device device)
{
    return at::device(device).dtype(at::kByte);
}

inline at::Tensor allocate(size_t bytes, c10::Device device)
{
    const InternalDispatch guard;
    return at::empty({static_cast<int64_t>(bytes)}, bytes_on(device));
}

inline at::Tensor view_of(const void *memory, c10::IntArrayRef sizes,
                          const at::TensorOptions &options)
{
    const InternalDispatch guard;
    return at::for_blob(const_cast<void *>(memory), sizes)
        .options(options)
        .target_device(options.device())
        .make_tensor();
}

inline at::Tensor view_like(const void *memory, const at::Tensor &like)
{
    return view_of(memory, like.sizes(), like.options());
}

inline void pack_values(void *packed, const at::Tensor &tensor)
{
    if (const auto strides = strides_for_copy(tensor))
        return hk_tool_pack(packed, tensor.const_data_ptr(), &*strides);
    copy_values(view_like(packed, tensor), tensor);
}

inline void unpack_values(const at::Tensor &tensor, const void *packed)
{
    if (const auto strides = strides_for_copy(tensor))
        return hk_tool_unpack(tensor.mutable_data_ptr(), packed, &*strides);
    copy_values(tensor, view_like(packed, tensor));
}

// Returns a tensor for the same memory, which an assignment to `tensor.data` does not change.
inline at::Tensor stable_view(const at::Tensor &tensor)
{
    if (is_wrapper(tensor)) return tensor;
    const InternalDispatch guard;
    at::Tensor view = at::for_blob(const_cast<void *>(tensor.const_data_ptr()), tensor.sizes())
                          .strides(tensor.strides())
                          .options(tensor.options())
                          .target_device(tensor.device())
                          .make_tensor();
    view._set_neg(tensor.is_neg());
    view._set_conj(tensor.is_conj());
    return view;
}

// Asking for a mutable pointer makes a copy-on-write storage private, which may move it, so the
// outputs come first.
inline std::vector<hk_tool_extent> extents_of(at::TensorList outputs, at::TensorList inputs,
                                              const at::Tensor *ignored = nullptr)
{
    const size_t count = outputs.size() + (inputs.data() == outputs.data() ? 0 : inputs.size());
    std::vector<hk_tool_extent> extents;
    extents.reserve(count);
    for (size_t i = 0; i < count; i++) {
        const bool is_output = i < outputs.size();
        const at::Tensor &tensor = is_output ? outputs[i] : inputs[i - outputs.size()];
        if (!tensor.numel() || is_wrapper(tensor)) continue;
        const auto begin = reinterpret_cast<uintptr_t>(is_output ? tensor.mutable_data_ptr()
                                                                 : tensor.const_data_ptr());
        if (&tensor != ignored) extents.push_back({begin, begin + extent_bytes(tensor), i});
    }
    return extents;
}

inline size_t total_bytes(at::TensorList tensors)
{
    size_t bytes = 0;
    for (const at::Tensor &tensor : tensors)
        bytes += tensor.nbytes();
    return bytes;
}

// Returns whether a list with one block per rank is better used in place than staged.
inline bool can_scatter(at::TensorList blocks)
{
    const auto is_usable = [](const at::Tensor &block) {
        return block.is_cpu() && (!block.numel() || is_plain(block));
    };
    return blocks.size() > 1 && hk_tool_should_scatter(blocks.size(), total_bytes(blocks)) &&
           std::ranges::all_of(blocks, is_usable) && !are_adjacent(blocks);
}

// Returns whether no output shares memory with another tensor. It leaves out `ignored`.
inline bool are_separate(at::TensorList outputs, at::TensorList inputs, const at::Tensor *ignored)
{
    if (outputs.data() == inputs.data()) return false;
    std::vector<hk_tool_extent> extents = extents_of(outputs, inputs, ignored);
    return hk_tool_are_separate(extents.data(), extents.size(), outputs.size());
}

// Returns whether both are contiguous, and have the same memory.
// A lazy clone has the address of its original, but another storage, until either is written.
inline bool are_same_block(const at::Tensor &a, const at::Tensor &b)
{
    return is_plain(a) && is_plain(b) && a.is_alias_of(b) && address_of(a) == address_of(b);
}

} // namespace hocket
