// SPDX-License-Identifier: Apache-2.0
#include "buffers.hpp"

#include "device.hpp"
#include "operation.hpp"
#include "torch_versions.hpp"
#include "types.hpp"

#include <ATen/Parallel.h>
#include <ATen/ops/empty.h>
#include <ATen/ops/from_blob.h>
#include <c10/core/StreamGuard.h>
#include <c10/core/impl/VirtualGuardImpl.h>
#include <hocket/unstable/ordering.h>

#include <cstring>

namespace hocket {
namespace {

// From this size, torch's threads copy faster than one of ours.
constexpr size_t min_parallel_copy_bytes = 1 << 20;

// Returns whether this is a Python subclass that implements its own operations, and may have no
// memory. The dispatcher does not unwrap those in lists of lists.
bool is_wrapper(const at::Tensor &tensor) { return tensor.key_set().has(c10::DispatchKey::Python); }

bool holds_values(const at::Tensor &tensor)
{
    return !is_wrapper(tensor) && !tensor.is_neg() && !tensor.is_conj();
}

bool is_in_order(const at::Tensor &tensor)
{
    return holds_values(tensor) && tensor.is_contiguous();
}

uintptr_t address_of(const at::Tensor &tensor)
{
    return reinterpret_cast<uintptr_t>(tensor.const_data_ptr());
}

// Returns the size of hocket's elements, which is a power of two.
size_t real_bytes(const at::Tensor &tensor)
{
    return tensor.itemsize() / (tensor.is_complex() ? 2 : 1);
}

bool is_aligned(const at::Tensor &tensor)
{
    return !(address_of(tensor) & (real_bytes(tensor) - 1));
}

// Returns whether hocket can use the tensor's memory as an array.
bool is_plain(const at::Tensor &tensor) { return is_in_order(tensor) && is_aligned(tensor); }

// The tensor is not empty. Returns nothing if only torch can copy it.
std::optional<hk_tool_strides> strides_of(const at::Tensor &tensor)
{
    if (!tensor.is_cpu() || !holds_values(tensor) || tensor.dim() > HK_TOOL_MAX_DIMS) return {};
    hk_tool_strides strides{tensor.itemsize(), tensor.sizes().size(), {}, {}};
    std::ranges::copy(tensor.sizes(), strides.sizes);
    std::ranges::copy(tensor.strides(), strides.strides);
    return strides;
}

std::optional<hk_tool_strides> strides_for_copy(const at::Tensor &tensor)
{
    if (tensor.nbytes() >= min_parallel_copy_bytes && at::get_num_threads() > 1) return {};
    return strides_of(tensor);
}

void copy_values(const at::Tensor &target, const at::Tensor &source)
{
    const InternalDispatch guard(is_wrapper(target) || is_wrapper(source));
    target.copy_(source);
}

bool are_adjacent(at::TensorList tensors)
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

bool overlap(const void *a, size_t a_bytes, const void *b, size_t b_bytes)
{
    const auto a_begin = reinterpret_cast<uintptr_t>(a), b_begin = reinterpret_cast<uintptr_t>(b);
    return a_begin < b_begin + b_bytes && b_begin < a_begin + a_bytes;
}

at::TensorOptions bytes_on(c10::Device device) { return at::device(device).dtype(at::kByte); }

at::Tensor allocate(size_t bytes, c10::Device device)
{
    const InternalDispatch guard;
    return at::empty({static_cast<int64_t>(bytes)}, bytes_on(device));
}

at::Tensor view_of(const void *memory, c10::IntArrayRef sizes, const at::TensorOptions &options)
{
    const InternalDispatch guard;
    return at::for_blob(const_cast<void *>(memory), sizes)
        .options(options)
        .target_device(options.device())
        .make_tensor();
}

at::Tensor view_like(const void *memory, const at::Tensor &like)
{
    return view_of(memory, like.sizes(), like.options());
}

void pack_values(void *packed, const at::Tensor &tensor)
{
    if (const auto strides = strides_for_copy(tensor))
        return hk_tool_pack(packed, tensor.const_data_ptr(), &*strides);
    copy_values(view_like(packed, tensor), tensor);
}

void unpack_values(const at::Tensor &tensor, const void *packed)
{
    if (const auto strides = strides_for_copy(tensor))
        return hk_tool_unpack(tensor.mutable_data_ptr(), packed, &*strides);
    copy_values(tensor, view_like(packed, tensor));
}

// Returns a tensor for the same memory, which an assignment to `tensor.data` does not change.
at::Tensor stable_view(const at::Tensor &tensor)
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
std::vector<hk_tool_extent> extents_of(at::TensorList outputs, at::TensorList inputs,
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

size_t total_bytes(at::TensorList tensors)
{
    size_t bytes = 0;
    for (const at::Tensor &tensor : tensors)
        bytes += tensor.nbytes();
    return bytes;
}

bool can_scatter(at::TensorList blocks)
{
    const auto is_usable = [](const at::Tensor &block) {
        return block.is_cpu() && (!block.numel() || is_plain(block));
    };
    return blocks.size() > 1 && hk_tool_should_scatter(blocks.size(), total_bytes(blocks)) &&
           std::ranges::all_of(blocks, is_usable) && !are_adjacent(blocks);
}

bool are_separate(at::TensorList outputs, at::TensorList inputs, const at::Tensor *ignored)
{
    if (outputs.data() == inputs.data()) return false;
    std::vector<hk_tool_extent> extents = extents_of(outputs, inputs, ignored);
    return hk_tool_are_separate(extents.data(), extents.size(), outputs.size());
}

// A lazy clone has the address of its original, but another storage, until either is written.
bool are_same_block(const at::Tensor &a, const at::Tensor &b)
{
    return is_plain(a) && is_plain(b) && a.is_alias_of(b) && address_of(a) == address_of(b);
}

void Buffers::begin(Operation &operation)
{
    operation_ = &operation;
    device_ = operation.device;
}

void Buffers::report(at::TensorList tensors, Access access)
{
    if (!operation_->needs_order(access)) return;
    for (const at::Tensor &tensor : tensors)
        if (tensor.numel() && !is_wrapper(tensor)) operation_->order({tensor, access});
}

void *Buffers::stage_on_host(size_t bytes)
{
    void *memory = hk_tool_staging_alloc(bytes);
    TORCH_CHECK_WITH(OutOfMemoryError, memory, "hocket: no memory for a copy of ", bytes, " bytes");
    return staging_.emplace_back(memory, memory, hk_tool_staging_free, c10::kCPU).get();
}

void *Buffers::stage(size_t bytes)
{
    if (device_.is_cpu()) return stage_on_host(bytes);
    const at::Tensor staged = allocate(bytes, device_);
    keep(staged);
    return staged.mutable_data_ptr();
}

// The ranges may overlap. On a GPU it only queues the copy on the current stream.
void Buffers::copy_bytes(void *target, const void *source, size_t bytes) const
{
    if (device_.is_cpu()) {
        std::memmove(target, source, bytes);
    } else if (target != source) {
        const InternalDispatch guard;
        const auto size = static_cast<int64_t>(bytes);
        const at::Tensor from = view_of(source, size, bytes_on(device_));
        view_of(target, size, bytes_on(device_))
            .copy_(overlap(target, bytes, source, bytes) ? from.clone() : from);
    }
}

void Buffers::copy_bytes_in(void *target, const void *source, size_t bytes)
{
    if (!operation_->work().is_gated()) return copy_bytes(target, source, bytes);
    deferred_.emplace_back([=, this] { copy_bytes(target, source, bytes); });
}

void *Buffers::pack(at::TensorList tensors)
{
    report(tensors, Access::staged_read);
    const bool is_gated = operation_->work().is_gated();
    if (is_gated) keep(tensors);
    char *const packed = static_cast<char *>(stage(total_bytes(tensors)));
    char *next = packed;
    for (const at::Tensor &tensor : tensors) {
        if (!tensor.numel()) continue;
        if (is_in_order(tensor))
            copy_bytes_in(next, tensor.const_data_ptr(), tensor.nbytes());
        else if (!is_gated || is_wrapper(tensor))
            pack_values(next, tensor);
        else
            deferred_.emplace_back([next, view = stable_view(tensor)] { pack_values(next, view); });
        next += tensor.nbytes();
    }
    return packed;
}

at::Tensor Buffers::combined(at::TensorList tensors,
                             const std::function<at::Tensor(at::TensorList)> &combine)
{
    report(tensors, Access::staged_read);
    if (!operation_->work().is_gated()) return combine(tensors);
    keep(tensors);
    std::vector<at::Tensor> views;
    for (const at::Tensor &tensor : tensors)
        views.push_back(stable_view(tensor));
    const at::Tensor result = view_like(stage(tensors[0].nbytes()), tensors[0]);
    deferred_.emplace_back([=] { copy_values(result, combine(views)); });
    return result;
}

void Buffers::keep(at::TensorList tensors)
{
    for (const at::Tensor &tensor : tensors)
        if (tensor.numel() && !is_wrapper(tensor)) storages_.push_back(tensor.storage());
}

// Gives the library the memory of adjacent tensors, which begins at `data`.
template <class T> T *Buffers::use_directly(at::TensorList tensors, T *data, Access access)
{
    keep(tensors);
    if (operation_->needs_order(access))
        if (const size_t bytes = total_bytes(tensors)) operation_->order({data, bytes, access});
    return data;
}

const void *Buffers::input(at::TensorList tensors)
{
    if (!are_adjacent(tensors)) return pack(tensors);
    return use_directly(tensors, tensors[0].const_data_ptr(), Access::read);
}

void *Buffers::output(const Caller &caller, at::TensorList tensors, const at::Tensor *unchanged)
{
    // Asking for a mutable pointer makes a copy-on-write storage private, which may move it.
    for (const at::Tensor &tensor : tensors)
        if (!is_wrapper(tensor)) tensor.mutable_data_ptr();
    if (are_adjacent(tensors))
        return use_directly(tensors, tensors[0].mutable_data_ptr(), Access::write);
    char *const staged = static_cast<char *>(stage(total_bytes(tensors)));
    const size_t before = unchanged ? unchanged - tensors.data() : tensors.size();
    copy_later(caller, staged, tensors.slice(0, before));
    if (unchanged)
        copy_later(caller, staged + total_bytes(tensors.slice(0, before + 1)),
                   tensors.slice(before + 1));
    return staged;
}

void *Buffers::input_output(const Caller &caller, at::TensorList tensors)
{
    if (tensors.size() == 1 && is_plain(tensors[0]))
        return use_directly(tensors, tensors[0].mutable_data_ptr(), Access::write);
    void *staged = pack(tensors);
    copy_later(caller, staged, tensors);
    return staged;
}

void *Buffers::scattered(at::TensorList blocks, Access access, const size_t *&displacements,
                         const at::Tensor *unchanged)
{
    uintptr_t lowest = UINTPTR_MAX;
    for (const at::Tensor &block : blocks) {
        if (!block.numel()) continue;
        const void *data = access == Access::write ? block.mutable_data_ptr()
                                                   : block.const_data_ptr();
        use_directly(block, data, &block == unchanged ? Access::read : access);
        lowest = std::min(lowest, address_of(block));
    }
    size_t *next = counts(blocks.size());
    displacements = next;
    for (const at::Tensor &block : blocks)
        *next++ = block.numel() ? (address_of(block) - lowest) / real_bytes(block) : 0;
    return reinterpret_cast<void *>(lowest);
}

void *Buffers::permuted(const at::Tensor &tensor, bool reads, bool writes,
                        const hk_tool_strides *&order)
{
    if (tensor.is_contiguous()) return nullptr;
    const std::optional<hk_tool_strides> strides = strides_of(tensor);
    if (!strides || !tensor.is_non_overlapping_and_dense() || !is_aligned(tensor)) return nullptr;
    order = store(*strides);
    if (!writes)
        return use_directly(tensor, const_cast<void *>(tensor.const_data_ptr()), Access::read);
    void *data = tensor.mutable_data_ptr();
    if (!operation_->follows_message(tensor)) return use_directly(tensor, data, Access::write);
    // The copy keeps the order, so that the bits do not depend on what is still pending.
    keep(tensor);
    const at::Tensor flat = view_of(data, tensor.numel(), tensor.options());
    void *staged = reads ? pack(flat) : stage(flat.nbytes());
    copy_later(*operation_, staged, flat);
    return staged;
}

const void *Buffers::interleaved_input(at::TensorList tensors, size_t blocks)
{
    const size_t row_bytes = total_bytes(tensors) / blocks;
    char *const staged = static_cast<char *>(stage_on_host(blocks * row_bytes));
    char *column = staged;
    report(tensors, Access::staged_read);
    if (operation_->work().is_gated()) keep(tensors);
    for (const at::Tensor &tensor : tensors) {
        const char *source = static_cast<const char *>(is_in_order(tensor) ? tensor.const_data_ptr()
                                                                           : pack(tensor));
        const size_t bytes = tensor.nbytes() / blocks;
        for (size_t k = 0; k < blocks; k++)
            copy_bytes_in(column + k * row_bytes, source + k * bytes, bytes);
        column += bytes;
    }
    return staged;
}

void *Buffers::interleaved_output(const Caller &caller, at::TensorList tensors,
                                  at::TensorList inputs, size_t blocks)
{
    const size_t row_bytes = total_bytes(tensors) / blocks, rank = operation_->rank;
    char *const staged = static_cast<char *>(stage_on_host(blocks * row_bytes));
    const char *column = staged;
    keep(tensors);
    for (size_t i = 0; i < tensors.size(); i++) {
        const at::Tensor &tensor = tensors[i];
        const size_t bytes = tensor.nbytes() / blocks, first = copies_.size();
        const bool is_direct = is_plain(tensor);
        char *target = static_cast<char *>(is_direct ? tensor.mutable_data_ptr()
                                                     : output(caller, tensor));
        const bool in_place = is_in_order(inputs[i]) &&
                              inputs[i].const_data_ptr() == target + rank * bytes;
        // If the tensor is staged too, its own copy must come last.
        copies_.insert(copies_.begin() + first, blocks, Copy{});
        for (size_t k = 0; k < blocks; k++)
            copies_[first + k] = {column + k * row_bytes,
                                  target + k * bytes,
                                  in_place && k == rank ? 0 : bytes,
                                  {}};
        const size_t before = in_place ? rank : blocks, after = in_place ? blocks - rank - 1 : 0;
        if (is_direct && before) operation_->order({target, before * bytes, Access::staged_write});
        if (after)
            operation_->order({target + (rank + 1) * bytes, after * bytes, Access::staged_write});
        column += bytes;
    }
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
        void *const memory = is_wrapper(tensor) ? nullptr : tensor.mutable_data_ptr();
        if (is_in_order(tensor))
            entry.target = memory;
        else
            entry.tensor = stable_view(tensor);
        next += entry.bytes;
    }
    report(tensors, Access::staged_write);
}

const void *Buffers::without_overlap(at::TensorList tensors, const void *recv, size_t recv_bytes,
                                     const void *in_place)
{
    const void *send = input(tensors);
    const size_t send_bytes = total_bytes(tensors);
    if (!send_bytes || send == in_place || !overlap(send, send_bytes, recv, recv_bytes))
        return send;
    operation_->order({send, send_bytes, Access::staged_read});
    void *staged = stage(send_bytes);
    copy_bytes_in(staged, send, send_bytes);
    return staged;
}

std::vector<at::Tensor> Buffers::without_aliases(const Caller &caller, at::TensorList outputs,
                                                 at::TensorList inputs, int chunks)
{
    // A false positive, as for interleaved views, only costs a copy.
    std::vector<hk_tool_extent> found = extents_of(outputs, inputs);
    found.resize(hk_tool_find_aliases(found.data(), found.size(), outputs.size(), inputs.size()));
    std::ranges::sort(found, {}, &hk_tool_extent::index);
    std::vector<at::Tensor> targets = outputs.vec();
    for (int k = 0; k < chunks; k++) {
        for (const auto &[begin, end, i] : found) {
            const at::Tensor &output = outputs[i];
            if (k == 0) {
                check_writable(caller, output);
                const bool is_input = inputs.data() == outputs.data();
                targets[i] = view_like(is_input ? pack(output) : stage(output.nbytes()), output);
            }
            const InternalDispatch guard;
            const at::Tensor chunk = chunks > 1 ? output.chunk(chunks)[k] : output;
            const char *temporary = static_cast<const char *>(targets[i].const_data_ptr());
            copy_later(caller, temporary + k * chunk.nbytes(), chunk);
        }
    }
    alias_copies_ = copies_.size();
    return targets;
}

float *Buffers::residual(const Caller &caller, const at::Tensor &tensor)
{
    if (tensor.device() != device_ || tensor.scalar_type() != at::kFloat || !is_plain(tensor))
        caller.fail(HK_INVALID, "a residual must be a contiguous float32 tensor on ", device_);
    keep(tensor);
    return tensor.mutable_data_ptr<float>();
}

void Buffers::mark_stream()
{
    if (device_.is_cpu() || deferred_.empty()) return;
    mark_.emplace(device_.type())
        .record(c10::impl::VirtualGuardImpl(device_.type()).getStream(device_));
}

void Buffers::copy_in()
{
    c10::OptionalStreamGuard guard;
    if (mark_) {
        guard.reset_stream(side_stream(device_));
        mark_->block(*guard.current_stream());
    }
    for (const std::function<void()> &copy : deferred_)
        copy();
    if (mark_) guard.current_stream()->synchronize();
}

hk_status Buffers::release_targets(hk_comm *comm, int64_t wait_us) const
{
    const bool is_receive = received_bytes_ != SIZE_MAX;
    if (!device_.is_cpu() || !(is_receive || Communicator::has_independent_sends())) return HK_OK;
    for (const Copy &entry : copies_) {
        if (!entry.target && is_wrapper(entry.tensor)) continue;
        const void *memory = entry.target ? entry.target : entry.tensor.const_data_ptr();
        const size_t bytes = entry.target ? entry.bytes : extent_bytes(entry.tensor);
        if (const hk_status status = hk_tool_release_memory(comm, memory, bytes,
                                                            std::max<int64_t>(wait_us, 0)))
            return status;
    }
    return HK_OK;
}

void Buffers::copy_back()
{
    if (copies_.empty()) return;
    if (alias_copies_) std::rotate(copies_.begin(), copies_.begin() + alias_copies_, copies_.end());
    if (device_.is_cpu()) return run_copies();
    // The operation has followed the earlier work of the caller's stream. The result must not wait
    // for what that stream has been given since.
    const c10::Stream stream = side_stream(device_);
    const c10::StreamGuard guard(stream);
    run_copies();
    stream.synchronize();
}

void Buffers::release()
{
    copies_.clear();
    deferred_.clear();
    staging_.clear();
    storages_.clear();
}

void Buffers::leak_if_gpu_busy(hk_comm *comm)
{
    if (device_.is_cpu() || !hk_comm_gpu_busy(comm)) return;
    for (c10::Storage &storage : storages_)
        storage.unsafeReleaseStorageImpl();
}

// Other calls may have written the rest of the tensor since the receive was posted.
void Buffers::shorten(Copy &entry)
{
    if (entry.target) {
        entry.bytes = received_bytes_;
        return;
    }
    void *const whole = stage(entry.bytes);
    pack_values(whole, entry.tensor);
    copy_bytes(whole, entry.source, received_bytes_);
    entry.source = whole;
}

void Buffers::run_copies()
{
    if (received_bytes_ < copies_[0].bytes) shorten(copies_[0]);
    for (const Copy &entry : copies_) {
        if (entry.target)
            copy_bytes(entry.target, entry.source, entry.bytes);
        else
            unpack_values(entry.tensor, entry.source);
    }
}

} // namespace hocket
