// SPDX-License-Identifier: Apache-2.0
// Finds allocation sites whose tensors are kept, but barely written. An example is mse_loss, whose
// scalar has a storage of the batch's size. Fresh pages cost such a tensor nothing, but cached
// ones stay resident.
//
// A reused block gets a canary near its end, which the program normally overwrites. The canary
// only decides where later tensors go, so a wrong guess cannot harm any data.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>

namespace hocket {

class UnwrittenBlocks {
  public:
    using Site = std::pair<const void *, int>; // stack pointer, and logarithm of the size
    using Key = std::pair<Site, uint64_t>;     // with a serial number, from 1

    // Takes the part of a new tensor that has cached pages, at least one.
    Key add(Site site, char *data, size_t bytes)
    {
        // The odd offset avoids the starts of rows.
        volatile uint64_t *word = reinterpret_cast<uint64_t *>(data) + bytes / 64 * 7 - 37;
        *word = canary;
        return blocks_.emplace(Key{site, ++serial_}, Block{word, bytes, freed_bytes_}).first->first;
    }

    // Call it for each freed block, with an empty key if it was not added.
    void remove(const Key &key, size_t bytes)
    {
        blocks_.erase(key);
        freed_bytes_ += bytes;
    }

    bool needs_fresh_pages(Site site)
    {
        size_t unwritten_bytes = 0;
        for (auto at = blocks_.lower_bound({site, 0});
             at != blocks_.end() && at->first.first == site;) {
            const Block &block = at->second;
            // A list of outputs is allocated first and written later, with few frees in between.
            if (freed_bytes_ - block.earlier_freed_bytes < block.bytes) break;
            if (*block.word != canary)
                at = blocks_.erase(at);
            else if ((unwritten_bytes += at++->second.bytes) >= max_unwritten_bytes)
                return true;
        }
        return false;
    }

  private:
    static constexpr uint64_t canary = 0x090d0b0f080e0a0c; // near zero in floating-point types
    static constexpr size_t max_unwritten_bytes = size_t{8} << 20;

    struct Block {
        const volatile uint64_t *word; // another thread may be writing it
        size_t bytes;
        uint64_t earlier_freed_bytes;
    };

    std::map<Key, Block> blocks_;
    uint64_t serial_ = 0, freed_bytes_ = 0;
};

} // namespace hocket
