// SPDX-License-Identifier: Apache-2.0
#include "work.hpp"

#include "device.hpp"
#include "flight_recorder.hpp"
#include "future_threads.hpp"

#include <c10/core/StreamGuard.h>
#include <c10/util/ScopeExit.h>
#include <hocket/unstable/ordering.h>
#include <torch/csrc/distributed/c10d/ProcessGroup.hpp>

namespace hocket {
namespace {

constexpr double slice_seconds = 0.1; // between two checks for Ctrl-C
constexpr double day_seconds = 86400; // the same for a thread that handles no signals
constexpr double forever = std::numeric_limits<double>::infinity();
// Completing a future in another thread takes about spin_seconds: longer than an operation of
// small_bytes, if the other ranks are there.
constexpr double spin_seconds = 100e-6;
constexpr size_t small_bytes = 64 << 10;
constexpr size_t max_polled_chain = 4;

double to_seconds(std::chrono::milliseconds timeout)
{
    return timeout == kNoTimeout ? forever : std::chrono::duration<double>(timeout).count();
}

// A future that knows its GPUs orders streams between its callbacks and its consumers.
std::vector<c10::Device> gpus_of(at::TensorList tensors)
{
    std::vector<c10::Device> gpus;
    for (const at::Tensor &tensor : tensors)
        if (!tensor.is_cpu()) gpus.push_back(tensor.device());
    return gpus;
}

} // namespace

double Stopwatch::seconds()
{
    const auto now = std::chrono::steady_clock::now();
    if (last_ != decltype(last_){})
        seconds_ += std::min(std::chrono::duration<double>(now - last_).count(), 0.25);
    last_ = now;
    return seconds_;
}

Work::Work(std::shared_ptr<Communicator> communicator, c10d::OpType type,
           std::vector<at::Tensor> outputs)
    : c10d::Work(communicator->rank, type), communicator_(std::move(communicator)),
      outputs_(std::move(outputs))
{}

void Work::follow(std::vector<WorkPtr> works)
{
    std::reverse(works.begin(), works.end());
    predecessors_ = std::move(works);
    has_predecessors_ = !predecessors_.empty();
}

void Work::follow(const WorkPtr &work)
{
    if (predecessors_.empty() || predecessors_.back() != work) predecessors_.push_back(work);
    has_predecessors_ = true;
    work->holds_back_ = true;
    work->try_update_request();
}

void Work::close_gate()
{
    if (gate_) return;
    if (const hk_status status = hk_event_create(&gate_))
        throw Error(status, hk_last_error(nullptr));
}

void Work::use_gate(hk_options &options)
{
    options.after = &gate_;
    options.after_count = 1;
    buffers.mark_stream();
}

// Without valid inputs it must not run, and only an abort releases its peers.
void Work::open_gate()
{
    is_gate_open_ = true;
    try {
        if (!predecessor_error_) buffers.copy_in();
    } catch (...) {
        const std::lock_guard lock(mutex_);
        predecessor_error_ = std::current_exception();
    }
    if (!predecessor_error_) {
        hk_event_record(gate_);
        return;
    }
    int has_failed = 0;
    hk_event *end = nullptr;
    if (request && !hk_request_event(request, &end)) hk_event_query(end, &has_failed);
    hk_event_destroy(end);
    if (request && !has_failed) hk_comm_abort(communicator_->comm);
}

void Work::start()
{
    if (!request && !has_predecessors_ && !buffers.release_targets(communicator_->comm, 0)) {
        settle(HK_OK);
        buffers.release();
        return;
    }
    accesses.seal(is_gated());
    needs_copy_back_ = buffers.needs_copy_back() || is_gated();
    const std::lock_guard lock(request_mutex_);
    position_ = communicator_->add(self());
}

void Work::start_deferred()
{
    is_deferred_ = true;
    accesses.seal(true);
    position_ = communicator_->add(self());
}

void Work::resolve(std::exception_ptr error)
{
    communicator_->remove(*position_);
    const std::lock_guard lock(mutex_);
    error_ = std::move(error);
    done_ = true;
    cv_.notify_all();
}

void Work::settle(hk_status status)
{
    if (status) {
        error_ = std::make_exception_ptr(communicator_->error(status));
        buffers.leak_if_gpu_busy(communicator_->comm);
    }
    if (predecessor_error_ && (!error_ || is_gated())) error_ = predecessor_error_;
    try {
        if (!error_) buffers.copy_back();
    } catch (...) {
        error_ = std::current_exception();
    }
    if (record_id) FlightRecorder::instance().retire(record_id, !error_);
    profiler_event.reset();
    done_ = true;
}

// Drops each predecessor once it is complete, so that a chain of barriers keeps nothing alive.
WorkPtr Work::unfinished_predecessor()
{
    for (;;) {
        WorkPtr oldest; // outlives the lock, since its end may take the GIL
        const std::lock_guard lock(mutex_);
        if (predecessors_.empty()) return {};
        oldest = predecessors_.back();
        if (!oldest->done_) return oldest;
        if (!predecessor_error_) predecessor_error_ = oldest->error_;
        predecessors_.pop_back();
    }
}

// Calls on one tensor form a chain of any length, so this does not recurse. A poll leaves the far
// end of a long chain to the polling thread.
bool Work::advance_predecessors(int64_t wait_us)
{
    std::vector<WorkPtr> path;
    for (Stopwatch stopwatch;;) {
        if (WorkPtr next = (path.empty() ? this : path.back().get())->unfinished_predecessor()) {
            if (wait_us == poll && path.size() == max_polled_chain) return false;
            path.push_back(std::move(next));
            continue;
        }
        if (path.empty()) return true;
        const int64_t left_us = wait_us - static_cast<int64_t>(stopwatch.seconds() * 1e6);
        if (!path.back()->advance(std::max(left_us, poll))) return false;
        path.pop_back();
    }
}

bool Work::advance(int64_t wait_us)
{
    if (done_) return true;
    if (is_deferred_) {
        std::unique_lock lock(mutex_);
        return cv_.wait_for(lock, std::chrono::microseconds(wait_us), [&] { return done_.load(); });
    }
    if (has_predecessors_ && !advance_predecessors(wait_us)) return false;
    std::unique_lock lock(request_mutex_, std::try_to_lock);
    if (!lock && (wait_us <= 0 || !lock.try_lock_for(std::chrono::microseconds(wait_us))))
        return done_;
    if (done_) return true;
    if (gate_ && !is_gate_open_) open_gate();
    update_request();
    int finished;
    hk_status status = wait_us == poll ? hk_test(&request, &finished)
                                       : hk_wait_for(&request, wait_us);
    if (request) return false;
    if (!status) status = buffers.release_targets(communicator_->comm, wait_us);
    if (status == HK_WAIT_EXPIRED) return false;
    settle(status);
    lock.unlock();
    // Dropping a storage may take the GIL.
    buffers.release();
    communicator_->remove(*position_);
    return true;
}

bool Work::wait_until(Stopwatch &stopwatch, double seconds)
{
    for (bool is_long = false;; is_long = true) {
        const double left = seconds < forever || is_long ? seconds - stopwatch.seconds() : forever;
        if (left <= 0) return test();
        const bool is_sliced = !is_long || left < forever || is_main_thread();
        const double slice = is_sliced ? std::min(left, slice_seconds) : day_seconds;
        const bool is_done = advance(static_cast<int64_t>(slice * 1e6));
        // Ctrl-C may have ended a long wait, through the clean-up of the late rank.
        if (!is_done || is_long) check_signals();
        if (is_done) return true;
    }
}

// Sets the timeout of a send or receive, and of those that this Work follows.
void Work::set_timeout(uint64_t timeout_us)
{
    if (!has_predecessors_ && !is_point_to_point()) return;
    std::vector<WorkPtr> found;
    std::set<const Work *> seen;
    for (size_t i = 0; i <= found.size(); i++) {
        Work &work = i ? *found[i - 1] : *this;
        if (work.is_point_to_point()) {
            work.new_timeout_us_ = timeout_us;
            work.try_update_request();
        }
        if (!work.has_predecessors_) continue;
        const std::lock_guard lock(work.mutex_);
        for (const WorkPtr &earlier : work.predecessors_)
            if (seen.insert(earlier.get()).second) found.push_back(earlier);
    }
}

// If another thread has the request, the next one to get it does this.
void Work::try_update_request()
{
    const std::unique_lock lock(request_mutex_, std::try_to_lock);
    if (lock) update_request();
}

void Work::update_request()
{
    if (holds_back_ && holds_back_.exchange(false)) hk_tool_request_holds_back(request);
    if (request && new_timeout_us_) hk_request_set_timeout(request, new_timeout_us_.exchange(0));
}

// As in Gloo, a send or receive has no timeout until it is waited for, and a timeout given to the
// wait replaces the group's.
void Work::block(std::chrono::milliseconds timeout)
{
    communicator_->check_process();
    const double seconds = to_seconds(timeout);
    const bool starts_timeout = timeout == kNoTimeout;
    if (starts_timeout) set_timeout(communicator_->timeout_us);
    waiter.store(pthread_self(), std::memory_order_relaxed);
    const auto leave = c10::make_scope_exit([this] { waiter.store(0, std::memory_order_relaxed); });
    try {
        if (Stopwatch stopwatch; wait_until(stopwatch, seconds)) return;
    } catch (...) {
        if (starts_timeout) set_timeout(UINT64_MAX);
        throw;
    }
    throw Error(HK_WAIT_EXPIRED, c10::str("rank ", rank_, ": the operation was not finished after ",
                                          seconds, " s; it continues"));
}

// After a wait, the future has its value. With Gloo its callbacks have run, too. A callback never
// waits for them, since they may include itself.
void Work::wait_for_future(double seconds)
{
    if (!has_future_ || communicator_->is_inherited()) return;
    const bool with_callbacks = communicator_->behavior.waits_for_callbacks &&
                                !FutureThreads::is_current();
    const auto is_ready = [&] { return with_callbacks ? callbacks_done_ : future_->completed(); };
    for (Stopwatch stopwatch; stopwatch.seconds() < seconds; check_signals()) {
        std::unique_lock lock(mutex_);
        // Nothing signals the moment between the value and the callbacks, so this polls.
        if (cv_.wait_for(lock, std::chrono::milliseconds(with_callbacks ? 100 : 1), is_ready))
            return;
    }
}

bool Work::wait(std::chrono::milliseconds timeout)
{
    if (!done_) block(timeout);
    communicator_->copy_back_finished(sequence_number);
    wait_for_future(to_seconds(timeout));
    if (c10d::allow_inflight_collective_as_graph_input()) c10d::unregister_work(self());
    if (error_) std::rethrow_exception(error_);
    return true;
}

std::vector<at::Tensor> Work::result()
{
    if (!chunks) return outputs_;
    const c10::impl::ExcludeDispatchKeyGuard guard(c10::python_ks);
    std::vector<at::Tensor> pieces;
    for (int i = 0; i < chunks; i++)
        for (const at::Tensor &output : outputs_)
            pieces.push_back(
                output.narrow(0, i * (output.size(0) / chunks), output.size(0) / chunks));
    return pieces;
}

int Work::sourceRank() const
{
    TORCH_CHECK(opType_ == c10d::OpType::RECV || opType_ == c10d::OpType::RECVANYSOURCE,
                "source_rank: this is not a receive");
    return done_ || opType_ == c10d::OpType::RECV ? source : -1;
}

// Tries to finish a small operation in the calling thread. Behind others it tries only once.
bool Work::spin()
{
    if (bytes > small_bytes) return false;
    for (Stopwatch stopwatch; !advance(0);)
        if (communicator_->pending_count() > 1 || stopwatch.seconds() > spin_seconds) return false;
    return true;
}

c10::intrusive_ptr<c10::ivalue::Future> Work::getFuture()
{
    if (!done_) communicator_->check_process();
    {
        const std::lock_guard lock(mutex_);
        if (future_) return future_;
        const c10::TypePtr list = c10::ListType::ofTensors();
        future_ = c10::make_intrusive<c10::ivalue::Future>(
            row_length ? c10::ListType::create(list) : list, gpus_of(outputs_));
        has_future_ = true;
    }
    if (opType_ == c10d::OpType::ALLREDUCE && bytes >= TrimGuard::block_bytes &&
        !communicator_->is_inherited())
        communicator_->trim_guard.follow_heap(); // as for DDP's buckets
    if (done_ || spin()) {
        complete_future(); // it has no callbacks yet
    } else {
        set_timeout(communicator_->timeout_us);
        owes_future = true;
        FutureThreads::instance().add(self());
    }
    return future_;
}

// As in Gloo, a timeout is a COMM_ERROR too.
c10::intrusive_ptr<c10::ivalue::Future> Work::getFutureResult()
{
    const auto result = [](c10::ivalue::Future &ended) {
        return c10::IValue(static_cast<int64_t>(ended.hasError() ? c10d::WorkResult::COMM_ERROR
                                                                 : c10d::WorkResult::SUCCESS));
    };
    return getFuture()->then(result, c10::IntType::get());
}

bool Work::sleep_until_complete(uint64_t timeout_us, bool rotates)
{
    hk_event *event = nullptr;
    if (const std::lock_guard lock(request_mutex_); request) {
        update_request();
        hk_request_event(request, &event);
    }
    const bool expired = event &&
                         hk_event_wait(event, rotates ? timeout_us : UINT64_MAX) == HK_WAIT_EXPIRED;
    hk_event_destroy(event);
    return !expired && advance(static_cast<int64_t>(timeout_us));
}

c10::IValue Work::future_value()
{
    if (error_) std::rethrow_exception(error_);
    const std::vector<at::Tensor> all = result();
    if (!row_length) return all;
    std::vector<std::vector<at::Tensor>> rows;
    for (auto row = all.begin(); row != all.end(); row += row_length)
        rows.emplace_back(row, row + row_length);
    return rows;
}

void Work::complete_future()
{
    if (error_ && communicator_->keeps_threads_blocked) return;
    const auto signal = c10::make_scope_exit([this] {
        const std::lock_guard lock(mutex_);
        callbacks_done_ = true;
        cv_.notify_all();
    });
    c10::IValue value;
    // The future passes the current device on to its callbacks, and makes its consumers wait for
    // the current stream. This thread's own have nothing to do with the operation.
    c10::OptionalStreamGuard guard;
    try {
        if (!future_->devices().empty()) guard.reset_stream(side_stream(future_->devices()[0]));
        value = future_value();
    } catch (...) {
        future_->setError(std::current_exception());
        return;
    }
    future_->markCompleted(std::move(value));
}

} // namespace hocket
