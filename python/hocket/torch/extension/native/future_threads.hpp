// SPDX-License-Identifier: Apache-2.0
// The threads that complete futures. They are separate from hocket's progress thread, and there is
// one per pending future, because a callback may wait for another operation (PowerSGD's does).
#pragma once

#include "communicator.hpp"

#include <condition_variable>
#include <deque>

namespace hocket {

// Keeps asynchronous signals from the calling thread, so that the program's threads get them.
void block_signals();

class FutureThreads {
  public:
    // A child of fork() gets a new instance.
    static FutureThreads &instance();

    // Returns whether the calling thread is one of them.
    static bool is_current();

    // Completes the Work's future once its operation has finished.
    void add(WorkPtr);
    // Ends the threads before the interpreter does. Call it without the GIL.
    void stop(double seconds);

  private:
    void grow_if_needed(); // mutex_ is held
    void run(bool is_extra, bool rotates);

    const unsigned generation_ = fork_generation();
    std::mutex mutex_;
    std::condition_variable queued_, exited_;
    std::deque<WorkPtr> queue_;
    size_t threads_ = 0;
    size_t idle_ = 0;
    size_t in_callbacks_ = 0;
    bool stopping_ = false;
};

} // namespace hocket
