// SPDX-License-Identifier: Apache-2.0
// After zero_grad(), glibc trims the free top of its heap, and the next step faults those pages in
// again. Under Gloo, leftover allocations often prevent that. This keeps one there on purpose.
// Unlike mallopt, it leaves malloc's thresholds alone, and ends with the group.
#pragma once

#include <cstdint>
#include <cstdlib>
#include <memory>
#include <mutex>
#include <unistd.h>
#include <vector>

namespace hocket {

class TrimGuard {
  public:
    static constexpr size_t block_bytes = 1 << 20;

    // Moves the block to the top of the heap, if that has grown. To be called during backward.
    void follow_heap()
    {
        const std::lock_guard lock(mutex_);
        const uintptr_t end = heap_end();
        if (is_off_ || end < last_end_ + slack_bytes || end > first_end_ + most_bytes) return;
        last_end_ = end;
        std::vector<Block> lower; // malloc fills the gaps first
        while (lower.size() < most_bytes / block_bytes) {
            Block block(new (std::nothrow) char[block_bytes]);
            const auto at = reinterpret_cast<uintptr_t>(block.get());
            if (!block || at > end) return; // another arena or allocator
            if (at + slack_bytes > end) return block_.swap(block);
            lower.push_back(std::move(block));
        }
    }

    void release()
    {
        const std::lock_guard lock(mutex_);
        is_off_ = true;
        block_.reset();
    }

  private:
    using Block = std::unique_ptr<char[]>;
    static constexpr size_t slack_bytes = 8 << 20, most_bytes = 1 << 30;

    static uintptr_t heap_end() { return reinterpret_cast<uintptr_t>(sbrk(0)); }

    const uintptr_t first_end_ = heap_end();
    uintptr_t last_end_ = first_end_;
    bool is_off_ = std::getenv("MALLOC_TRIM_THRESHOLD_"); // the user has chosen
    Block block_;
    std::mutex mutex_;
};

} // namespace hocket
