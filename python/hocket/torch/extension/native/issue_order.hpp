// SPDX-License-Identifier: Apache-2.0
// Makes ranks notice that collectives from futures' callbacks were issued in different orders.
// _callbacks.py assigns the keys and explains them.
#pragma once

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

    // Records a collective of this thread. Returns how many earlier ones have overtaken it.
    int next_tag()
    {
        const uint64_t key = callback_key ? callback_key : program_key.load();
        int tag = 0;
        if (callback_key) {
            has_callback_collectives = true;
            tag = static_cast<int>(std::count_if(keys_.begin(), keys_.end(),
                                                 [&](uint64_t other) { return other > key; }));
        }
        keys_[count_++ % keys_.size()] = key;
        return tag;
    }

    std::atomic<bool> has_callback_collectives{false};

  private:
    std::array<uint64_t, 256> keys_{};
    size_t count_ = 0;
};

} // namespace hocket
