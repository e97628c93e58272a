// SPDX-License-Identifier: Apache-2.0
// Best fit with splitting and coalescing, over whole pages of private mappings. Unlike in a heap,
// any free block can be unmapped, so fragmentation cannot exceed the bound: a sixth of the peak
// of live bytes.
#include "allocator.hpp"

#include <c10/core/CPUAllocator.h>
#include <c10/core/impl/alloc_cpu.h>

#include <map>
#include <mutex>
#include <pthread.h>
#include <set>
#include <sys/mman.h>
#include <unistd.h>

#ifdef __SANITIZE_ADDRESS__
#include <sanitizer/asan_interface.h>
#else
#define ASAN_POISON_MEMORY_REGION(data, bytes) ((void)0)
#define ASAN_UNPOISON_MEMORY_REGION(data, bytes) ((void)0)
#endif

namespace hocket {
namespace {

class BlockCache {
  public:
    static constexpr size_t min_bytes = size_t{64} << 10; // malloc reuses smaller blocks by itself
    const size_t page_bytes = sysconf(_SC_PAGESIZE);
    std::mutex mutex; // held in all calls

    // Returns nullptr if the tensor is left to PyTorch's allocator.
    char *allocate(size_t tensor_bytes)
    {
        // Each block may be a mapping of its own, and a process has 65530. So the more blocks there
        // are, the larger a new one must be.
        if (tensor_bytes >> (blocks_.size() / 4096) < min_bytes) return nullptr;
        const size_t bytes = round_up(tensor_bytes + padding_bytes, page_bytes);
        if (free_.lower_bound({bytes, nullptr}) == free_.end() && !grow(bytes)) return nullptr;
        const auto [found_bytes, data] = *free_.lower_bound({bytes, nullptr});
        const auto block = blocks_.find(data);
        if (found_bytes > bytes)
            list(add(data + bytes, found_bytes - bytes, block->second.mapping));
        unlist(block)->second.bytes = bytes;
        live_bytes_ += bytes;
        peak_bytes_ = std::max(peak_bytes_, live_bytes_);
        trim(peak_bytes_ - live_bytes_ + peak_bytes_ / 6 + chunk_bytes);
        ASAN_UNPOISON_MEMORY_REGION(data, tensor_bytes);
        return data;
    }

    // Returns false if the memory is not from here. Allocates nothing.
    bool deallocate(char *data)
    {
        const auto block = blocks_.find(data);
        if (block == blocks_.end()) return false;
        live_bytes_ -= block->second.bytes;
        coalesce(block);
        trim(capacity_bytes_ + 4 * chunk_bytes);
        return true;
    }

    void reset()
    {
        trim(0);
        peak_bytes_ = live_bytes_;
        capacity_bytes_ = unmapped_bytes_ = 0;
    }

  private:
    static constexpr size_t chunk_bytes = size_t{2} << 20;
    static constexpr size_t padding_bytes = 64; // XNNPACK's kernels read beyond a tensor's end

    using FreeBlocks = std::set<std::pair<size_t, char *>>;
    struct Block {
        size_t bytes;
        uint64_t mapping; // its serial number; mremap cannot extend a range that spans two
        FreeBlocks::node_type node; // empty while it is in free_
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

    // Asks for no huge pages: they would multiply the memory of a sparsely written tensor.
    bool grow(size_t bytes)
    {
        const size_t earlier_bytes = cached_bytes_;
        bytes = round_up(bytes, chunk_bytes);
        void *data = remap_largest(bytes);
        if (data == MAP_FAILED)
            data = mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        if (data == MAP_FAILED) return false;
        coalesce(add(static_cast<char *>(data), bytes, ++mappings_));
        // The cache grows by what was unmapped and is needed again. So memory that a program uses
        // only once, as for loading its data, is not kept.
        const size_t repeated_bytes = std::min(cached_bytes_ - earlier_bytes, unmapped_bytes_);
        unmapped_bytes_ -= repeated_bytes;
        capacity_bytes_ += repeated_bytes;
        return true;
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
                blocks_.erase(block);
        }
    }

    std::map<char *, Block> blocks_; // live and free ones
    FreeBlocks free_;
    size_t live_bytes_ = 0, peak_bytes_ = 0, cached_bytes_ = 0;
    size_t capacity_bytes_ = 0, unmapped_bytes_ = 0;
    uint64_t mappings_ = 0;
};

BlockCache &block_cache()
{
    static auto *const cache = new BlockCache; // tensors may outlive static objects
    return *cache;
}

class CachingAllocator final : public c10::Allocator {
  public:
    c10::DataPtr allocate(size_t bytes) override
    {
        if (void *data = allocate_block(bytes)) {
            c10::profiledCPUMemoryReporter().New(data, bytes);
            return {data, data, deallocate, c10::DeviceType::CPU};
        }
        try {
            return c10::GetDefaultCPUAllocator()->allocate(bytes);
        } catch (const c10::Error &) {
            release_cached_memory();
            return c10::GetDefaultCPUAllocator()->allocate(bytes);
        }
    }

    c10::DeleterFnPtr raw_deleter() const override { return deallocate; }

    void copy_data(void *to, const void *from, size_t bytes) const override
    {
        default_copy_data(to, from, bytes);
    }

  private:
    static void *allocate_block(size_t bytes)
    {
        if (bytes < BlockCache::min_bytes || bytes > SIZE_MAX / 2) return nullptr;
        const std::lock_guard lock(block_cache().mutex);
        return block_cache().allocate(bytes);
    }

    // Through raw_deleter, it also gets memory of PyTorch's allocator.
    static void deallocate(void *data)
    {
        if (!data) return;
        c10::profiledCPUMemoryReporter().Delete(data);
        const std::lock_guard lock(block_cache().mutex);
        if (!block_cache().deallocate(static_cast<char *>(data))) c10::free_cpu(data);
    }
};

} // namespace

bool install_allocator()
{
    static auto *const allocator = new CachingAllocator;
    if (c10::GetCPUAllocator() == c10::GetDefaultCPUAllocator()) {
        // A child that kept the cached pages would make its parent copy each one that it reuses.
        [[maybe_unused]] static const int once = pthread_atfork(
            [] { block_cache().mutex.lock(); }, [] { block_cache().mutex.unlock(); },
            [] {
                block_cache().reset();
                block_cache().mutex.unlock();
            });
        c10::SetCPUAllocator(allocator);
    }
    return c10::GetCPUAllocator() == allocator;
}

void release_cached_memory()
{
    const std::lock_guard lock(block_cache().mutex);
    block_cache().reset();
}

} // namespace hocket
