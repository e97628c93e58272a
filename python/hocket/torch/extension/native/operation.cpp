// SPDX-License-Identifier: Apache-2.0
#include "operation.hpp"

#include "call_site.hpp"
#include "device.hpp"
#include "flight_recorder.hpp"
#include "future_threads.hpp"

namespace hocket {
namespace {

// With more pending operations, an index finds those that use some memory.
constexpr size_t max_scanned_works = 16;

c10::Device device_of_first(at::TensorList inputs, at::TensorList outputs)
{
    const at::TensorList tensors = inputs.empty() ? outputs : inputs;
    return tensors.empty() || tensors[0].is_cpu() ? c10::Device(c10::kCPU) : tensors[0].device();
}

// The library sees bool and all of torch's float8 types as u8, so the ranks also compare this.
int tag_of_types(at::TensorList inputs, at::TensorList outputs, bool ignores_empty)
{
    for (const at::TensorList tensors : {inputs, outputs})
        for (const at::Tensor &tensor : tensors)
            if (const at::ScalarType type = tensor.scalar_type();
                (type == at::kBool || c10::isFloat8Type(type)) &&
                (tensor.numel() || !ignores_empty))
                return static_cast<int>(type) << 9;
    return 0;
}

} // namespace

Operation::Operation(Backend &backend, const char *name, c10d::OpType type, at::TensorList inputs,
                     at::TensorList outputs, Mode mode)
    : Caller{backend.getRank(), name, device_of_first(inputs, outputs)}, backend_(backend),
      communicator_(backend.communicator()), inputs_(inputs), outputs_(outputs), mode_(mode),
      is_coalesced_(backend.coalescing_threads && backend.is_coalescing()),
      event_(backend.behavior.name, name, inputs),
      work_(c10::make_intrusive<Work>(communicator_, type, outputs.vec()))
{
    work_->buffers.begin(*this);
    if (communicator_->has_staged_accesses()) find_earlier();
}

void Operation::set_envelope(int peer, int tag)
{
    if (backend_.behavior.independent_messages && device.is_cpu())
        work_->envelope.emplace(work_->retrieveOpType(), peer, tag);
}

void Operation::find_earlier()
{
    if (std::exchange(has_found_earlier_, true) || communicator_->is_inherited()) return;
    earlier_count_ = communicator_->pending_count();
    if (earlier_count_ <= max_scanned_works) earlier_ = communicator_->pending();
}

const std::vector<WorkPtr> &Operation::earlier_near(const MemoryAccess &access)
{
    if (earlier_count_ > max_scanned_works) earlier_ = communicator_->pending_near(access);
    return earlier_;
}

bool Operation::follows_message(at::TensorList tensors)
{
    if (backend_.behavior.independent_messages) return false;
    find_earlier();
    for (const at::Tensor &tensor : tensors) {
        if (!earlier_count_ || !tensor.numel()) continue;
        const MemoryAccess access(tensor, Access::staged_write);
        for (const WorkPtr &work : earlier_near(access))
            if (work->is_point_to_point() && work->accesses.find_conflict(access)) return true;
    }
    return false;
}

void Operation::order(MemoryAccess access)
{
    if (!needs_order(access.kind())) return;
    const std::vector<WorkPtr> &earlier = earlier_near(access);
    for (auto work = earlier.rbegin(); work != earlier.rend(); ++work) {
        const MemoryAccess *other = (*work)->accesses.find_conflict(access);
        if (!other) continue;
        if ((*work)->envelope != work_->envelope) {
            // An output that has already arrived must not be written after this access.
            if ((*work)->needs_copy_back()) (*work)->test();
            continue;
        }
        work_->follow(*work);
        // A staged write only comes at the end, so the peers need not wait for it.
        if (access.kind() != Access::staged_write) work_->close_gate();
        if (other->overwrites(access)) break;
    }
    work_->accesses.add(std::move(access));
}

std::vector<std::vector<size_t>> Operation::plan_packing(at::TensorList tensors, size_t copies,
                                                         bool sums)
{
    c10::SmallVector<hk_tool_packing, 16> plan;
    plan.reserve(tensors.size());
    for (const at::Tensor &tensor : tensors) {
        check_tensors(*this, tensor, tensor);
        const size_t bytes = device.is_cpu() ? tensor.nbytes() : 0; // so a GPU packs nothing
        plan.push_back({bytes, static_cast<size_t>(tensor.scalar_type()), 0});
    }
    sizes_tag_ = hk_tool_plan_packing(plan.data(), plan.size(), copies, &communicator_->routes,
                                      backend_.getSize(), sums);
    std::vector<std::vector<size_t>> calls;
    for (size_t i = 0; i < plan.size(); i++) {
        if (plan[i].call == calls.size()) calls.emplace_back();
        calls[plan[i].call].push_back(i);
    }
    if (calls.size() < tensors.size()) communicator_->has_packed = true;
    return calls;
}

void Operation::check_single(at::TensorList tensors, const char *argument) const
{
    if (tensors.size() != 1)
        fail(HK_INVALID, "the list of ", argument, " has ", tensors.size(), " tensors: pass one");
}

void Operation::check_one_per_rank(at::TensorList tensors) const
{
    if (tensors.size() != static_cast<size_t>(backend_.getSize()))
        fail(HK_INVALID, "a list of ", tensors.size(), " tensors for ", backend_.getSize(),
             " ranks: pass one per rank");
}

int Operation::checked_root(int64_t root) const
{
    if (root < 0 || root >= backend_.getSize())
        fail(HK_INVALID, "root ", root, " is not a rank of this group (0 to ",
             backend_.getSize() - 1, ")");
    return static_cast<int>(root);
}

ElementType Operation::own_count_type()
{
    ignores_empty_types = backend_.behavior.untyped_empty_tensors;
    const at::Tensor *like = inputs_.empty() ? outputs_.data() : inputs_.data();
    for (const at::TensorList tensors : {inputs_, outputs_})
        for (const at::Tensor &tensor : tensors)
            if (!like->numel() && tensor.numel()) like = &tensor;
    check_tensors(*this, inputs_, *like);
    check_tensors(*this, outputs_, *like);
    return element_type(like->scalar_type());
}

void Operation::untype_if_empty(hk_call &call) const
{
    if (call.count || !backend_.behavior.untyped_empty_tensors) return;
    call.dtype = HK_U8;
    if (call.op) call.op = HK_SUM;
}

BaseWorkPtr Operation::issue(Issue call)
{
    Communicator &communicator = *communicator_;
    Work &work = *work_;
    const bool is_profiled = event_.may_outlive_call() && (mode_.async || is_coalesced_);
    earlier_.clear();
    {
        const Communicator::Use use(communicator);
        communicator.release_finished();
        hk_options options = HK_OPTIONS_INIT;
        if (mode_.timeout.count() >= 0) options.timeout_us = to_timeout_us(mode_.timeout);
        if (!device.is_cpu()) {
            options.stream = current_stream_handle(device);
            if (rank == 0) print_gpu_notice(backend_.behavior.cpu_only_setting.c_str());
        }
        for (const at::Tensor &tensor : inputs_)
            work.bytes += tensor.nbytes();
        work.sequence_number = ++backend_.sequence_number;
        if (!work.is_point_to_point())
            work.record_id = FlightRecorder::instance().record(
                backend_.number, operation, ++backend_.collective_number, work.sequence_number,
                options.timeout_us ? options.timeout_us : communicator.timeout_us.load(), inputs_,
                outputs_);
        std::unique_lock lock(communicator.issue_mutex, std::defer_lock);
        if (!work.is_point_to_point()) {
            lock.lock();
            const int types_tag = tag_of_types(inputs_, outputs_,
                                               backend_.behavior.untyped_empty_tensors);
            if (types_tag) communicator.has_type_tags = true;
            options.tag = communicator.order.next_tag() ^ sizes_tag_ ^ types_tag;
        }
        if (work.is_gated()) work.use_gate(options);
        record_call_site(communicator.comm, inputs_);
        const bool has_options = options.timeout_us || options.stream || options.tag ||
                                 options.after;
        const hk_status status = call(communicator.comm, has_options ? &options : nullptr,
                                      &work.request);
        if (lock) lock.unlock();
        if (status && !work.request) {
            if (work.record_id) FlightRecorder::instance().retire(work.record_id, false);
            work.buffers.leak_if_gpu_busy(communicator.comm);
            throw communicator.error(status);
        }
        if (is_profiled) work.profiler_event.emplace(std::move(event_));
        work.start();
    }
    // As in Gloo, the event of a send or receive may last until it is waited for.
    if (is_profiled && work.is_collective()) FutureThreads::instance().add(work_);
    if (((mode_.async || is_coalesced_) && work.needs_copy_back()) || work.is_gated())
        communicator.start_polling();
    if (is_coalesced_) return backend_.coalesce(std::move(work_));
    if (!mode_.async) work.wait(kNoTimeout);
    return std::move(work_);
}

BaseWorkPtr Operation::issue(hk_call call)
{
    untype_if_empty(call);
    return issue([&](hk_comm *comm, const hk_options *common, hk_request **request) {
        const CallOptions options(common, call.options);
        call.size = sizeof call;
        call.try_now = !mode_.async && !is_coalesced_;
        call.comm = comm;
        call.options = options.get();
        const hk_status status = hk_run(&call);
        *request = call.request;
        return status;
    });
}

BaseWorkPtr Operation::issue_group(Issue calls)
{
    // The operations before a refused one are in flight, so their Work must start in any case.
    std::optional<Error> refusal;
    BaseWorkPtr work = issue([&](hk_comm *comm, const hk_options *options, hk_request **request) {
        if (const hk_status status = hk_group_start(comm)) return status;
        if (const hk_status status = calls(comm, options, nullptr))
            refusal = communicator_->error(status);
        return hk_group_end(comm, request);
    });
    if (refusal) throw *refusal;
    return work;
}

} // namespace hocket
