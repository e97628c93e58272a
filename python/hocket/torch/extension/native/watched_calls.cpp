// SPDX-License-Identifier: Apache-2.0
#include "watched_calls.hpp"

#include "device.hpp"
#include "future_threads.hpp"
#include "torch_versions.hpp"

#include <c10/core/Event.h>
#include <c10/core/impl/VirtualGuardImpl.h>

#include <thread>
#include <typeindex>

namespace hocket {
namespace {

using BaseWork = c10::intrusive_ptr<c10d::Work>;
using Future = c10::ivalue::Future;

// CUDA may block a query, so this is not the thread that compares calls.
class StreamPoller {
  public:
    struct Marker {
        WatchedCalls calls;
        hk_watch_event meaning;
        c10::Device device;
        std::optional<c10::Event> event;
        BaseWork work; // instead of an event
        bool is_behind = false;
    };

    static StreamPoller &instance()
    {
        static auto *poller = new StreamPoller; // CUDA may end before static destructors run
        return *poller;
    }

    void add(Marker marker)
    {
        std::unique_lock lock(mutex_);
        if (!thread_.joinable()) thread_ = std::thread([this] { run(); });
        if (!marker.work) {
            std::vector<c10::Event> &spare = spare_[marker.device];
            if (spare.empty()) spare.emplace_back(marker.device.type());
            marker.event = std::move(spare.back());
            spare.pop_back();
            lock.unlock(); // recording blocks while the stream's queue is full
            const c10::impl::VirtualGuardImpl guard(marker.device.type());
            marker.event->record(guard.getStream(marker.device));
            lock.lock();
        }
        added_.push_back(std::move(marker));
    }

    void stop()
    {
        std::unique_lock lock(mutex_);
        std::thread thread = std::move(thread_);
        lock.unlock();
        stopped_.notify_all();
        if (thread.joinable()) thread.join();
        lock.lock();
        added_.clear();
        spare_.clear();
    }

  private:
    static bool poll(Marker &marker)
    {
        try {
            // Otherwise a query would create a context on the first GPU.
            c10::impl::VirtualGuardImpl(marker.device.type()).setDevice(marker.device);
            if (marker.work ? marker.work->isCompleted() : marker.event->query()) {
                marker.calls.note(marker.meaning);
                return true;
            }
        } catch (const std::exception &) { // after a kernel's error, which the program gets too
            return false;
        }
        if (marker.meaning == HK_WATCH_REACHED && !std::exchange(marker.is_behind, true))
            marker.calls.note(HK_WATCH_BEHIND);
        return false;
    }

    void run()
    {
        block_signals();
        relax_capture_mode();
        std::vector<Marker> pending;
        std::unique_lock lock(mutex_);
        while (!stopped_.wait_for(lock, std::chrono::milliseconds(50),
                                  [&] { return thread_.get_id() != std::this_thread::get_id(); })) {
            std::ranges::move(added_, std::back_inserter(pending));
            added_.clear();
            lock.unlock();
            const auto done = std::stable_partition(pending.begin(), pending.end(),
                                                    std::not_fn(poll));
            for (auto marker = done; marker != pending.end(); ++marker)
                marker->work.reset(); // its tensors may need the GIL
            lock.lock();
            for (auto marker = done; marker != pending.end(); ++marker)
                if (marker->event) spare_[marker->device].push_back(std::move(*marker->event));
            pending.erase(done, pending.end());
        }
        lock.unlock();
    }

    std::mutex mutex_;
    std::condition_variable stopped_;
    std::thread thread_;
    std::vector<Marker> added_;
    std::unordered_map<c10::Device, std::vector<c10::Event>> spare_;
};

// Returns the future that ends with the call, or NULL. On a stream, getFuture() ends at once.
c10::intrusive_ptr<Future> end_of(c10d::Work &work, const WatchedBackend &backend)
{
    thread_local std::vector<std::type_index> without; // classes; to ask again would throw again
    if (!backend.reports_ends || std::ranges::count(without, typeid(work))) return nullptr;
    try {
        return backend.has_streams ? work.getFutureResult() : work.getFuture();
    } catch (const c10::Error &) {
        without.emplace_back(typeid(work));
        return nullptr;
    }
}

// Shows when the program waits. Gloo's sends and receives also end only in wait().
class WatchedWork final : public c10d::Work {
  public:
    WatchedWork(BaseWork work, WatchedCalls calls, bool is_followed)
        : Work(-1, work->retrieveOpType()), work_(std::move(work)), calls_(std::move(calls)),
          is_followed_(is_followed)
    {}
    ~WatchedWork() override
    {
        if (!is_followed_) calls_.note(HK_WATCH_DONE);
    }

