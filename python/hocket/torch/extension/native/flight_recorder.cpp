// SPDX-License-Identifier: Apache-2.0
#include "flight_recorder.hpp"

#include <pthread.h>

namespace hocket {
namespace {

void describe(FlightRecorder::Shapes &shapes, at::TensorList tensors)
{
    shapes.sizes.clear();
    shapes.dtypes.clear();
    for (const at::Tensor &tensor : tensors) {
        shapes.sizes.push_back(tensor.dim());
        shapes.sizes.append(tensor.sizes().begin(), tensor.sizes().end());
        shapes.dtypes.push_back(tensor.scalar_type());
    }
}

} // namespace

FlightRecorder &FlightRecorder::instance()
{
    // Never destroyed: tracebacks hold Python objects.
    static std::atomic<FlightRecorder *> current{new FlightRecorder};
    FlightRecorder *recorder = current;
    if (recorder->generation_ != fork_generation()) {
        auto *fresh = new FlightRecorder;
        fresh->configure(recorder->capacity_, recorder->tracebacks_);
        current.compare_exchange_strong(recorder, fresh);
    }
    return *current;
}

void FlightRecorder::configure(size_t capacity, bool tracebacks)
{
    capacity_ = capacity;
    tracebacks_ = tracebacks;
}

uint64_t FlightRecorder::record(int64_t group_id, const char *operation, uint64_t collective_number,
                                uint64_t sequence_number, uint64_t timeout_us,
                                at::TensorList inputs, at::TensorList outputs)
{
    if (!capacity_) return 0;
    auto traceback = tracebacks_ ? torch::CapturedTraceback::gather(true, true, false) : nullptr;
    const auto now = std::chrono::system_clock::now().time_since_epoch();
    const std::lock_guard lock(mutex_);
    if (ring_.size() < capacity_) ring_.emplace_back();
    Record &record = ring_[last_id_ % capacity_];
    record.id = ++last_id_;
    record.group_id = group_id;
    record.collective_number = collective_number;
    record.sequence_number = sequence_number;
    record.timeout_us = timeout_us;
    record.created_ns = std::chrono::nanoseconds(now).count();
    record.thread_id = pthread_self();
    record.operation = operation;
    describe(record.inputs, inputs);
    describe(record.outputs, outputs);
    record.retired = record.succeeded = false;
    record.traceback.swap(traceback);
    return record.id;
}

void FlightRecorder::retire(uint64_t id, bool succeeded)
{
    const std::lock_guard lock(mutex_);
    Record &record = ring_[(id - 1) % capacity_];
    if (record.id != id) return;
    record.retired = true;
    record.succeeded = succeeded;
}

std::vector<FlightRecorder::Record> FlightRecorder::records()
{
    const std::lock_guard lock(mutex_);
    std::vector<Record> records = ring_;
    if (last_id_ > capacity_)
        std::rotate(records.begin(), records.begin() + static_cast<ptrdiff_t>(last_id_ % capacity_),
                    records.end());
    return records;
}

} // namespace hocket
