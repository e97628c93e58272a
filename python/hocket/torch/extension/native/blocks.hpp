// SPDX-License-Identifier: Apache-2.0
// Checks and counts for arguments that hold one block per rank.
#pragma once

#include "operation.hpp"
#include "types.hpp"

namespace hocket {

// Throws unless `whole` has `ranks` times the elements of `block`.
inline void check_whole(const Operation &op, const at::Tensor &whole, const char *whole_name,
                        const at::Tensor &block, const char *block_name, int ranks)
{
    check_tensors(op, whole, whole);
    check_tensors(op, block, whole);
    if (whole.numel() != block.numel() * ranks)
        op.fail(HK_INVALID, "the ", whole_name, " has ", whole.numel(), " elements, it needs ",
                ranks, " times the ", block.numel(), " of the ", block_name);
}

// Throws unless there is one block per rank, and this rank's has the size of `own`.
inline void check_blocks(const Operation &op, at::TensorList blocks, const char *blocks_name,
                         const at::Tensor &own, const char *own_name)
{
    op.check_one_per_rank(blocks);
    check_tensors(op, own, own);
    check_tensors(op, blocks, own);
    if (own.numel() != blocks[op.rank].numel())
        op.fail(HK_INVALID, "the ", own_name, " has ", own.numel(), " elements, this rank's ",
                blocks_name, " ", blocks[op.rank].numel(), ": make them equal");
}

// Returns the only list of a list of lists.
inline const Tensors &single_list(const Caller &caller, const TensorLists &lists)
{
    if (lists.size() != 1)
        caller.fail(HK_INVALID, lists.size(), " lists of tensors: pass one list");
    return lists[0];
}

// Returns how many of hocket's elements these have together.
inline size_t total_count(at::TensorList tensors, const ElementType &type)
{
    size_t count = 0;
    for (const at::Tensor &tensor : tensors)
        count += type.count(tensor);
    return count;
}

inline bool have_equal_sizes(at::TensorList blocks)
{
    return std::ranges::all_of(blocks, [&](auto &b) { return b.numel() == blocks[0].numel(); });
}

// Returns the count array of a vector operation.
inline const size_t *counts_of(Operation &op, at::TensorList blocks, const ElementType &type)
{
    size_t *counts = op.buffers().counts(blocks.size());
    for (size_t r = 0; r < blocks.size(); r++)
        counts[r] = type.count(blocks[r]);
    return counts;
}

// Returns where this rank's block begins in the whole, in bytes. The whole is one tensor of equal
// blocks, or has as many tensors for each rank as `block` has.
inline size_t own_offset(const Operation &op, at::TensorList whole, at::TensorList block)
{
    return whole.size() == 1 ? op.rank * block[0].nbytes()
                             : total_bytes(whole.slice(0, op.rank * block.size()));
}

// The buffers of an operation between a whole and this rank's block of it. In place, the block is
// at own_offset() in the whole. Any other overlap is resolved by a copy.
struct Transfer {
    const void *send;
    void *recv;
    const hk_options *layout = nullptr; // of an hk_tool_options, unless both are plain arrays

    // For an all_reduce, reduce or broadcast. With `in_order`, the result has no layout.
    static Transfer in_place(Operation &op, at::TensorList tensors, bool reads, bool writes,
                             bool in_order = false)
    {
        Buffers &buffers = op.buffers();
        const hk_tool_strides *order = nullptr;
        if (tensors.size() == 1 && !in_order)
            if (void *data = buffers.permuted(tensors[0], reads, writes, order))
                return {data, data, &buffers.store(hk_tool_options{.permutation = order})->base};
        void *data = !writes ? const_cast<void *>(buffers.input(tensors))
                     : reads ? buffers.input_output(op, tensors)
                             : buffers.output(op, tensors);
        return {data, data};
    }

