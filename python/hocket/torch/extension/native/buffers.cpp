// SPDX-License-Identifier: Apache-2.0
// Chooses the memory that the library gets for an operation's tensors, and stages them.
#include "buffers.hpp"

#include "operation.hpp"

namespace hocket {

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

} // namespace hocket
