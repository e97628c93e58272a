// SPDX-License-Identifier: Apache-2.0
// A Backend's reducing collectives.
#include "blocks.hpp"

#include <ATen/ops/maximum.h>
#include <ATen/ops/minimum.h>

namespace hocket {
namespace {

// Reduces the tensors as one vector. With `in_order`, `recv` is a plain array.
hk_call all_reduce_call(Operation &op, at::TensorList tensors, const c10d::ReduceOp &reduce_op,
                        bool in_order = false)
{
    check_tensors(op, tensors, tensors[0]);
    const Reduction type = reduction(op, tensors[0].scalar_type(), reduce_op);
    const Transfer data = Transfer::in_place(op, tensors, true, true, in_order);
    return {.send = data.send,
            .recv = data.recv,
            .count = total_count(tensors, type),
            .dtype = type.dtype,
            .op = type.op,
            .operation = HK_ALL_REDUCE,
            .options = data.layout};
}

// `inputs` is the whole of one output, or has a whole of the same type for each of several.
Transfer reduce_scatter_buffers(Operation &op, at::TensorList outputs, at::TensorList inputs,
                                int ranks)
{
    if (outputs.size() > 1)
        return {op.buffers().interleaved_input(inputs, ranks), op.buffers().output(op, outputs)};
    return op.outlives_inputs() ? Transfer::to_block(op, inputs, outputs)
                                : Transfer::from_list(op, inputs, outputs[0]);
}

hk_call reduce_scatter_call(Operation &op, at::TensorList outputs, at::TensorList inputs, int ranks,
                            const c10d::ReduceOp &reduce_op)
{
    const Reduction type = reduction(op, outputs[0].scalar_type(), reduce_op);
    const auto [send, recv, layout] = reduce_scatter_buffers(op, outputs, inputs, ranks);
    return {.send = send,
            .recv = recv,
            .count = total_count(outputs, type),
            .dtype = type.dtype,
            .op = type.op,
            .operation = HK_REDUCE_SCATTER,
            .options = layout};
}

// Returns the reduction of this rank's tensors. For AVG that is their sum, as in Gloo.
at::Tensor reduce_locally(at::TensorList tensors, c10d::ReduceOp::RedOpType op)
{
    using Op = c10d::ReduceOp;
    const InternalDispatch guard;
    at::Tensor result = tensors[0];
    for (const at::Tensor &next : tensors.slice(1))
        result = op == Op::PRODUCT ? result.mul(next)
                 : op == Op::MIN   ? at::minimum(result, next)
                 : op == Op::MAX   ? at::maximum(result, next)
                 : op == Op::BAND  ? result.bitwise_and(next)
                 : op == Op::BOR   ? result.bitwise_or(next)
                 : op == Op::BXOR  ? result.bitwise_xor(next)
                                   : result.add(next);
    return result;
}

using EncodedCalls = c10::SmallVector<std::pair<hk_call, hk_options>, 2>;

BaseWorkPtr issue_encoded(Operation &op, EncodedCalls &calls)
{
    return op.issue_group([&](hk_comm *comm, const hk_options *common, hk_request **) {
        for (auto &[call, options] : calls) {
            options.stream = copy_options(common).stream;
            options.tag = copy_options(common).tag;
            options.after = copy_options(common).after;
            options.after_count = copy_options(common).after_count;
            const auto reduce = call.operation == HK_ALL_REDUCE ? hk_all_reduce : hk_reduce_scatter;
            if (const hk_status status = reduce(call.send, call.recv, call.count, call.dtype,
                                                call.op, comm, &options, nullptr))
                return status;
        }
        return HK_OK;
    });
}

} // namespace

BaseWorkPtr Backend::allreduce(Tensors &tensors, const c10d::AllreduceOptions &options)
{
    if (tensors.empty()) Caller{rank_, "all_reduce"}.fail(HK_INVALID, "no tensors: pass one");
    if (tensors[0].is_sparse()) return allreduce_sparse(tensors, options);
    if (options.asyncOp &&
        (watches_buckets || tensors[0].numel() * tensors[0].element_size() >= min_watched_bytes))
        watch_bucket(tensors[0]);
    Operation op(*this, "all_reduce", c10d::OpType::ALLREDUCE, tensors, tensors, options);
    if (tensors.size() == 1) return op.issue(all_reduce_call(op, tensors[0], options.reduceOp));
    // As in Gloo, each tensor receives the reduction of all tensors of all ranks.
    check_tensors(op, tensors, tensors[0]);
    for (const at::Tensor &tensor : tensors)
        if (tensor.sizes() != tensors[0].sizes())
            op.fail(HK_INVALID, "tensors of shapes ", tensors[0].sizes(), " and ", tensor.sizes(),
                    ": call allreduce_coalesced to reduce each by itself");
    reduction(op, tensors[0].scalar_type(), options.reduceOp);
    const at::Tensor local = op.buffers().combined(
        tensors,
        [kind = options.reduceOp.op_](at::TensorList all) { return reduce_locally(all, kind); });
    const hk_call call = all_reduce_call(op, local, options.reduceOp, /*in_order=*/true);
    for (const at::Tensor &tensor : tensors)
        op.buffers().copy_later(op, call.recv, tensor);
    return op.issue(call);
}

BaseWorkPtr Backend::allreduce_coalesced(Tensors &tensors,
                                         const c10d::AllreduceCoalescedOptions &options)
{
    Operation op(*this, "all_reduce", c10d::OpType::ALLREDUCE_COALESCED, tensors, tensors, options);
    c10::SmallVector<hk_call, 4> calls;
    const auto plan = op.plan_packing(tensors, 1, /*sums=*/true);
    // A single collective already reads all tensors first, and writes them in order.
    const Tensors targets = plan.size() > 1 ? op.buffers().without_aliases(op, tensors, tensors)
                                            : tensors;
    for (const auto &indices : plan)
        calls.push_back(all_reduce_call(op, subset(targets, indices), options.reduceOp));
    return issue_all(op, calls);
}

BaseWorkPtr Backend::reduce_parts(const std::vector<Part> &parts, const at::Tensor &result,
                                  const at::Tensor &whole, const c10d::AllreduceOptions &common)
{
    const bool scatters = whole.numel() > result.numel();
    Operation op(*this, scatters ? "reduce_scatter" : "all_reduce",
                 scatters ? c10d::OpType::_REDUCE_SCATTER_BASE : c10d::OpType::ALLREDUCE, whole,
                 result, common);
    EncodedCalls calls;
    for (const auto &[output, input, wire, algorithm, residual, targets] : parts) {
        hk_options options = HK_OPTIONS_INIT;
        options.wire = wire.c_str();
        if (algorithm) options.algorithm = algorithm->c_str();
        if (residual && residual->numel()) options.residual = op.buffers().residual(op, *residual);
        if (scatters) check_whole(op, input, "input", output, "output", size_);
        calls.emplace_back(scatters
                               ? reduce_scatter_call(op, output, input, size_, common.reduceOp)
                               : all_reduce_call(op, output, common.reduceOp, /*in_order=*/true),
                           options);
        op.buffers().copy_later(op, calls.back().first.recv, targets);
    }
    return issue_encoded(op, calls);
}

BaseWorkPtr Backend::reduce(Tensors &tensors, const c10d::ReduceOptions &options)
{
    Operation op(*this, "reduce", c10d::OpType::REDUCE, tensors, tensors, options);
    op.check_single(tensors, "tensors");
    const at::Tensor &tensor = tensors[0];
    check_tensors(op, tensor, tensor);
    check_writable(op, tensor); // on every rank, so that all refuse the call
    const Reduction type = reduction(op, tensor.scalar_type(), options.reduceOp);
    const int root = op.checked_root(options.rootRank);
    const Transfer data = Transfer::in_place(op, tensor, true, root == rank_);
    return op.issue({.send = data.send,
                     .recv = root == rank_ ? data.recv : nullptr,
                     .count = type.count(tensor),
                     .dtype = type.dtype,
                     .op = type.op,
                     .root = root,
                     .operation = HK_REDUCE,
                     .options = data.layout});
}

BaseWorkPtr Backend::reduce_scatter(Tensors &outputs, TensorLists &input_lists,
                                    const c10d::ReduceScatterOptions &options)
{
    const Tensors &inputs = single_list({rank_, "reduce_scatter"}, input_lists);
    Operation op(*this, "reduce_scatter", c10d::OpType::REDUCE_SCATTER, inputs, outputs, options);
    op.check_single(outputs, "outputs");
    const at::Tensor &output = outputs[0];
    check_blocks(op, inputs, "part", output, "output");
    if (have_equal_sizes(inputs))
        return op.issue(reduce_scatter_call(op, output, inputs, size_, options.reduceOp));
    const Reduction type = reduction(op, output.scalar_type(), options.reduceOp);
    const Transfer data = reduce_scatter_buffers(op, output, inputs, size_);
    const size_t *counts = counts_of(op, inputs, type);
    return op.issue([&](hk_comm *comm, const hk_options *options, hk_request **request) {
        return hk_reduce_scatter_v(data.send, data.recv, counts, nullptr, type.dtype, type.op, comm,
                                   CallOptions(options, data.layout).get(), request);
    });
}

BaseWorkPtr Backend::_reduce_scatter_base(at::Tensor &output, at::Tensor &input,
                                          const c10d::ReduceScatterOptions &options)
{
    Operation op(*this, "reduce_scatter", c10d::OpType::_REDUCE_SCATTER_BASE, input, output,
                 options);
    check_whole(op, input, "input", output, "output", size_);
    return op.issue(reduce_scatter_call(op, output, input, size_, options.reduceOp));
}

BaseWorkPtr Backend::reduce_scatter_tensor_coalesced(Tensors &outputs, Tensors &inputs,
                                                     const c10d::ReduceScatterOptions &options)
{
    Operation op(*this, "reduce_scatter", reduce_scatter_coalesced_type, inputs, outputs, options);
    check_pairs(op, outputs, inputs);
    for (size_t i = 0; i < inputs.size(); i++)
        check_whole(op, inputs[i], "input", outputs[i], "output", size_);
    c10::SmallVector<hk_call, 4> calls;
    const auto plan = op.plan_packing(inputs, 1, /*sums=*/true);
    const Tensors targets = op.buffers().without_aliases(op, outputs, inputs);
    for (const auto &indices : plan)
        calls.push_back(reduce_scatter_call(op, subset(targets, indices), subset(inputs, indices),
                                            size_, options.reduceOp));
    return issue_all(op, calls);
}

} // namespace hocket
