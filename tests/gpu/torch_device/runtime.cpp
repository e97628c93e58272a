// SPDX-License-Identifier: Apache-2.0
// Implements torch's device, stream, event and allocator interfaces on the mock CUDA driver.
#include "runtime.hpp"

#include "mock_cuda.h"

#include <c10/core/impl/DeviceGuardImplInterface.h>

#include <map>
#include <mutex>

#define CHECK_CUDA(call) TORCH_CHECK((call) == CUDA_SUCCESS, #call " failed")

namespace test_device {
namespace {

constexpr c10::DeviceIndex device_count = MOCK_CUDA_DEVICES;
constexpr c10::StreamId pool_size = 8;

// Stream 0 is the legacy default stream. The pools of normal and of high priority follow.
struct Gpu {
    CUcontext context = nullptr;
    CUstream streams[1 + 2 * pool_size] = {};
    c10::StreamId taken[2] = {};
};

std::mutex mutex; // guards gpus and the allocator's tables
Gpu gpus[device_count];
thread_local c10::DeviceIndex current_device = 0;
thread_local c10::StreamId current_streams[device_count];

c10::DeviceIndex index_of(c10::Device device)
{
    TORCH_CHECK(device.index() < device_count, "there is no ", device);
    return device.has_index() ? device.index() : current_device;
}

c10::Stream make_stream(c10::Device device, c10::StreamId id)
{
    return c10::Stream(c10::Stream::UNSAFE, c10::Device(device_type, index_of(device)), id);
}

// Makes the stream's context current until the end of the scope. So hocket never finds one.
class Context {
  public:
    explicit Context(const c10::Stream &stream)
    {
        const std::lock_guard lock(mutex);
        Gpu &gpu = gpus[stream.device_index()];
        if (!gpu.context) {
            CHECK_CUDA(cuInit(0));
            CHECK_CUDA(cuDevicePrimaryCtxRetain(&gpu.context, stream.device_index()));
        }
        CHECK_CUDA(cuCtxPushCurrent(gpu.context));
        CUstream &native = gpu.streams[stream.id()];
        if (stream.id() && !native) CHECK_CUDA(cuStreamCreate(&native, CU_STREAM_NON_BLOCKING));
        handle = native;
    }
    ~Context()
    {
        CUcontext popped;
        cuCtxPopCurrent(&popped);
    }
    Context(const Context &) = delete;
    Context &operator=(const Context &) = delete;

    CUstream handle;
};

// Like torch's CUDA allocator, it reuses a freed block at once, but only on the block's stream.
class CachingAllocator final : public c10::Allocator {
  public:
    static CachingAllocator &instance()
    {
        static auto *allocator = new CachingAllocator; // tensors outlive static destructors
        return *allocator;
    }

    c10::DataPtr allocate(size_t bytes) override
    {
        const c10::Stream stream = current_stream(device_type);
        void *memory = bytes ? take(stream, (bytes + 511) / 512 * 512) : nullptr;
        return {memory, memory, release, stream.device()};
    }

    void copy_data(void *, const void *, size_t) const override
    {
        TORCH_CHECK(false, "the test device has no copy-on-write storage");
    }

    // Keeps a block that another stream has used from being reused.
    void record_stream(void *memory, const c10::Stream &stream)
    {
        const std::lock_guard lock(mutex);
        const auto block = reusable_.find(memory);
        if (block != reusable_.end() && block->second.first != stream.hash())
            reusable_.erase(block);
    }

  private:
    using Key = std::pair<uint64_t, size_t>; // the stream's hash and the size

    void *take(const c10::Stream &stream, size_t bytes)
    {
        const Context context(stream);
        const std::lock_guard lock(mutex);
        const Key key{stream.hash(), bytes};
        if (auto block = free_.extract(key)) return block.mapped();
        CUdeviceptr address;
        CHECK_CUDA(cuMemAlloc(&address, bytes));
        return reusable_.emplace(reinterpret_cast<void *>(address), key).first->first;
    }

    static void release(void *memory)
    {
        CachingAllocator &self = instance();
        const std::lock_guard lock(mutex);
        if (const auto block = self.reusable_.find(memory); block != self.reusable_.end())
            self.free_.emplace(block->second, memory);
    }

