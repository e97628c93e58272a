// SPDX-License-Identifier: Apache-2.0
#include "buffers.hpp"

#include "types.hpp"

#include <ATen/ops/from_blob.h>
#include <c10/core/CPUAllocator.h>

#include <cstring>

namespace hocket {
namespace {

// Returns whether this is a Python subclass that implements its own operations, and may have no
// memory. The dispatcher does not unwrap those in lists of lists.
bool is_wrapper(const at::Tensor &tensor) { return tensor.key_set().has(c10::DispatchKey::Python); }

// Returns whether the tensor's memory holds its values in order.
bool is_in_order(const at::Tensor &tensor)
{
    return !is_wrapper(tensor) && tensor.is_contiguous() && !tensor.is_neg() && !tensor.is_conj();
}

// Returns whether hocket can use the tensor's memory.
bool is_plain(const at::Tensor &tensor)
{
    const size_t alignment = c10::elementSize(c10::toRealValueType(tensor.scalar_type()));
    return is_in_order(tensor) &&
           reinterpret_cast<uintptr_t>(tensor.const_data_ptr()) % alignment == 0;
}

void copy_values(const at::Tensor &target, const at::Tensor &source)
{
    const InternalDispatch guard(is_wrapper(target) || is_wrapper(source));
    target.copy_(source);
}

bool are_adjacent(at::TensorList tensors)
{
    const char *next = nullptr;
    for (const at::Tensor &tensor : tensors) {
        if (!is_plain(tensor) || (&tensor != tensors.begin() && tensor.const_data_ptr() != next))
            return false;
        next = static_cast<const char *>(tensor.const_data_ptr()) + tensor.nbytes();
    }
    return true;
}

size_t total_bytes(at::TensorList tensors)
{
    size_t bytes = 0;
    for (const at::Tensor &tensor : tensors)
        bytes += tensor.nbytes();
    return bytes;
}

at::Tensor view_like(const void *memory, const at::Tensor &like)
{
    const InternalDispatch guard;
    return at::from_blob(const_cast<void *>(memory), like.sizes(), like.options());
}

// Returns a tensor for the same memory, which an assignment to `tensor.data` does not change.
at::Tensor stable_view(const at::Tensor &tensor)
{
    const InternalDispatch guard;
    at::Tensor view = at::from_blob(tensor.mutable_data_ptr(), tensor.sizes(), tensor.strides(),
                                    tensor.options());
    view._set_neg(tensor.is_neg());
    view._set_conj(tensor.is_conj());
    return view;
}

} // namespace

void check_tensors(const Caller &caller, at::TensorList tensors, const at::Tensor &like)
{
    for (const at::Tensor &tensor : tensors) {
        if (!tensor.is_cpu())
            caller.fail(HK_INVALID, "a tensor on ", tensor.device(),
                        ": hocket takes dense tensors on the CPU: pass t.cpu(), or give its "
                        "device a backend too, as in 'cpu:hocket,cuda:nccl'");
        if (tensor.layout() != at::kStrided || tensor.is_nested())
            caller.fail(HK_INVALID, "a sparse or nested tensor: hocket takes dense tensors on "
                                    "the CPU: pass t.to_dense()");
        if (tensor.numel() && !is_wrapper(tensor) &&
            (!tensor.has_storage() || !tensor.storage().data()))
            caller.fail(HK_INVALID, "a tensor has no memory, as after its storage was resized "
                                    "to 0: allocate it first");
        if (tensor.scalar_type() != like.scalar_type())
            caller.fail(HK_INVALID, "tensors of one call are of ", type_name(like.scalar_type()),
                        " and ", type_name(tensor.scalar_type()), ": convert them to one type");
    }
}

void check_writable(const Caller &caller, const at::Tensor &tensor)
{
    if (tensor.is_contiguous()) return;
    for (int64_t d = 0; d < tensor.dim(); d++)
        if (tensor.stride(d) == 0 && tensor.size(d) > 1)
            caller.fail(HK_INVALID, "an output is expanded (shape ", tensor.sizes(), ", strides ",
                        tensor.strides(), "), so its elements share memory: clone it");
}

void *Buffers::stage(size_t bytes)
{
    return staging_.emplace_back(c10::GetDefaultCPUAllocator()->allocate(bytes)).get();
}

void *Buffers::pack(at::TensorList tensors)
{
    char *const packed = static_cast<char *>(stage(total_bytes(tensors)));
    char *next = packed;
    for (const at::Tensor &tensor : tensors) {
        if (!tensor.numel()) continue;
        if (is_in_order(tensor))
            std::memcpy(next, tensor.const_data_ptr(), tensor.nbytes());
        else
            copy_values(view_like(next, tensor), tensor);
        next += tensor.nbytes();
    }
    return packed;
}

void Buffers::keep(at::TensorList tensors)
{
    for (const at::Tensor &tensor : tensors)
        if (tensor.numel() && !is_wrapper(tensor)) storages_.push_back(tensor.storage());
}

const void *Buffers::input(at::TensorList tensors)
{
    if (!are_adjacent(tensors)) return pack(tensors);
    keep(tensors);
    return tensors[0].const_data_ptr();
}

void *Buffers::output(const Caller &caller, at::TensorList tensors)
{
    // Asking for a mutable pointer makes a copy-on-write storage private, which may move it.
    for (const at::Tensor &tensor : tensors)
        if (!is_wrapper(tensor)) tensor.mutable_data_ptr();
    if (are_adjacent(tensors)) {
        keep(tensors);
        return tensors[0].mutable_data_ptr();
    }
    void *staged = stage(total_bytes(tensors));
    copy_later(caller, staged, tensors);
    return staged;
}

void *Buffers::input_output(const Caller &caller, const at::Tensor &tensor)
{
    if (is_plain(tensor)) {
        keep(tensor);
        return tensor.mutable_data_ptr();
    }
    void *staged = pack(tensor);
    copy_later(caller, staged, tensor);
    return staged;
}

void Buffers::copy_later(const Caller &caller, const void *source, at::TensorList tensors)
{
    keep(tensors);
    const char *next = static_cast<const char *>(source);
    for (const at::Tensor &tensor : tensors) {
        if (!tensor.numel()) continue;
        check_writable(caller, tensor);
        Copy &entry = copies_.emplace_back(Copy{next, nullptr, tensor.nbytes(), {}});
        if (is_in_order(tensor))
            entry.target = tensor.mutable_data_ptr();
        else
            entry.tensor = is_wrapper(tensor) ? tensor : stable_view(tensor);
        next += entry.bytes;
    }
}

const void *Buffers::without_overlap(const void *send, size_t send_bytes, const void *recv,
                                     size_t recv_bytes, const void *in_place)
{
    const auto s = reinterpret_cast<uintptr_t>(send), r = reinterpret_cast<uintptr_t>(recv);
    if (!send_bytes || send == in_place || s >= r + recv_bytes || r >= s + send_bytes) return send;
    return std::memcpy(stage(send_bytes), send, send_bytes);
}

void Buffers::copy_back()
{
    for (const Copy &entry : copies_) {
        if (entry.target)
            std::memmove(entry.target, entry.source, entry.bytes);
        else
            copy_values(entry.tensor, view_like(entry.source, entry.tensor));
    }
}

} // namespace hocket
