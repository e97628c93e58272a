// SPDX-License-Identifier: Apache-2.0
// A Backend's settings, its barrier, and send and receive.
#include "backend.hpp"

#include "operation.hpp"
#include "types.hpp"

namespace hocket {
namespace {

std::atomic<int64_t> backends_created{0};

hk_options untimed(const hk_options *common, int tag)
{
    hk_options options = copy_options(common);
    options.timeout_us = UINT64_MAX; // until Work::wait
    options.tag = tag;
    return options;
}

} // namespace

uint64_t to_timeout_us(std::chrono::milliseconds timeout)
{
    return std::clamp<int64_t>(timeout.count(), 1, INT64_MAX / 1000) * 1000;
}

Backend::Backend(hk_comm *comm, int rank, int size, Behavior behavior,
                 std::chrono::milliseconds timeout)
    : c10d::Backend(rank, size), behavior(std::move(behavior)), number(backends_created++)
{
    set_communicator(comm, rank, size, timeout);
}

void Backend::set_communicator(hk_comm *comm, int rank, int size, std::chrono::milliseconds timeout)
{
#ifdef C10D_BACKEND_HAS_RECONFIGURE // they are constant before
    rank_ = rank;
    size_ = size;
#else
    TORCH_INTERNAL_ASSERT(rank == rank_ && size == size_);
#endif
    communicators_.push_back(std::make_shared<Communicator>(comm, rank, behavior));
    communicator_ = &communicators_.back();
    sequence_number = collective_number = 0; // as on a rank that has just joined
    Backend::setTimeout(timeout);
}

std::chrono::milliseconds Backend::timeout() const
{
    return std::chrono::milliseconds(communicator()->timeout_us / 1000);
}

void Backend::setTimeout(std::chrono::milliseconds timeout)
{
    Communicator &current = *communicator();
    current.timeout_us = to_timeout_us(timeout);
    if (!current.comm) return;
    const Communicator::Use use(current);
    hk_comm_set_timeout(current.comm, current.timeout_us, HK_FROM_START);
}

// Returns a copy, because ProcessGroup::splitGroup overwrites it.
c10::intrusive_ptr<c10d::Backend::Options> Backend::getBackendOptions()
{
    auto options = c10::make_intrusive<Options>(behavior.name, timeout());
    options->group_name = getGroupUid();
#if HOCKET_HAS_GROUP_DESC
    options->group_desc = getGroupDesc();
#endif
    return options;
}

void Backend::waitForPendingWorks()
{
    communicator()->finish(std::chrono::duration<double>(timeout()).count(), 0);
}

void Backend::abort()
{
    try {
        Communicator &current = *communicator();
        const Communicator::Use use(current);
        hk_comm_abort(current.comm);
    } catch (const Error &) { // not yet created, destroyed, or inherited through fork()
    }
}

BaseWorkPtr Backend::join(std::vector<WorkPtr> works, Tensors outputs)
{
    communicator()->check_process();
    auto work = c10::make_intrusive<Work>(communicator(), c10d::OpType::COALESCED,
                                          std::move(outputs));
    work->follow(std::move(works));
    work->start();
    return work;
}

WorkPtr Backend::defer(Tensors outputs, const Tensors &inputs)
{
    const std::shared_ptr<Communicator> &current = communicator();
    const Communicator::Use use(*current);
    auto work = c10::make_intrusive<Work>(current, c10d::OpType::ALLREDUCE, std::move(outputs));
    for (const at::Tensor &input : inputs)
        if (input.numel()) work->accesses.add({input, Access::staged_read});
    work->start_deferred();
    return work;
}

std::vector<WorkPtr> Backend::pending_writers(const Tensors &tensors)
{
    communicator()->check_process();
    std::vector<WorkPtr> works = communicator()->pending();
    std::erase_if(works, [&](const WorkPtr &work) {
        if (work->envelope) return true;
        return std::ranges::none_of(tensors, [&](const at::Tensor &tensor) {
            return tensor.numel() && work->accesses.find_conflict({tensor, Access::staged_read});
        });
    });
    return works;
}

// As in Gloo, it completes the collectives that were issued before it.
BaseWorkPtr Backend::barrier(const c10d::BarrierOptions &options)
{
    communicator()->check_process();
    Operation op(*this, "barrier", c10d::OpType::BARRIER, {}, {}, options);
    op.work().follow(communicator()->pending_collectives());
    return op.issue({.operation = HK_BARRIER});
}

BaseWorkPtr Backend::send(Tensors &tensors, int destination, int tag)
{
    Operation op(*this, "send", c10d::OpType::SEND, tensors, tensors, {});
    op.check_single(tensors, "inputs");
    check_tensors(op, tensors, tensors[0]);
    const ElementType type = element_type(tensors[0].scalar_type());
    op.set_envelope(destination, tag);
    const void *data = op.buffers().input(tensors);
    return op.issue([&](hk_comm *comm, const hk_options *common, hk_request **request) {
        const hk_options options = untimed(common, tag);
        return hk_send(data, type.count(tensors[0]), type.dtype, destination, comm, &options,
                       request);
    });
}

BaseWorkPtr Backend::recv(Tensors &tensors, int source, int tag)
{
    const bool from_any = source == HK_ANY_SOURCE;
    Operation op(*this, from_any ? "recvAnySource" : "recv",
                 from_any ? c10d::OpType::RECVANYSOURCE : c10d::OpType::RECV, tensors, tensors, {});
    op.check_single(tensors, "outputs");
    check_tensors(op, tensors, tensors[0]);
    const ElementType type = element_type(tensors[0].scalar_type());
    op.set_envelope(source, tag);
    void *data = op.buffers().output(op, tensors);
    op.work().source = source;
    return op.issue([&](hk_comm *comm, const hk_options *common, hk_request **request) {
        hk_options options = untimed(common, tag);
        if (from_any) options.source = &op.work().source;
        const size_t count = type.count(tensors[0]);
        if (!behavior.short_messages)
            return hk_recv(data, count, type.dtype, source, comm, &options, request);
        // With Gloo a message may be shorter, and leaves the rest of the tensor as it is.
        return hk_recv_max(data, count, type.dtype, source, op.buffers().received_bytes(), comm,
                           &options, request);
    });
}

BaseWorkPtr Backend::recvAnysource(Tensors &tensors, int tag)
{
    return recv(tensors, HK_ANY_SOURCE, tag);
}

} // namespace hocket
