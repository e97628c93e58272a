// SPDX-License-Identifier: Apache-2.0
// The operators of the test device. Copies are kernels on the current stream. Any other computation
// waits for its inputs, runs on the CPU, and leaves the writing of its results to the stream.
#include "runtime.hpp"

#include <ATen/EmptyTensor.h>
#include <ATen/detail/PrivateUse1HooksInterface.h>
#include <ATen/native/CPUFallback.h>
#include <ATen/ops/_coalesced_native.h>
#include <ATen/ops/_indices_native.h>
#include <ATen/ops/_nnz_native.h>
#include <ATen/ops/_sparse_coo_tensor_with_dims_and_tensors_native.h>
#include <ATen/ops/_values_native.h>
#include <ATen/ops/copy_native.h>
#include <ATen/ops/copy_sparse_to_sparse_native.h>
#include <ATen/ops/dense_dim_native.h>
#include <ATen/ops/empty_native.h>
#include <ATen/ops/empty_like_native.h>
#include <ATen/ops/is_coalesced_native.h>
#include <ATen/ops/sparse_dim_native.h>
#include <ATen/ops/_reshape_alias_native.h>
#include <ATen/ops/as_strided_native.h>
#include <ATen/ops/from_blob.h>
#include <ATen/ops/set_native.h>
#include <ATen/ops/view_as_complex_native.h>
#include <ATen/ops/view_as_real_native.h>
#include <ATen/ops/view_native.h>
#include <c10/core/CPUAllocator.h>
#include <c10/core/DeviceGuard.h>
#include <c10/util/ScopeExit.h>
#include <torch/library.h>

#include <thread>

