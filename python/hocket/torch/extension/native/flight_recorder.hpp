// SPDX-License-Identifier: Apache-2.0
// The latest collectives of this process, which _flight_recorder.py adds to torch's dumps. torch
// does not export its own recorder to extensions.
#pragma once

#include "communicator.hpp"

#include <ATen/core/Tensor.h>
#include <torch/csrc/profiler/combined_traceback.h>

namespace hocket {

class FlightRecorder {
  public:
    struct Shapes {
        c10::SmallVector<int64_t, 8> sizes; // for each tensor its dimension, then its sizes
        c10::SmallVector<at::ScalarType, 4> dtypes;
    };
    struct Record {
        uint64_t id = 0; // counts from 1
        int64_t group_id;
        uint64_t collective_number, sequence_number, timeout_us;
        int64_t created_ns;
        unsigned long thread_id;
        const char *operation;
        Shapes inputs, outputs;
        bool retired, succeeded;
        std::shared_ptr<torch::CapturedTraceback> traceback;
    };

    // A child of fork() gets an empty one with the same settings.
    static FlightRecorder &instance();

    // Call it before the first operation. Tracebacks cost the GIL and several microseconds.
    void configure(size_t capacity, bool tracebacks);
    // Returns the id of the new record, or 0 if recording is off.
    uint64_t record(int64_t group_id, const char *operation, uint64_t collective_number,
                    uint64_t sequence_number, uint64_t timeout_us, at::TensorList inputs,
                    at::TensorList outputs);
    void retire(uint64_t id, bool succeeded);
    // Returns the records, oldest first.
    std::vector<Record> records();

  private:
    const unsigned generation_ = fork_generation();
    size_t capacity_ = 0;
    bool tracebacks_ = false;
    std::mutex mutex_;
    std::vector<Record> ring_; // grows up to capacity_; record `id` is at (id - 1) % capacity_
    uint64_t last_id_ = 0;
};

} // namespace hocket
