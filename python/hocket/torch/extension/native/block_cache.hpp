// SPDX-License-Identifier: Apache-2.0
// Best fit with splitting and coalescing, over whole pages of private mappings. Unlike in a heap,
// any free block can be unmapped, so fragmentation cannot exceed the bound: a sixth of the peak
// of live bytes.
#pragma once

#include "reuse_history.hpp"
#include "unwritten_blocks.hpp"

#include <bit>
#include <map>
#include <set>
#include <sys/mman.h>
#include <unistd.h>
#include <utility>

#ifdef __SANITIZE_ADDRESS__
#include <sanitizer/asan_interface.h>
#else
#define ASAN_POISON_MEMORY_REGION(data, bytes) ((void)0)
#define ASAN_UNPOISON_MEMORY_REGION(data, bytes) ((void)0)
#endif

namespace hocket {

// Not thread-safe.
class BlockCache {
  public:
    static constexpr size_t min_bytes = size_t{64} << 10; // malloc reuses smaller blocks by itself
    static constexpr size_t base_bytes = size_t{8} << 20; // may be cached without any reuse
    const size_t page_bytes = sysconf(_SC_PAGESIZE);
    size_t min_huge_bytes = SIZE_MAX; // tensors of this size get huge pages

    size_t cached_bytes() const { return cached_bytes_; }

    // Returns nullptr if the tensor is left to PyTorch's allocator.
    char *allocate(size_t tensor_bytes)
    {
        // Each block may be a mapping of its own, and a process has 65530. So the more blocks there
        // are, the larger a new one must be.
        if (tensor_bytes >> (blocks_.size() / 4096) < min_bytes) return nullptr;
        // The stack's depth tells operators apart almost as well as a backtrace, at no cost.
        const UnwrittenBlocks::Site site{__builtin_frame_address(0), std::bit_width(tensor_bytes)};
        if (unwritten_.needs_fresh_pages(site)) return nullptr;
        retired_.clear();
        const size_t bytes = round_up(tensor_bytes + padding_bytes, page_bytes);
        const bool fits = free_.lower_bound({bytes, nullptr}) != free_.end();
        const auto reused_bytes = fits ? bytes : grow(bytes, tensor_bytes >= min_huge_bytes);
        if (!reused_bytes) return nullptr;
        const auto [found_bytes, data] = *free_.lower_bound({bytes, nullptr});
        const auto block = blocks_.find(data);
        if (found_bytes > bytes)
            list(add(data + bytes, found_bytes - bytes, block->second.mapping));
        unlist(block)->second.bytes = bytes;
        history_.set_live_bytes(live_bytes_ += bytes);
        peak_bytes_ = std::max(peak_bytes_, live_bytes_);
        trim(peak_bytes_ - live_bytes_ + peak_bytes_ / 6 + chunk_bytes);
        unused_bytes_ = std::min(unused_bytes_, cached_bytes_);
        ASAN_UNPOISON_MEMORY_REGION(data, tensor_bytes);
        if (*reused_bytes)
            block->second.key = unwritten_.add(site, data, std::min(*reused_bytes, tensor_bytes));
        return data;
    }

    // Returns false if the memory is not from here. Allocates nothing.
    bool deallocate(char *data)
    {
        const auto block = blocks_.find(data);
        if (block == blocks_.end()) return false;
        history_.set_live_bytes(live_bytes_ -= block->second.bytes);
        unwritten_.remove(std::exchange(block->second.key, {}), block->second.bytes);
        coalesce(block);
        trim(capacity_bytes_ + base_bytes);
        return true;
    }

    // Call it periodically, with the process's private memory. Releases what has expired, and what
    // would raise the process's peak by more than a sixth, as when NumPy needs the memory now.
    void purge(size_t resident_bytes, bool is_worker)
    {
        const size_t unused_bytes = std::min({unused_bytes_, cached_bytes_, resident_bytes});
        needed_bytes_ = std::max(needed_bytes_, resident_bytes - unused_bytes);
        if (const size_t limit = needed_bytes_ + needed_bytes_ / 6; resident_bytes > limit)
            trim(cached_bytes_ - (resident_bytes - limit));
        if (const auto kept = history_.expire(is_worker))
            trim(*kept + std::min(*kept, (live_bytes_ + *kept) / 6)); // with its fragmentation
        unused_bytes_ = cached_bytes_;
    }

    void release() { trim(0); }

    void reset()
    {
        trim(0);
        peak_bytes_ = live_bytes_;
        capacity_bytes_ = unmapped_bytes_ = needed_bytes_ = 0;
    }

  private:
    static constexpr size_t chunk_bytes = size_t{2} << 20;
    static constexpr size_t padding_bytes = 64; // XNNPACK's kernels read beyond a tensor's end

