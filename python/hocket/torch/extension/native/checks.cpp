// SPDX-License-Identifier: Apache-2.0
#include "checks.hpp"

#include "device.hpp"
#include "tensors.hpp"
#include "types.hpp"

namespace hocket {
namespace {

[[noreturn]] void refuse_device(const Caller &caller, c10::Device device)
{
    caller.fail(HK_INVALID, "a tensor on ", device,
                ": hocket takes dense tensors in the memory of an NVIDIA GPU or on the CPU: pass "
                "t.cpu(), or give its device another backend, as in 'cpu:hocket,cuda:nccl'");
}

void check_device(const Caller &caller, const at::Tensor &tensor)
{
    // An out-of-tree device may be built on CUDA. check_cuda_memory() decides.
    for (const c10::Device device : {tensor.device(), caller.device})
        if (!device.is_cpu() && !device.is_cuda() && !device.is_privateuseone())
            refuse_device(caller, device);
    if (tensor.device() != caller.device)
        caller.fail(HK_INVALID, "tensors of one call are on ", caller.device, " and ",
                    tensor.device(), ": move them to one device");
}

void check_cuda_memory(const Caller &caller, const at::Tensor &tensor)
{
    // For a tensor without memory of its own, the device's allocator answers.
    const bool has_memory = tensor.numel() && !is_wrapper(tensor);
    const at::Tensor sample = has_memory ? tensor : allocate(1, tensor.device());
    if (!is_cuda_memory(caller, sample.const_data_ptr())) refuse_device(caller, tensor.device());
}

} // namespace

void check_tensors(const Caller &caller, at::TensorList tensors, const at::Tensor &like)
{
    for (const at::Tensor &tensor : tensors) {
        const bool is_cpu = tensor.is_cpu() && caller.device.is_cpu();
        if (!is_cpu) check_device(caller, tensor);
        if (tensor.layout() != at::kStrided || tensor.is_nested())
            caller.fail(HK_INVALID, "a sparse or nested tensor: hocket takes dense tensors: "
                                    "pass t.to_dense()");
        if (tensor.numel() && !is_wrapper(tensor) &&
            (!tensor.has_storage() || !tensor.storage().data()))
            caller.fail(HK_INVALID, "a tensor has no memory, as after its storage was resized "
                                    "to 0: allocate it first");
        const bool may_differ = caller.ignores_empty_types && (!tensor.numel() || !like.numel());
        if (tensor.scalar_type() != like.scalar_type() && !may_differ)
            caller.fail(HK_INVALID, "tensors of one call are of ", type_name(like.scalar_type()),
                        " and ", type_name(tensor.scalar_type()), ": convert them to one type");
        if (!is_cpu) check_cuda_memory(caller, tensor);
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

} // namespace hocket
