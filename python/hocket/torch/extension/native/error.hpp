// SPDX-License-Identifier: Apache-2.0
// The exception for a failed call. module.cpp turns it into hocket's Python exception types.
#pragma once

#include <c10/core/Device.h>
#include <c10/util/Exception.h>
#include <hocket/hocket.h>

#include <string>

namespace hocket {

// Where torch translates exceptions itself, as in backward(), this becomes a DistBackendError.
class Error : public c10::DistBackendError {
  public:
    Error(hk_status status, const std::string &message)
        : c10::DistBackendError(message, nullptr), status_(status)
    {}
    hk_status status() const { return status_; }
    const char *what() const noexcept override { return msg().c_str(); }

  private:
    hk_status status_;
};

// Identifies a call in error messages.
struct Caller {
    int rank;
    const char *operation;
    c10::Device device = c10::kCPU; // of all tensors of the call
    bool ignores_empty_types = false;

    template <class... Parts>
    [[noreturn]] C10_NOINLINE void fail(hk_status status, const Parts &...parts) const
    {
        throw Error(status, c10::str("rank ", rank, ": ", operation, ": ", parts...));
    }
};

} // namespace hocket
