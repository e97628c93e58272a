// SPDX-License-Identifier: Apache-2.0
// A Backend's collectives that move data without reducing it.
#include "blocks.hpp"

namespace hocket {
namespace {

Tensors flatten(const TensorLists &lists)
{
    Tensors flat;
    for (const Tensors &list : lists)
        flat.insert(flat.end(), list.begin(), list.end());
    return flat;
}

// Gathers `inputs`, taken as one block, from every rank.
hk_call all_gather_call(const Transfer &data, at::TensorList inputs)
{
    const ElementType type = element_type(inputs[0].scalar_type());
    return {.send = data.send,
            .recv = data.recv,
            .count = total_count(inputs, type),
            .dtype = type.dtype,
            .operation = HK_ALL_GATHER,
            .options = data.layout};
}

// Gathers each of `inputs`, which have one type, into its own tensor of `outputs`.
hk_call packed_all_gather_call(Operation &op, at::TensorList outputs, at::TensorList inputs,
                               int ranks)
{
    if (inputs.size() == 1) return all_gather_call(Transfer::to_whole(op, inputs, outputs), inputs);
    void *recv = op.buffers().interleaved_output(op, outputs, inputs, ranks);
    return all_gather_call({op.buffers().input(inputs), recv}, inputs);
}

// Returns whether dimension 0 of each tensor splits evenly among the ranks, as Gloo requires.
bool have_whole_rows(at::TensorList tensors, int ranks)
{
    return std::all_of(tensors.begin(), tensors.end(), [&](const at::Tensor &tensor) {
        return tensor.dim() && tensor.size(0) % ranks == 0;
    });
}

// Throws unless all of `tensors` have the type and the number of elements of `like`.
void check_like(const Operation &op, at::TensorList tensors, const at::Tensor &like)
{
    check_tensors(op, tensors, like);
    for (const at::Tensor &tensor : tensors)
        if (tensor.numel() != like.numel())
            op.fail(HK_INVALID, "tensors of ", like.numel(), " and ", tensor.numel(),
                    " elements: make them equal");
}

// Returns the elements for each rank: rows of dimension 0, split evenly or as given.
const size_t *split_counts(Operation &op, const at::Tensor &tensor, const char *side,
                           c10::IntArrayRef splits, const ElementType &type, int ranks)
{
    const int64_t rows = tensor.dim() ? tensor.size(0) : 1;
    const bool in_range = std::all_of(splits.begin(), splits.end(),
                                      [&](int64_t split) { return split >= 0 && split <= rows; });
    if (splits.empty() && rows % ranks)
        op.fail(HK_INVALID, rows, " rows of the ", side, " are not split evenly by ", ranks,
                " ranks: pass split sizes");
    if (!splits.empty() && (splits.size() != static_cast<size_t>(ranks) || !in_range ||
                            c10::sum_integers(splits) != rows))
        op.fail(HK_INVALID, "the ", side, "'s splits ", splits, " are to be ", ranks,
                " numbers with sum ", rows);
    size_t *counts = op.buffers().counts(ranks);
    const size_t per_row = rows ? type.count(tensor) / rows : 0;
    for (int r = 0; r < ranks; r++)
        counts[r] = (splits.empty() ? rows / ranks : splits[r]) * per_row;
    return counts;
}

// Only the root has outputs.
Transfer gather_buffers(Operation &op, const at::Tensor &input, at::TensorList outputs, int root)
{
    if (root == op.rank) return Transfer::to_list(op, input, outputs);
    return {op.buffers().input(input), nullptr};
}

// all_to_all cannot be in place.
Transfer exchange_buffers(Operation &op, at::TensorList outputs, at::TensorList inputs)
{
    if (const auto direct = Transfer::scattered(op, inputs, outputs)) return *direct;
    void *recv = op.buffers().output(op, outputs);
    return {op.buffers().without_overlap(inputs, recv, total_bytes(outputs), nullptr), recv};
}

BaseWorkPtr issue_all_to_all_v(Operation &op, const Transfer &data, const size_t *send_counts,
                               const size_t *recv_counts, hk_dtype dtype)
{
    return op.issue([&](hk_comm *comm, const hk_options *options, hk_request **request) {
        return hk_all_to_all_v(data.send, send_counts, nullptr, data.recv, recv_counts, nullptr,
                               dtype, comm, CallOptions(options, data.layout).get(), request);
    });
}

} // namespace

BaseWorkPtr Backend::broadcast(Tensors &tensors, const c10d::BroadcastOptions &options)
{
    Operation op(*this, "broadcast", c10d::OpType::BROADCAST, tensors, tensors, options);
    if (options.rootTensor < 0 || static_cast<size_t>(options.rootTensor) >= tensors.size())
        op.fail(HK_INVALID, "rootTensor is ", options.rootTensor, ", but the list has ",
                tensors.size(), " tensors");
    const at::Tensor &tensor = tensors[options.rootTensor];
    check_like(op, tensors, tensor);
    check_writable(op, tensor); // on every rank, so that all refuse the call
    const ElementType type = element_type(tensor.scalar_type());
    const int root = op.checked_root(options.rootRank);
    // In place, the root's buffer is only read.
    const Transfer data = Transfer::in_place(op, tensor, root == rank_, root != rank_,
                                             /*in_order=*/tensors.size() > 1);
    for (const at::Tensor &other : tensors)
        if (&other != &tensor) op.buffers().copy_later(op, data.recv, other);
    return op.issue({.send = data.send,
                     .recv = data.recv,
                     .count = type.count(tensor),
                     .dtype = type.dtype,
                     .root = root,
                     .operation = HK_BROADCAST,
                     .options = data.layout});
}

BaseWorkPtr Backend::allgather(TensorLists &output_lists, Tensors &inputs,
                               const c10d::AllgatherOptions &options)
{
    const Tensors outputs = flatten(output_lists);
    Operation op(*this, "all_gather", c10d::OpType::ALLGATHER, inputs, outputs, options);
    if (inputs.empty() || output_lists.size() != inputs.size())
        op.fail(HK_INVALID, output_lists.size(), " output lists for ", inputs.size(),
                " inputs: pass one list per input");
    if (inputs.size() > 1) {
        // As in Gloo, each list receives all inputs of all ranks.
        const size_t length = inputs.size() * size_;
        op.work().row_length = static_cast<int64_t>(length);
        for (const Tensors &list : output_lists)
            if (list.size() != length)
                op.fail(HK_INVALID, "a list of ", list.size(), " outputs: pass ", length,
                        ", one per rank and input");
        check_like(op, inputs, inputs[0]);
        check_like(op, outputs, inputs[0]);
        const hk_call call = all_gather_call(Transfer::to_whole(op, inputs, output_lists[0]),
                                             inputs);
        for (size_t i = 1; i < output_lists.size(); i++)
            op.buffers().copy_later(op, call.recv, output_lists[i]);
        return op.issue(call);
    }
    const at::Tensor &input = inputs[0];
    check_blocks(op, outputs, "output", input, "input");
    const Transfer data = Transfer::to_list(op, input, outputs);
    if (have_equal_sizes(outputs)) return op.issue(all_gather_call(data, input));
    const ElementType type = element_type(input.scalar_type());
    const size_t *counts = counts_of(op, outputs, type);
    return op.issue([&](hk_comm *comm, const hk_options *options, hk_request **request) {
        return hk_all_gather_v(data.send, data.recv, counts, nullptr, type.dtype, comm,
                               CallOptions(options, data.layout).get(), request);
    });
}

// output_lists[r][i] receives inputs[i] of rank r.
BaseWorkPtr Backend::allgather_coalesced(TensorLists &output_lists, Tensors &inputs,
                                         const c10d::AllgatherOptions &options)
{
    const Tensors outputs = flatten(output_lists);
    Operation op(*this, "all_gather", c10d::OpType::ALLGATHER_COALESCED, inputs, outputs, options);
    for (const Tensors &list : output_lists)
        check_pairs(op, list, inputs);
    if (behavior.results_by_rank && size_ > 1)
        op.work().row_length = static_cast<int64_t>(inputs.size());
    for (size_t i = 0; i < inputs.size(); i++) {
        Tensors column;
        for (const Tensors &list : output_lists)
            column.push_back(list[i]);
        check_blocks(op, column, "output", inputs[i], "input");
        check_like(op, column, inputs[i]);
    }
    c10::SmallVector<hk_call, 4> calls;
    const auto plan = op.plan_packing(inputs, size_);
    const Tensors targets = op.buffers().without_aliases(op, outputs, inputs);
    for (const auto &indices : plan) {
        TensorLists rows;
        for (int r = 0; r < size_; r++)
            rows.push_back(subset(at::TensorList(targets).slice(r * inputs.size()), indices));
        const Tensors own = subset(inputs, indices);
        calls.push_back(all_gather_call(Transfer::to_whole(op, own, flatten(rows)), own));
    }
    return issue_all(op, calls);
}

BaseWorkPtr Backend::_allgather_base(at::Tensor &output, at::Tensor &input,
                                     const c10d::AllgatherOptions &options)
{
    Operation op(*this, "all_gather", c10d::OpType::_ALLGATHER_BASE, input, output, options);
    check_whole(op, output, "output", input, "input", size_);
    if (behavior.results_by_rank && have_whole_rows(output, size_)) op.work().chunks = size_;
    return op.issue(all_gather_call(Transfer::to_whole(op, input, output), input));
}

BaseWorkPtr Backend::allgather_into_tensor_coalesced(Tensors &outputs, Tensors &inputs,
                                                     const c10d::AllgatherOptions &options)
{
    Operation op(*this, "all_gather", c10d::OpType::ALLGATHER_COALESCED, inputs, outputs, options);
    check_pairs(op, outputs, inputs);
    const int chunks = have_whole_rows(outputs, size_) ? size_ : 1;
    if (behavior.results_by_rank && chunks > 1) {
        op.work().chunks = size_;
        op.work().row_length = static_cast<int64_t>(outputs.size());
    }
    for (size_t i = 0; i < inputs.size(); i++)
        check_whole(op, outputs[i], "output", inputs[i], "input", size_);
    c10::SmallVector<hk_call, 4> calls;
    const auto plan = op.plan_packing(outputs);
    const Tensors targets = op.buffers().without_aliases(op, outputs, inputs, chunks);
    for (const auto &indices : plan)
        calls.push_back(
            packed_all_gather_call(op, subset(targets, indices), subset(inputs, indices), size_));
    return issue_all(op, calls);
}

BaseWorkPtr Backend::gather(TensorLists &output_lists, Tensors &inputs,
                            const c10d::GatherOptions &options)
{
    const Tensors outputs = options.rootRank == rank_ ? flatten(output_lists) : Tensors();
    Operation op(*this, "gather", c10d::OpType::GATHER, inputs, outputs, options);
    op.check_single(inputs, "inputs");
    const at::Tensor &input = inputs[0];
    const ElementType type = op.own_count_type();
    const int root = op.checked_root(options.rootRank);
    if (root == rank_) check_blocks(op, outputs, "output", input, "input");
    const Transfer data = gather_buffers(op, input, outputs, root);
    const size_t *counts = root == rank_ ? counts_of(op, outputs, type) : nullptr;
    return op.issue([&](hk_comm *comm, const hk_options *options, hk_request **request) {
        return hk_gather_v(data.send, type.count(input), data.recv, counts, nullptr, type.dtype,
                           root, comm, CallOptions(options, data.layout).get(), request);
    });
}

#if HOCKET_HAS_GATHER_SINGLE
BaseWorkPtr Backend::gather_single(at::Tensor &output, at::Tensor &input,
                                   const c10d::GatherOptions &options)
{
    Operation op(*this, "gather", c10d::OpType::GATHER, input, output, options);
    check_tensors(op, input, input);
    const ElementType type = element_type(input.scalar_type());
    const int root = op.checked_root(options.rootRank);
    if (root == rank_) check_whole(op, output, "output", input, "input", size_);
    const Transfer data = gather_buffers(op, input, output, root);
    return op.issue({.send = data.send,
                     .recv = data.recv,
                     .count = type.count(input),
                     .dtype = type.dtype,
                     .root = root,
                     .operation = HK_GATHER});
}
#endif

BaseWorkPtr Backend::scatter(Tensors &outputs, TensorLists &input_lists,
                             const c10d::ScatterOptions &options)
{
    const Tensors inputs = options.rootRank == rank_ ? flatten(input_lists) : Tensors();
    Operation op(*this, "scatter", c10d::OpType::SCATTER, inputs, outputs, options);
    op.check_single(outputs, "outputs");
    const at::Tensor &output = outputs[0];
    const ElementType type = op.own_count_type();
    const int root = op.checked_root(options.rootRank);
    Transfer data{};
    const size_t *counts = nullptr;
    if (root == rank_) {
        check_blocks(op, inputs, "input", output, "output");
        data = Transfer::from_list(op, inputs, output);
        counts = counts_of(op, inputs, type);
    } else {
        data.recv = op.buffers().output(op, output);
    }
    return op.issue([&](hk_comm *comm, const hk_options *options, hk_request **request) {
        return hk_scatter_v(data.send, counts, nullptr, data.recv, type.count(output), type.dtype,
                            root, comm, CallOptions(options, data.layout).get(), request);
    });
}

BaseWorkPtr Backend::alltoall_base(at::Tensor &output, at::Tensor &input,
                                   std::vector<int64_t> &output_splits,
                                   std::vector<int64_t> &input_splits,
                                   const c10d::AllToAllOptions &options)
{
    Operation op(*this, "all_to_all", c10d::OpType::ALLTOALL_BASE, input, output, options);
    const ElementType type = op.own_count_type();
    const size_t *send_counts = split_counts(op, input, "input", input_splits, type, size_);
    const Transfer data = exchange_buffers(op, output, input);
    // With Gloo, other ranks may pass split sizes where this one does not.
    if (!behavior.optional_splits && output_splits.empty() && input_splits.empty() &&
        input.numel() == output.numel())
        return op.issue({.send = data.send,
                         .recv = data.recv,
                         .count = send_counts[0],
                         .dtype = type.dtype,
                         .operation = HK_ALL_TO_ALL});
    const size_t *recv_counts = split_counts(op, output, "output", output_splits, type, size_);
    return issue_all_to_all_v(op, data, send_counts, recv_counts, type.dtype);
}

BaseWorkPtr Backend::alltoall(Tensors &outputs, Tensors &inputs,
                              const c10d::AllToAllOptions &options)
{
    Operation op(*this, "all_to_all", c10d::OpType::ALLTOALL, inputs, outputs, options);
    op.check_one_per_rank(outputs);
    op.check_one_per_rank(inputs);
    const ElementType type = op.own_count_type();
    return issue_all_to_all_v(op, exchange_buffers(op, outputs, inputs),
                              counts_of(op, inputs, type), counts_of(op, outputs, type),
                              type.dtype);
}

} // namespace hocket
