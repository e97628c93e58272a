// SPDX-License-Identifier: Apache-2.0
// Events for torch's profiler.
#pragma once

#include <ATen/record_function.h>
#include <sched.h>
#include <torch/csrc/profiler/orchestration/observer.h>

namespace hocket {

// Records "BACKEND:OPERATION" for its own lifetime.
class ProfilerEvent {
  public:
    ProfilerEvent(std::string_view backend, const char *operation, at::TensorList inputs)
    {
        // Even an inactive RecordFunction takes hundreds of instructions.
        auto callbacks = at::getStepCallbacksUnlessEmpty(at::RecordScope::USER_SCOPE);
        if (!callbacks) return;
        record_ = std::make_unique<at::RecordFunction>(std::move(*callbacks));
        const std::vector<c10::IValue> values(inputs.begin(), inputs.end());
        record_->_setAsync(); // as Gloo's events are
        record_->before(c10::str(backend, ":", operation),
                        c10::ArrayRef<const c10::IValue>(values.data(), values.size()));
        state_ = static_cast<State *>(c10::ThreadLocalDebugInfo::get(Kind::PROFILER_STATE));
        if (state_ && state_->profilerType() == torch::profiler::impl::ActiveProfilerType::KINETO)
            context_ = c10::ThreadLocalDebugInfo::current();
    }
    ProfilerEvent(ProfilerEvent &&) = default;

    // A profiler that stops first clears its handle, then frees its events under its mutex. Ending
    // one afterwards would write to freed memory, so that record is leaked.
    ~ProfilerEvent()
    {
        if (!context_) return;
        const auto is_running = [&] { return state_->*&Members::handle_ != 0; };
        std::unique_lock lock(state_->*&Members::state_mutex_, std::defer_lock);
        while (is_running() && !lock.try_lock())
            sched_yield(); // a stopping profiler may need the GIL, which this thread may hold
        const c10::DebugInfoGuard guard(context_);
        if (!lock || !is_running()) std::ignore = record_.release();
        record_.reset();
    }

    // It may then end in any thread. Other observers, such as NVTX, need nested ranges.
    bool may_outlive_call() const { return context_ != nullptr; }

  private:
    using Kind = c10::DebugInfoKind;
    using State = torch::profiler::impl::ProfilerStateBase;
    struct Members : State {
        using State::handle_, State::state_mutex_; // they are protected
    };

    std::unique_ptr<at::RecordFunction> record_;
    std::shared_ptr<c10::ThreadLocalDebugInfo> context_; // the caller's; owns state_
    State *state_ = nullptr;
};

} // namespace hocket
