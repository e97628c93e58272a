// SPDX-License-Identifier: Apache-2.0
// Connects the block cache to PyTorch, to fork, and to a thread that purges it.
#include "allocator.hpp"

#include "block_cache.hpp"

#include <c10/core/CPUAllocator.h>
#include <c10/core/alignment.h>
#include <c10/core/impl/alloc_cpu.h>
#include <c10/util/env.h>

#include <csignal>
#include <cstdlib>
#include <fcntl.h>
#include <mutex>
#include <pthread.h>
#include <thread>

namespace hocket {
namespace {

// In this time, a thread can fault in some tens of MiB.
constexpr std::chrono::milliseconds purge_period{20};

struct ProcessCache {
    std::mutex mutex; // guards the rest
    BlockCache blocks;
    bool is_worker = false, has_thread = false;
    ReuseHistory::Clock::time_point next_release_at_fork;
};

ProcessCache &process_cache()
{
    static auto *const cache = new ProcessCache; // tensors may outlive static objects
    return *cache;
}

// Returns 0 without /proc. Allocates nothing.
size_t private_resident_pages()
{
    char text[128] = "", *next = text;
    const int file = open("/proc/self/statm", O_RDONLY | O_CLOEXEC);
    if (file < 0) return 0;
    const bool is_read = read(file, text, sizeof text - 1) > 0;
    close(file);
    size_t pages[3]; // mapped, resident, and resident but shared
    for (size_t &count : pages)
        count = strtoul(next, &next, 10);
    return is_read ? pages[1] - pages[2] : 0;
}

// Ends when little is cached, so that an idle process has no wakeups.
void *purge_periodically(void *)
{
    pthread_setname_np(pthread_self(), "hocket-cache");
    for (ProcessCache &cache = process_cache();;) {
        std::this_thread::sleep_for(purge_period);
        const std::lock_guard lock(cache.mutex);
        cache.blocks.purge(private_resident_pages() * cache.blocks.page_bytes, cache.is_worker);
        cache.has_thread = cache.blocks.cached_bytes() > BlockCache::base_bytes;
        if (!cache.has_thread) return nullptr;
    }
}

bool start_purging_thread()
{
    pthread_attr_t attributes;
    pthread_attr_init(&attributes);
    pthread_attr_setdetachstate(&attributes, PTHREAD_CREATE_DETACHED);
    pthread_attr_setstacksize(&attributes, size_t{512} << 10);
    sigset_t all, own;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &own);
    pthread_t thread;
    const int error = pthread_create(&thread, &attributes, purge_periodically, nullptr);
    pthread_sigmask(SIG_SETMASK, &own, nullptr);
    pthread_attr_destroy(&attributes);
    return !error;
}

// Workers need memory before that of the preprocessing has expired. The rate limit spares a loop
// that forks for each short epoch.
void lock_cache_for_fork()
{
    ProcessCache &cache = process_cache();
    cache.mutex.lock();
    const auto now = ReuseHistory::Clock::now();
    if (!cache.has_thread || now < cache.next_release_at_fork) return;
    cache.next_release_at_fork = now + std::chrono::minutes(5);
    cache.blocks.release();
}

// A child that kept the cached pages would make its parent copy each one that it reuses.
void reset_cache_in_child()
{
    ProcessCache &cache = process_cache();
    cache.blocks.reset();
    cache.is_worker = true;
    cache.has_thread = false;
    cache.mutex.unlock();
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
        ProcessCache &cache = process_cache();
        const std::lock_guard lock(cache.mutex);
        return cache.blocks.allocate(bytes);
    }

    // Through raw_deleter, it also gets memory of PyTorch's allocator.
    static void deallocate(void *data)
    {
        if (!data) return;
        c10::profiledCPUMemoryReporter().Delete(data);
        ProcessCache &cache = process_cache();
        const std::lock_guard lock(cache.mutex);
        if (!cache.blocks.deallocate(static_cast<char *>(data))) c10::free_cpu(data);
        if (cache.has_thread || cache.blocks.cached_bytes() <= BlockCache::base_bytes) return;
        cache.has_thread = start_purging_thread();
        if (!cache.has_thread) cache.blocks.release();
    }
};

} // namespace

bool install_allocator()
{
    static auto *const allocator = new CachingAllocator;
    if (c10::GetCPUAllocator() == c10::GetDefaultCPUAllocator()) {
        [[maybe_unused]] static const int once = pthread_atfork(
            lock_cache_for_fork, [] { process_cache().mutex.unlock(); }, reset_cache_in_child);
        c10::SetCPUAllocator(allocator);
    }
    // Only on request, since huge pages multiply the memory of a sparsely written tensor.
    const bool wants_huge_pages = c10::utils::get_env("THP_MEM_ALLOC_ENABLE") == "1";
    ProcessCache &cache = process_cache();
    const std::lock_guard lock(cache.mutex);
    cache.is_worker = false;
    if (wants_huge_pages) cache.blocks.min_huge_bytes = c10::gAlloc_threshold_thp;
    return c10::GetCPUAllocator() == allocator;
}

void release_cached_memory()
{
    const std::lock_guard lock(process_cache().mutex);
    process_cache().blocks.reset();
}

} // namespace hocket
