// SPDX-License-Identifier: Apache-2.0
#include "future_threads.hpp"

#include "work.hpp"

#include <csignal>
#include <pthread.h>
#include <thread>

namespace hocket {
namespace {

// Beyond this many pending futures, the threads rotate through them.
constexpr size_t max_threads = 64;
constexpr uint64_t rotation_us = 10000;

} // namespace

FutureThreads &FutureThreads::instance()
{
    // Never destroyed: a thread that is blocked in a callback may outlive stop().
    static std::atomic<FutureThreads *> current{new FutureThreads};
    FutureThreads *threads = current;
    if (threads->generation_ != fork_generation())
        current.compare_exchange_strong(threads, new FutureThreads);
    return *current;
}

void FutureThreads::add(WorkPtr work)
{
    std::unique_lock lock(mutex_);
    queue_.push_back(std::move(work));
    if (queue_.size() <= idle_ || threads_ == max_threads) {
        lock.unlock();
        queued_.notify_one();
        return;
    }
    std::thread([this] { run(); }).detach();
    threads_++;
}

void FutureThreads::run()
{
    sigset_t asynchronous;
    sigfillset(&asynchronous);
    for (const int fault : {SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGABRT})
        sigdelset(&asynchronous, fault);
    pthread_sigmask(SIG_BLOCK, &asynchronous, nullptr);
    pthread_setname_np(pthread_self(), "hocket-futures");
    std::unique_lock lock(mutex_);
    for (;;) {
        idle_++;
        queued_.wait(lock, [this] { return stopping_ || !queue_.empty(); });
        idle_--;
        if (queue_.empty()) break;
        WorkPtr work = std::move(queue_.front());
        queue_.pop_front();
        lock.unlock();
        try {
            if (work->complete_future_within(rotation_us)) work.reset();
        } catch (const std::exception &error) {
            TORCH_WARN("hocket: the callback of a future failed: ", error.what());
            work.reset();
        }
        lock.lock();
        if (work) queue_.push_back(std::move(work));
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
