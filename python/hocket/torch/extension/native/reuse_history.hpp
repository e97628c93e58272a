// SPDX-License-Identifier: Apache-2.0
// Predicts how much freed memory the program will need again.
//
// It takes the live bytes for a stack of levels, and measures how long each level stays free. A
// level expires after twice its longest recent interval. So a slow step keeps its memory, while
// the levels that only preprocessing has reached expire even during training.
#pragma once

#include <algorithm>
#include <chrono>
#include <optional>
#include <vector>

namespace hocket {

class ReuseHistory {
  public:
    using Clock = std::chrono::steady_clock;

    // Allocates only for a new maximum.
    void set_live_bytes(size_t bytes)
    {
        const size_t used = bytes / level_bytes;
        if (used == used_) return;
        changed_at_ = Clock::now();
        for (; used_ < std::min(used, levels_.size()); used_++)
            levels_[used_].reuse(changed_at_);
        // A new level starts with its neighbor's interval: the second step needs more than the
        // first, which had no optimizer state.
        for (; used_ < used; used_++)
            levels_.push_back(used_ ? levels_.back() : Level{});
        while (used_ > used)
            levels_[--used_].freed_at = changed_at_;
    }

    // If a level has expired since the last call, returns the bytes of the other free ones.
    // A worker has a short, fixed age, since each of many would otherwise keep its own peak.
    std::optional<size_t> expire(bool is_worker)
    {
        const auto now = Clock::now();
        // Fragments have no level, so they expire when nothing changes.
        bool has_expired = now - changed_at_ > (is_worker ? min_age : 2 * max_interval);
        size_t kept_bytes = 0;
        for (size_t i = used_; i < levels_.size(); i++) {
            const auto age = is_worker ? worker_age : std::max(min_age, 2 * levels_[i].interval);
            const auto end = levels_[i].freed_at + age;
            kept_bytes += end > now ? level_bytes : 0;
            has_expired |= checked_at_ < end && end <= now;
        }
        checked_at_ = now;
        return has_expired ? std::optional(kept_bytes) : std::nullopt;
    }

  private:
    static constexpr size_t level_bytes = size_t{2} << 20;
    static constexpr Clock::duration min_age = std::chrono::seconds(1);
    static constexpr Clock::duration worker_age = std::chrono::milliseconds(100);
    // Page faults take about a second per GiB, which is negligible after a longer interval.
    static constexpr Clock::duration max_interval = std::chrono::minutes(5);

    struct Level {
        Clock::time_point freed_at, interval_valid_until;
        Clock::duration interval{};

        void reuse(Clock::time_point now)
        {
            if (now > interval_valid_until) interval = {};
            const auto last = now - freed_at;
            if (2 * last < interval || last > max_interval) return;
            interval = std::max(interval, last);
            interval_valid_until = now + std::chrono::minutes(1) + 8 * interval;
        }
    };

    std::vector<Level> levels_;
    size_t used_ = 0;
    Clock::time_point changed_at_, checked_at_;
};

} // namespace hocket
