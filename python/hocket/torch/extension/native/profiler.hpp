// SPDX-License-Identifier: Apache-2.0
// Events for torch's profiler.
#pragma once

#include <ATen/record_function.h>

namespace hocket {

// Records "BACKEND:OPERATION" for its own lifetime. An event must not outlive its call: one that
// ends after its profiler writes to freed memory.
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
    }

  private:
    std::unique_ptr<at::RecordFunction> record_;
};

} // namespace hocket