    // For lists of one block per rank, or one list and this rank's block. Returns nothing unless
    // that saves staging a list.
    static std::optional<Transfer> scattered(Operation &op, at::TensorList inputs,
                                             at::TensorList outputs)
    {
        const bool scatters_inputs = can_scatter(inputs), scatters_outputs = can_scatter(outputs);
        if (!scatters_inputs && !scatters_outputs) return {};
        const at::Tensor &own_input = inputs[inputs.size() > 1 ? op.rank : 0],
                         &own_output = outputs[outputs.size() > 1 ? op.rank : 0];
        const bool in_place = inputs.size() != outputs.size() &&
                              are_same_block(own_input, own_output);
        if (!are_separate(outputs, inputs, in_place ? &own_input : nullptr)) return {};
        if (scatters_outputs && op.follows_message(outputs)) return {};
        Buffers &buffers = op.buffers();
        hk_tool_options layout{};
        void *recv = scatters_outputs
                         ? buffers.scattered(outputs, Access::write, layout.recv_displacements,
                                             in_place ? &own_output : nullptr)
                         : buffers.output(op, outputs);
        const void *send = scatters_inputs
                               ? buffers.scattered(inputs, Access::read, layout.send_displacements)
                               : buffers.input(inputs);
        return Transfer{send, recv, &buffers.store(layout)->base};
    }

    static Transfer to_list(Operation &op, const at::Tensor &block, at::TensorList list)
    {
        const std::optional<Transfer> direct = scattered(op, block, list);
        return direct ? *direct : to_whole(op, block, list);
    }

    static Transfer from_list(Operation &op, at::TensorList list, const at::Tensor &block)
    {
        const std::optional<Transfer> direct = scattered(op, list, block);
        return direct ? *direct : to_block(op, list, block);
    }

    static Transfer to_whole(Operation &op, at::TensorList block, at::TensorList whole)
    {
        // In place, a gather only reads this rank's tensor of a list.
        const auto is_block = [&](const at::Tensor &tensor) { return tensor.is_same(block[0]); };
        const bool in_place = block.size() == 1 && whole.size() > 1 && is_block(whole[op.rank]) &&
                              std::ranges::count_if(whole, is_block) == 1;
        char *recv = static_cast<char *>(
            op.buffers().output(op, whole, in_place ? &whole[op.rank] : nullptr));
        const void *own = recv + own_offset(op, whole, block);
        return {op.buffers().without_overlap(block, recv, total_bytes(whole), own), recv};
    }

    static Transfer to_block(Operation &op, at::TensorList whole, at::TensorList block)
    {
        char *recv = static_cast<char *>(op.buffers().output(op, block));
        const auto *in_place = reinterpret_cast<const void *>(reinterpret_cast<uintptr_t>(recv) -
                                                              own_offset(op, whole, block));
        return {op.buffers().without_overlap(whole, recv, total_bytes(block), in_place), recv};
    }
};

inline Tensors subset(at::TensorList tensors, c10::ArrayRef<size_t> indices)
{
    Tensors selected;
    for (const size_t i : indices)
        selected.push_back(tensors[i]);
    return selected;
}

// Issues one operation, or several as a group.
inline BaseWorkPtr issue_all(Operation &op, c10::ArrayRef<hk_call> calls)
{
    if (calls.size() == 1) return op.issue(calls[0]);
    return op.issue_group([&](hk_comm *comm, const hk_options *common, hk_request **) {
        for (hk_call call : calls) {
            const CallOptions options(common, call.options);
            op.untype_if_empty(call);
            call.size = sizeof call;
            call.comm = comm;
            call.options = options.get();
            if (const hk_status status = hk_run(&call)) return status;
        }
        return HK_OK;
    });
}

inline void check_pairs(const Operation &op, at::TensorList outputs, at::TensorList inputs)
{
    if (outputs.size() != inputs.size())
        op.fail(HK_INVALID, outputs.size(), " outputs for ", inputs.size(),
                " inputs: pass as many of each");
}

} // namespace hocket
