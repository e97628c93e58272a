// SPDX-License-Identifier: Apache-2.0
// Makes ranks notice that collectives from futures' callbacks were issued in different orders.
// _callbacks.py assigns the keys and explains them.
#pragma once

#include <hocket/unstable/flags.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <cstdint>

namespace hocket {

// The keys of a group's latest collectives. The caller serializes the calls of next_tag().
class IssueOrder {
  public:
    static inline std::atomic<uint64_t> program_key{0};
    static inline thread_local uint64_t callback_key = 0; // 0 outside of callbacks
    static inline std::atomic<int64_t> unfinished_callbacks{0};
    static inline thread_local int callback_id = 0;      // 0 also in those that have none
    static inline thread_local uint64_t collectives = 0; // of this thread, once there are callbacks

    // Records a collective of this thread. Returns its origin, and in the low 9 bits how many
    // earlier ones have overtaken it.
    int next_tag()
    {
        const uint64_t key = callback_key ? callback_key : program_key.load();
        int tag = 0;
        if (callback_key) {
            has_callback_collectives = true;
            tag = static_cast<int>(std::count_if(keys_.begin(), keys_.end(),
                                                 [&](uint64_t other) { return other > key; }));
        }
        if (key) {
            collectives++;
            const int origin = callback_id << 1 | (unfinished_callbacks > (callback_id ? 1 : 0));
            if (origin) has_origins = true;
            tag |= origin << HK_TOOL_ORIGIN_SHIFT;
        }
        keys_[count_++ % keys_.size()] = key;
        return tag;
    }

    std::atomic<bool> has_callback_collectives{false}, has_origins{false};

  private:
    std::array<uint64_t, 256> keys_{};
    size_t count_ = 0;
};

} // namespace hocket
