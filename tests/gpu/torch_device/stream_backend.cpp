// SPDX-License-Identifier: Apache-2.0
// A backend that orders its calls on streams as PyTorch's NCCL backend does, but moves no data. Its
// kernels wait, through the store, for the ranks that make the same call.
#include "runtime.hpp"

#include <c10/core/Event.h>
#include <c10/core/impl/VirtualGuardImpl.h>
#include <torch/csrc/distributed/c10d/ProcessGroup.hpp>
#include <torch/library.h>

#include <map>
#include <thread>

namespace test_device {
namespace {

using WorkPtr = c10::intrusive_ptr<c10d::Work>;
using Future = c10::ivalue::Future;
using Tensors = std::vector<at::Tensor>;

struct StreamWork final : c10d::Work {
    c10::Event end{device_type};
    c10::intrusive_ptr<Future> outcome = c10::make_intrusive<Future>(c10::AnyEnumType::get());

    bool isCompleted() override { return end.query(); }
    bool wait(std::chrono::milliseconds) override
    {
        end.block(current_stream(device_type));
        return true;
    }
    c10::intrusive_ptr<Future> getFutureResult() override { return outcome; }
};

class StreamBackend final : public c10d::Backend {
  public:
    explicit StreamBackend(const c10d::ProcessGroup &group)
        : Backend(group.getRank(), group.getSize()), store_(group.getStore()),
          stream_(c10::impl::VirtualGuardImpl(device_type).getNewStream(device_type))
    {}

    const std::string getBackendName() const override { return "streams"; }
    WorkPtr allreduce(Tensors &tensors, const c10d::AllreduceOptions &options) override
    {
        return issue(c10::str("all_reduce", calls_[""]++, " ", tensors[0].nbytes()), size_,
                     options.asyncOp);
    }
    WorkPtr broadcast(Tensors &, const c10d::BroadcastOptions &options) override
    {
        return issue(c10::str("broadcast", calls_[""]++), size_, options.asyncOp);
    }
    WorkPtr send(Tensors &tensors, int to, int) override { return pair(tensors, rank_, to); }
    WorkPtr recv(Tensors &tensors, int from, int) override { return pair(tensors, from, rank_); }
    bool supportsCoalescing() const override { return true; }
    void startCoalescing() override { is_coalescing_ = true; }
    WorkPtr endCoalescing() override
    {
        is_coalescing_ = false;
        return launch_queued(true);
    }

  private:
    WorkPtr pair(const Tensors &tensors, int from, int to)
    {
        const std::string name = c10::str(from, " to ", to, " ");
        return issue(c10::str(name, calls_[name]++, " ", tensors[0].nbytes()), 2, true);
    }

    WorkPtr issue(const std::string &key, int ranks, bool is_async)
    {
        queued_[key] = ranks;
        return is_coalescing_ ? nullptr : launch_queued(is_async);
    }

    WorkPtr launch_queued(bool is_async)
    {
        const auto work = c10::make_intrusive<StreamWork>();
        const c10::Stream stream = is_async ? stream_ : current_stream(device_type);
        work->end.record(current_stream(device_type));
        work->end.block(stream);
        launch(stream,
               [store = store_, outcome = work->outcome, keys = std::exchange(queued_, {})] {
                   for (const auto &[key, ranks] : keys)
                       store->add(key, 1);
                   for (const auto &[key, ranks] : keys)
                       while (store->add(key, 0) < ranks || store->check({"cut"}))
                           std::this_thread::sleep_for(std::chrono::milliseconds(2));
                   outcome->markCompleted(static_cast<int>(c10d::WorkResult::SUCCESS));
               });
        work->end.record(stream);
        return is_async ? work : nullptr;
    }

    const c10::intrusive_ptr<c10d::Store> store_;
    const c10::Stream stream_;
    std::map<std::string, int> calls_, queued_;
    bool is_coalescing_ = false;
};

void add_stream_backend(const c10::intrusive_ptr<c10d::ProcessGroup> &group)
{
    group->setBackend(device_type, c10d::ProcessGroup::CUSTOM,
                      c10::make_intrusive<StreamBackend>(*group));
}

TORCH_LIBRARY_FRAGMENT(test_device, m) { m.def("add_stream_backend", add_stream_backend); }

} // namespace
} // namespace test_device