namespace test_device {
namespace {

constexpr c10::DispatchKeySet key(c10::DispatchKey::PrivateUse1);
thread_local bool in_fallback = false;

at::Tensor empty(c10::IntArrayRef sizes, std::optional<at::ScalarType> dtype,
                 std::optional<at::Layout>, std::optional<at::Device> device, std::optional<bool>,
                 std::optional<at::MemoryFormat> format)
{
    const c10::OptionalDeviceGuard guard(device);
    return at::detail::empty_generic(sizes, allocator(), key, c10::dtype_or_default(dtype), format);
}

at::Tensor empty_strided(c10::IntArrayRef sizes, c10::IntArrayRef strides,
                         std::optional<at::ScalarType> dtype, std::optional<at::Layout>,
                         std::optional<at::Device> device, std::optional<bool>)
{
    const c10::OptionalDeviceGuard guard(device);
    return at::detail::empty_strided_generic(sizes, strides, allocator(), key,
                                             c10::dtype_or_default(dtype));
}

// Returns a CPU tensor through which a kernel accesses the tensor. As on a GPU, it does not keep
// the memory allocated.
at::Tensor for_kernel(const at::Tensor &tensor)
{
    void *data = const_cast<void *>(tensor.const_data_ptr());
    at::Tensor view = at::from_blob(tensor.is_cpu() ? data : backing(data), tensor.sizes(),
                                    tensor.strides(), tensor.options().device(at::kCPU));
    view._set_conj(tensor.is_conj());
    view._set_neg(tensor.is_neg());
    return view;
}

at::Tensor copy_from(const at::Tensor &source, const at::Tensor &target, bool non_blocking)
{
    if (!target.numel()) return target;
    const c10::Stream stream = current_stream((target.is_cpu() ? source : target).device());
    launch(stream,
           [to = for_kernel(target), from = source.is_cpu() ? source.clone() : for_kernel(source)] {
               const c10::InferenceMode without_autograd;
               to.copy_(from);
           });
    if (target.is_cpu() || (source.is_cpu() && !non_blocking && !in_fallback)) stream.synchronize();
    return target;
}

void resize_storage(const c10::Storage &storage, size_t bytes)
{
    const c10::DeviceGuard guard(storage.device());
    c10::DataPtr data = allocator()->allocate(bytes);
    if (const size_t kept = std::min(bytes, storage.nbytes()))
        launch(current_stream(storage.device()),
               [to = backing(data.get()), from = backing(storage.data()), kept] {
                   std::memcpy(to, from, kept);
               });
    storage.set_data_ptr_noswap(std::move(data));
    storage.set_nbytes(bytes);
}

const at::Tensor &resize(const at::Tensor &tensor, c10::IntArrayRef sizes,
                         std::optional<at::MemoryFormat>)
{
    if (tensor.sizes() == sizes) return tensor;
    tensor.unsafeGetTensorImpl()->set_sizes_contiguous(sizes);
    const size_t bytes = (tensor.storage_offset() + tensor.numel()) * tensor.itemsize();
    if (bytes > tensor.storage().nbytes()) resize_storage(tensor.storage(), bytes);
    return tensor;
}

at::Tensor copy_from_and_resize(const at::Tensor &source, const at::Tensor &target)
{
    return copy_from(source, target.resize_(source.sizes()), false);
}

at::Tensor &set_storage(at::Tensor &tensor, c10::Storage storage, int64_t offset,
                        c10::IntArrayRef sizes, c10::IntArrayRef strides)
{
    c10::TensorImpl &impl = *tensor.unsafeGetTensorImpl();
    impl.set_storage_keep_dtype(std::move(storage));
    impl.set_storage_offset(offset);
    if (strides.empty())
        impl.set_sizes_contiguous(sizes);
    else
        impl.set_sizes_and_strides(sizes, strides);
    return tensor;
}

void record_stream(at::Tensor &tensor, c10::Stream stream)
{
    c10::impl::getDeviceGuardImpl(device_type)
        ->recordDataPtrOnStream(tensor.storage().data_ptr(), stream);
}

void sleep_on_stream(int64_t duration_us)
{
    launch(current_stream(device_type),
           [=] { std::this_thread::sleep_for(std::chrono::microseconds(duration_us)); });
}

// Returns a tensor of this device whose memory the driver does not know, as with ROCm.
at::Tensor foreign_tensor(const at::Tensor &like)
{
    void *const unmapped = reinterpret_cast<void *>(uintptr_t{4096});
    return at::from_blob(
        unmapped, like.sizes(), [](void *) {}, like.options(), like.device());
}

void fallback(const c10::OperatorHandle &op, torch::jit::Stack *stack)
{
    const auto restore = c10::make_scope_exit([before = in_fallback] { in_fallback = before; });
    in_fallback = true;
    at::native::cpu_fallback(op, stack, true);
}

struct Hooks final : at::PrivateUse1HooksInterface {
    Hooks() { at::RegisterPrivateUse1HooksInterface(this); }
    bool isBuilt() const override { return true; }
    bool isAvailable() const override { return true; }
    bool hasPrimaryContext(c10::DeviceIndex) const override { return true; }
    c10::Allocator *getPinnedMemoryAllocator() const override
    {
        return c10::GetDefaultCPUAllocator();
    }
    // copy_from() treats all host memory alike.
    bool isPinnedPtr(const void *) const override { return true; }
    void resizePrivateUse1Bytes(const c10::Storage &storage, size_t bytes) const override
    {
        resize_storage(storage, bytes);
    }
} hooks;

REGISTER_ALLOCATOR(device_type, allocator())

TORCH_LIBRARY_IMPL(aten, PrivateUse1, m)
{
    m.impl("empty.memory_format", empty);
    m.impl("empty_strided", empty_strided);
    m.impl("resize_", resize);
    m.impl("set_.source_Storage", at::native::set_);
    m.impl("set_.source_Tensor", at::native::set_tensor_);
    m.impl("set_.source_Storage_storage_offset", set_storage);
    m.impl("as_strided", at::native::as_strided_tensorimpl);
    m.impl("view", at::native::view);
    m.impl("view_as_real", at::native::view_as_real);
    m.impl("view_as_complex", at::native::view_as_complex);
    m.impl("_reshape_alias", at::native::_reshape_alias);
    m.impl("_copy_from", copy_from);
    m.impl("_copy_from_and_resize", copy_from_and_resize);
    m.impl("record_stream", record_stream);
}

// Enough to copy a sparse tensor to the device and back.
TORCH_LIBRARY_IMPL(aten, SparsePrivateUse1, m)
{
    m.impl("empty.memory_format", at::native::empty_sparse_symint);
    m.impl("_sparse_coo_tensor_with_dims_and_tensors",
           at::native::new_with_dims_and_tensor_sparse_symint);
    m.impl("empty_like", at::native::empty_like_sparse_coo);
    m.impl("copy_", at::native::copy_sparse_wrapper_);
    m.impl("copy_sparse_to_sparse_", at::native::copy_sparse_);
    m.impl("sparse_dim", at::native::sparse_dim_sparse);
    m.impl("dense_dim", at::native::dense_dim_sparse);
    m.impl("_nnz", at::native::_nnz_sparse);
    m.impl("_indices", at::native::_indices_sparse);
    m.impl("_values", at::native::_values_sparse);
    m.impl("is_coalesced", at::native::is_coalesced_sparse);
    m.impl("_coalesced_", at::native::_coalesced_sparse_);
}

TORCH_LIBRARY_IMPL(aten, Conjugate, m)
{
    m.impl("_copy_from", torch::CppFunction::makeFallthrough());
}

TORCH_LIBRARY_IMPL(aten, Negative, m)
{
    m.impl("_copy_from", torch::CppFunction::makeFallthrough());
}

TORCH_LIBRARY_IMPL(_, PrivateUse1, m)
{
    m.fallback(torch::CppFunction::makeFromBoxedFunction<&fallback>());
}

TORCH_LIBRARY(test_device, m)
{
    m.def("sleep", sleep_on_stream);
    m.def("foreign_tensor", foreign_tensor);
}

} // namespace
} // namespace test_device