    std::map<void *, Key> reusable_;
    std::multimap<Key, void *> free_;
};

class Guard final : public c10::impl::DeviceGuardImplInterface {
  public:
    c10::DeviceType type() const override { return device_type; }
    c10::DeviceIndex deviceCount() const noexcept override { return device_count; }
    c10::Device getDevice() const override { return {device_type, current_device}; }
    void setDevice(c10::Device device) const override { current_device = index_of(device); }
    void uncheckedSetDevice(c10::Device device) const noexcept override
    {
        current_device = device.index();
    }
    c10::Device exchangeDevice(c10::Device device) const override
    {
        return {device_type, std::exchange(current_device, index_of(device))};
    }

    c10::Stream getStream(c10::Device device) const override { return current_stream(device); }
    c10::Stream getDefaultStream(c10::Device device) const override
    {
        return make_stream(device, 0);
    }
    c10::Stream getStreamFromGlobalPool(c10::Device device, bool high_priority) const override
    {
        const std::lock_guard lock(mutex);
        const c10::StreamId position = gpus[index_of(device)].taken[high_priority]++ % pool_size;
        return make_stream(device, 1 + high_priority * pool_size + position);
    }
    c10::Stream getNewStream(c10::Device device, int priority) const override
    {
        return getStreamFromGlobalPool(device, priority < 0);
    }
    c10::Stream exchangeStream(c10::Stream stream) const override
    {
        return make_stream(stream.device(),
                           std::exchange(current_streams[stream.device_index()], stream.id()));
    }
    void *getStreamNativeHandle(const c10::Stream stream) const override
    {
        return stream.id() ? Context(stream).handle : nullptr; // also after a driver error
    }
    void synchronizeStream(const c10::Stream &stream) const override
    {
        CHECK_CUDA(cuStreamSynchronize(Context(stream).handle));
    }

    void record(void **event, const c10::Stream &stream, const c10::DeviceIndex,
                const c10::EventFlag) const override
    {
        const Context context(stream);
        auto *native = static_cast<CUevent>(*event);
        if (!native) CHECK_CUDA(cuEventCreate(&native, CU_EVENT_DISABLE_TIMING));
        *event = native;
        CHECK_CUDA(cuEventRecord(native, context.handle));
    }
    void block(void *event, const c10::Stream &stream) const override
    {
        if (event)
            CHECK_CUDA(cuStreamWaitEvent(Context(stream).handle, static_cast<CUevent>(event), 0));
    }
    bool queryEvent(void *event) const override
    {
        return !event || cuEventQuery(static_cast<CUevent>(event)) == CUDA_SUCCESS;
    }
    void synchronizeEvent(void *event) const override
    {
        const Context context(current_stream(device_type));
        if (event) CHECK_CUDA(cuEventSynchronize(static_cast<CUevent>(event)));
    }
    void destroyEvent(void *event, const c10::DeviceIndex index) const noexcept override
    {
        const Context context(make_stream({device_type, index}, 0));
        if (event) cuEventDestroy(static_cast<CUevent>(event));
    }

    void recordDataPtrOnStream(const c10::DataPtr &data, const c10::Stream &stream) const override
    {
        CachingAllocator::instance().record_stream(data.get(), stream);
    }
};

C10_REGISTER_GUARD_IMPL(PrivateUse1, Guard);

} // namespace

c10::Stream current_stream(c10::Device device)
{
    return make_stream(device, current_streams[index_of(device)]);
}

void launch(const c10::Stream &stream, std::function<void()> kernel)
{
    using Kernel = std::function<void()>;
    const auto run = [](void *argument) {
        const std::unique_ptr<Kernel> queued(static_cast<Kernel *>(argument));
        (*queued)();
    };
    CHECK_CUDA(mock_cuda_launch(Context(stream).handle, run, new Kernel(std::move(kernel))));
}

void *backing(const void *device_memory) { return mock_cuda_backing(device_memory); }

c10::Allocator *allocator() { return &CachingAllocator::instance(); }

} // namespace test_device