    bool wait(std::chrono::milliseconds timeout) override
    {
        const bool has_streams = calls_.backend->has_streams;
        calls_.note(has_streams ? HK_WATCH_AWAITED : HK_WATCH_BLOCKED);
        try {
            const bool result = work_->wait(timeout);
            if (!has_streams) calls_.note(HK_WATCH_DONE);
            is_followed_ = true;
            Work::synchronize(); // torch.compile has registered this object, and not `work_`
            return result;
        } catch (const std::exception &error) {
            if (!is_followed_) calls_.note_error(error.what());
            calls_.note(HK_WATCH_UNBLOCKED);
            throw;
        }
    }
    void synchronize() override
    {
        if (calls_.backend->has_streams) calls_.note(HK_WATCH_AWAITED);
        work_->synchronize();
        Work::synchronize();
    }
    void blockCurrentStream() override
    {
        calls_.note(HK_WATCH_AWAITED);
        work_->blockCurrentStream();
    }
    c10::intrusive_ptr<Future> getFuture() override
    {
        c10::intrusive_ptr<Future> future = work_->getFuture();
        if (is_followed_) calls_.note(HK_WATCH_AWAITED); // or its end would not be seen
        return future;
    }

    bool isCompleted() override { return work_->isCompleted(); }
    bool isSuccess() const override { return work_->isSuccess(); }
    std::exception_ptr exception() const override { return work_->exception(); }
    int sourceRank() const override { return work_->sourceRank(); }
    std::vector<at::Tensor> result() override { return work_->result(); }
    void abort() override { work_->abort(); }
    c10::intrusive_ptr<Future> getFutureResult() override { return work_->getFutureResult(); }
    float getDuration() const override { return work_->getDuration(); }
    uint64_t getSequencenumber() const override { return work_->getSequencenumber(); }
#if HOCKET_HAS_FUTURE_RESULT_QUERY
    bool hasFutureResult() const override { return work_->hasFutureResult(); }
#endif
#if HOCKET_HAS_WORK_TIMEOUT
    std::chrono::milliseconds getTimeout() const override { return work_->getTimeout(); }
#endif

  private:
    const BaseWork work_;
    const WatchedCalls calls_;
    std::atomic<bool> is_followed_; // its end is noted without this object
};

} // namespace

void WatchedCalls::note(hk_watch_event event) const
{
    if (backend->generation != fork_generation()) return;
    const std::lock_guard lock(backend->mutex);
    for (const hk_watch_call &call : calls)
        if (backend->comm) hk_tool_watch_event(backend->comm, call, event);
}

void WatchedCalls::note_error(std::string_view message) const
{
    note(message.find("Timed out") != message.npos ? HK_WATCH_TIMED_OUT : HK_WATCH_FAILED);
}

void WatchedCalls::note_on_stream(c10::Device device, hk_watch_event meaning) const
{
    try {
        StreamPoller::instance().add({*this, meaning, device});
    } catch (const std::exception &) { // the backend's own call reports a broken GPU
        note(meaning);
    }
}

BaseWork WatchedCalls::follow(BaseWork work, c10::Device device, bool is_async) &&
{
    if (!work) { // the call is synchronous
        note(backend->has_streams ? HK_WATCH_AWAITED : HK_WATCH_DONE);
        if (backend->has_streams) note_on_stream(device, HK_WATCH_DONE);
        return work;
    }
    if (backend->has_streams) note(HK_WATCH_UNBLOCKED);
    if (!backend->has_streams && !is_async) // wait() follows, so it needs no callback
        return c10::make_intrusive<WatchedWork>(std::move(work), std::move(*this), false);
    const c10::intrusive_ptr<Future> end = end_of(*work, *backend);
    const auto on_end = [calls = *this](Future &future) {
        if (future.hasError()) return calls.note_error(future.tryRetrieveErrorMessage());
        const auto result = calls.backend->has_streams
                                ? static_cast<c10d::WorkResult>(future.constValue().toInt())
                                : c10d::WorkResult::SUCCESS;
        calls.note(result == c10d::WorkResult::SUCCESS   ? HK_WATCH_DONE
                   : result == c10d::WorkResult::TIMEOUT ? HK_WATCH_TIMED_OUT
                                                         : HK_WATCH_FAILED);
    };
    // Without `false`, the future of CUDA tensors would make a stream wait for the callback.
    if (end) end->addCallback(on_end, false);
    if (!end && backend->has_streams)
        StreamPoller::instance().add({*this, HK_WATCH_DONE, device, {}, work});
    const bool is_followed = end || backend->has_streams;
    return c10::make_intrusive<WatchedWork>(std::move(work), std::move(*this), is_followed);
}

void stop_polling_streams() { StreamPoller::instance().stop(); }

} // namespace hocket
