// SPDX-License-Identifier: Apache-2.0
// One operation of a process group. Any thread may wait for it, any number of times.
#pragma once

#include "buffers.hpp"
#include "communicator.hpp"
#include "profiler.hpp"
#include "torch_versions.hpp"

#include <torch/csrc/distributed/c10d/Work.hpp>

namespace hocket {

// Measures a wait. Time during which the process is suspended does not count, so read it at least
// every 250 ms.
class Stopwatch {
  public:
    double seconds();

  private:
    std::chrono::steady_clock::time_point last_{};
    double seconds_ = 0;
};

bool is_main_thread();
// Runs Python's signal handlers if this is the main thread, and throws what they raise.
void check_signals();

class Work final : public c10d::Work {
  public:
    Work(std::shared_ptr<Communicator>, c10d::OpType, std::vector<at::Tensor> outputs);
    ~Work() override
    {
        if (gate_) hk_event_destroy(gate_);
    }

    // The issuing thread fills these in before start().
    Buffers buffers;
    MemoryAccesses accesses; // those that later calls may have to follow
    hk_request *request = nullptr;
    int source = -1; // of a receive
    // The type, peer and tag of an independent message. Only Works with equal values run in order.
    std::optional<std::tuple<c10d::OpType, int, int>> envelope;
    // The form of the future's value. Gloo's differs from a plain list of the outputs.
    int chunks = 0; // if not 0, the outputs are split into this many: all first chunks, and so on
    int64_t row_length = 0; // if not 0, the value is a list of lists of this length
    size_t bytes = 0;
    uint64_t sequence_number = 0;
    uint64_t place = 0;     // among the pending operations, from 1; their Communicator sets it
    uint64_t record_id = 0; // in the flight recorder; 0: none
    std::optional<ProfilerEvent> profiler_event; // ends with the operation

    const pthread_t issuer = pthread_self();
    std::atomic<pthread_t> waiter{0};     // a thread that is blocked in wait(), or 0
    std::atomic<bool> owes_future{false}; // the future thread that clears it completes the future

    // Makes it complete only when these are, the oldest of which is first. Call it before start().
    void follow(std::vector<WorkPtr>);
    // Adds one of those, which uses the same memory.
    void follow(const WorkPtr &);
    // Keeps the operation from starting until they are complete. Its inputs are only copied then.
    void close_gate();
    bool is_gated() const { return gate_ != nullptr; }
    // Call it right before a gated operation is issued with these options.
    void use_gate(hk_options &);
    // Call it once `request` has been issued, or has already succeeded and is NULL.
    void start();
    // Replaces start() for an operation without a request, which resolve() completes.
    void start_deferred();
    void resolve(std::exception_ptr error);
    bool is_point_to_point() const { return c10d::isP2POp(opType_); }
    bool is_collective() const
    {
        return !is_point_to_point() && opType_ != c10d::OpType::COALESCED;
    }
    // Returns whether it starts, or some output is written, only when a thread tests it.
    bool needs_copy_back() const { return needs_copy_back_; }
    // Makes progress without waiting. Returns whether it is complete.
    bool test() { return advance(poll); }
    // Returns whether it completed before `stopwatch` reached `seconds`. Ctrl-C interrupts it.
    bool wait_until(Stopwatch &stopwatch, double seconds);
    // For the future threads: leaves progress to other threads, and sleeps up to `timeout_us`.
    // Without `rotates` it may sleep longer.
    bool sleep_until_complete(uint64_t timeout_us, bool rotates);
    // Sets the future's value or error, and runs its callbacks. Call it once, when complete.
    void complete_future();

    bool isCompleted() override
    {
        return (done_ || (!communicator_->is_inherited() && test())) &&
               !(error_ && communicator_->keeps_threads_blocked);
    }
    bool isSuccess() const override { return done_ && !error_; }
    std::exception_ptr exception() const override { return done_ ? error_ : nullptr; }
    int sourceRank() const override;
    std::vector<at::Tensor> result() override;
    // The expiry of `timeout` leaves the operation and its group intact.
    bool wait(std::chrono::milliseconds timeout) override;
    void synchronize() override { wait(kNoTimeout); }
    c10::intrusive_ptr<c10::ivalue::Future> getFuture() override;
    c10::intrusive_ptr<c10::ivalue::Future> getFutureResult() override;
#if HOCKET_HAS_FUTURE_RESULT_QUERY
    // torch's hooks would ask for the future of each receive, which would start its timeout.
    bool hasFutureResult() const override { return is_collective(); }
#endif
    uint64_t getSequencenumber() const override { return sequence_number; }

  private:
    static constexpr int64_t poll = -1;

    WorkPtr self() { return WorkPtr::reclaim_copy(this); }
    bool advance(int64_t wait_us);
    WorkPtr unfinished_predecessor();
    bool advance_predecessors(int64_t wait_us);
    void open_gate(); // request_mutex_ is held
    bool spin();
    void settle(hk_status);
    void set_timeout(uint64_t timeout_us);
    void try_update_request();
    void update_request(); // request_mutex_ is held
    void block(std::chrono::milliseconds timeout);
    void wait_for_future(double seconds);
    c10::IValue future_value();

    const std::shared_ptr<Communicator> communicator_;
    const std::vector<at::Tensor> outputs_;
    // Guards `request`, and is held while waiting. So a thread that has the GIL only tries it.
    std::timed_mutex request_mutex_;
    std::optional<Communicator::Position> position_;
    std::exception_ptr error_; // constant once done_ is set
    std::atomic<bool> done_{false};
    std::atomic<uint64_t> new_timeout_us_{0}; // not yet applied to `request`; 0: none
    std::atomic<bool> holds_back_{false};     // likewise: see hk_tool_request_holds_back
    hk_event *gate_ = nullptr;
    bool is_gate_open_ = false; // under request_mutex_
    bool has_predecessors_ = false;
    bool is_deferred_ = false;
    bool needs_copy_back_ = false;
    std::atomic<bool> has_future_{false};

    // Under mutex_.
    std::vector<WorkPtr> predecessors_; // the oldest is last
    std::exception_ptr predecessor_error_;
    c10::intrusive_ptr<c10::ivalue::Future> future_; // constant once created
    bool callbacks_done_ = false;
};

} // namespace hocket
