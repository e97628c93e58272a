// SPDX-License-Identifier: Apache-2.0
#include "future_threads.hpp"

#include "work.hpp"

#include <csignal>
#include <pthread.h>
#include <thread>

namespace hocket {
namespace {

// Beyond this many pending futures, the threads rotate through them. So only the first half may
// sleep without a limit.
constexpr size_t max_threads = 64;
constexpr uint64_t rotation_us = 10000;
// If all of them are in callbacks, these may wait for a queued future, or merely for the GIL. So
// further threads start, but slowly.
constexpr std::chrono::milliseconds extra_thread_delay{5};

thread_local bool is_future_thread = false;

} // namespace

void block_signals()
{
    sigset_t asynchronous;
    sigfillset(&asynchronous);
    for (const int fault : {SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGABRT})
        sigdelset(&asynchronous, fault);
    pthread_sigmask(SIG_BLOCK, &asynchronous, nullptr);
}

FutureThreads &FutureThreads::instance()
{
    // Never destroyed: a thread that is blocked in a callback may outlive stop().
    static std::atomic<FutureThreads *> current{new FutureThreads};
    FutureThreads *threads = current;
    if (threads->generation_ != fork_generation())
        current.compare_exchange_strong(threads, new FutureThreads);
    return *current;
}

bool FutureThreads::is_current() { return is_future_thread; }

void FutureThreads::grow_if_needed()
{
    const bool is_extra = threads_ >= max_threads;
    if (queue_.size() <= idle_ || (is_extra && in_callbacks_ < threads_)) return;
    try {
        const bool rotates = threads_ >= max_threads / 2;
        std::thread([this, is_extra, rotates] { run(is_extra, rotates); }).detach();
        threads_++;
    } catch (const std::system_error &) {
        if (!threads_)
            throw Error(HK_SYSTEM, "cannot start a thread for futures: check `ulimit -u`");
    }
}

void FutureThreads::add(WorkPtr work)
{
    {
        const std::lock_guard lock(mutex_);
        queue_.push_back(std::move(work));
        grow_if_needed();
    }
    queued_.notify_one();
}

void FutureThreads::run(bool is_extra, bool rotates)
{
    block_signals();
    pthread_setname_np(pthread_self(), "hocket-futures");
    is_future_thread = true;
    if (is_extra) std::this_thread::sleep_for(extra_thread_delay);
    std::unique_lock lock(mutex_);
    for (;;) {
        idle_++;
        queued_.wait(lock, [&] { return is_extra || stopping_ || !queue_.empty(); });
        idle_--;
        if (queue_.empty()) break;
        WorkPtr work = std::move(queue_.front());
        queue_.pop_front();
        lock.unlock();
        const bool is_complete = work->sleep_until_complete(rotation_us, rotates);
        lock.lock();
        if (!is_complete) {
            queue_.push_back(std::move(work));
            continue;
        }
        in_callbacks_++;
        grow_if_needed();
        lock.unlock();
        try {
            if (work->owes_future.exchange(false)) work->complete_future();
        } catch (const std::exception &error) {
            TORCH_WARN("hocket: the callback of a future failed: ", error.what());
        }
        work.reset(); // which may take the GIL
        lock.lock();
        in_callbacks_--;
    }
    threads_--;
    exited_.notify_all();
}

void FutureThreads::stop(double seconds)
{
    std::unique_lock lock(mutex_);
    stopping_ = true;
    queued_.notify_all();
    exited_.wait_for(lock, std::chrono::duration<double>(seconds), [this] { return !threads_; });
}

} // namespace hocket