    using FreeBlocks = std::set<std::pair<size_t, char *>>;
    struct Block {
        size_t bytes;
        uint64_t mapping; // its serial number; mremap cannot extend a range that spans two
        FreeBlocks::node_type node; // empty while it is in free_
        UnwrittenBlocks::Key key{};
    };
    using Position = std::map<char *, Block>::iterator;

    static size_t round_up(size_t bytes, size_t unit) { return (bytes + unit - 1) / unit * unit; }

    Position add(char *data, size_t bytes, uint64_t mapping)
    {
        FreeBlocks one{{bytes, data}};
        return blocks_.emplace(data, Block{bytes, mapping, one.extract(one.begin())}).first;
    }

    void list(Position block)
    {
        block->second.node.value().first = block->second.bytes;
        free_.insert(std::move(block->second.node));
        cached_bytes_ += block->second.bytes;
    }

    Position unlist(Position block)
    {
        block->second.node = free_.extract({block->second.bytes, block->first});
        cached_bytes_ -= block->second.bytes;
        return block;
    }

    // Lists a block as free, merged with its free neighbors.
    void coalesce(Position block)
    {
        ASAN_POISON_MEMORY_REGION(block->first, block->second.bytes);
        const auto merge = [&](Position low, Position high) {
            if (low->second.node || high->second.node) return;
            if (low->second.mapping != high->second.mapping) return;
            if (low->first + low->second.bytes != high->first) return;
            unlist(low)->second.bytes += high->second.bytes;
            blocks_.erase(unlist(high));
            list(low);
        };
        list(block);
        if (std::next(block) != blocks_.end()) merge(block, std::next(block));
        if (block != blocks_.begin()) merge(std::prev(block), block);
    }

    // Extends the largest free block to a mapping of `bytes`, which keeps its pages.
    void *remap_largest(size_t bytes)
    {
        if (free_.empty()) return MAP_FAILED;
        const auto [old_bytes, old_data] = *free_.rbegin();
        // This fails for pages that were freed while registered, whose file has other data too.
        if (madvise(old_data, page_bytes, MADV_FREE)) return MAP_FAILED;
        ASAN_UNPOISON_MEMORY_REGION(old_data, old_bytes);
        void *data = mremap(old_data, old_bytes, bytes, MREMAP_MAYMOVE);
        if (data != MAP_FAILED) blocks_.erase(unlist(blocks_.find(old_data)));
        return data;
    }

    // Adds a free block. Returns how many of its first bytes have cached pages.
    std::optional<size_t> grow(size_t bytes, bool is_huge)
    {
        const size_t earlier_bytes = cached_bytes_;
        bytes = round_up(bytes, chunk_bytes);
        void *data = is_huge ? MAP_FAILED : remap_largest(bytes); // a move splits huge pages
        const size_t reused_bytes = earlier_bytes - cached_bytes_;
        if (data == MAP_FAILED)
            data = mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        if (data == MAP_FAILED) return std::nullopt;
        if (is_huge) madvise(data, bytes, MADV_HUGEPAGE);
        coalesce(add(static_cast<char *>(data), bytes, ++mappings_));
        // The cache grows by what was unmapped and is needed again. So memory that a program uses
        // only once, as for loading its data, is not kept.
        const size_t repeated_bytes = std::min(cached_bytes_ - earlier_bytes, unmapped_bytes_);
        unmapped_bytes_ -= repeated_bytes;
        capacity_bytes_ += repeated_bytes;
        return reused_bytes;
    }

    // Unmaps the smallest free blocks, which are the least likely to fit, and of the last one only
    // the excess.
    void trim(size_t limit_bytes)
    {
        while (cached_bytes_ > limit_bytes) {
            const size_t excess_bytes = round_up(cached_bytes_ - limit_bytes, chunk_bytes);
            const auto block = unlist(blocks_.find(free_.begin()->second));
            const size_t bytes = std::min(excess_bytes, block->second.bytes);
            block->second.bytes -= bytes;
            char *const data = block->first + block->second.bytes;
            ASAN_UNPOISON_MEMORY_REGION(data, bytes);
            // It fails if the process has no mapping left for the split.
            if (munmap(data, bytes)) madvise(data, bytes, MADV_DONTNEED);
            unmapped_bytes_ += bytes;
            if (block->second.bytes)
                list(block);
            else
                retired_.insert(blocks_.extract(block));
        }
    }

    std::map<char *, Block> blocks_; // live and free ones
    // A call of free() would give the purging thread a malloc arena, with 64 MiB of address space.
    std::multimap<char *, Block> retired_;
    FreeBlocks free_;
    ReuseHistory history_;
    UnwrittenBlocks unwritten_;
    size_t live_bytes_ = 0, peak_bytes_ = 0, cached_bytes_ = 0;
    size_t capacity_bytes_ = 0, unmapped_bytes_ = 0;
    size_t unused_bytes_ = 0; // the least cached_bytes_ since the last purge
    size_t needed_bytes_ = 0; // the process's peak without those
    uint64_t mappings_ = 0;
};

} // namespace hocket
