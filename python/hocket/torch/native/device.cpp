#include "device.hpp"

#include <c10/core/impl/VirtualGuardImpl.h>

#include <atomic>
#include <dlfcn.h>

namespace hocket {
namespace {

// From cuda.h.
constexpr int attribute_memory_type = 2; // CU_POINTER_ATTRIBUTE_MEMORY_TYPE
constexpr int attribute_is_managed = 8;  // CU_POINTER_ATTRIBUTE_IS_MANAGED
constexpr unsigned memory_type_device = 2;
constexpr uintptr_t stream_legacy = 1;
using GetAttributes = int (*)(unsigned count, const int *attributes, void **values, uint64_t at);

// Returns cuPointerGetAttributes, or NULL if the program has not loaded the driver.
GetAttributes find_get_attributes()
{
    static std::atomic<GetAttributes> found{nullptr};
    if (!found)
        if (void *driver = dlopen("libcuda.so.1", RTLD_LAZY | RTLD_NOLOAD))
            found = reinterpret_cast<GetAttributes>(dlsym(driver, "cuPointerGetAttributes"));
    return found;
}

} // namespace

bool is_cuda_memory(const void *address)
{
    unsigned type = 0, is_managed = 0;
    const int attributes[] = {attribute_memory_type, attribute_is_managed};
    void *values[] = {&type, &is_managed};
    const GetAttributes get_attributes = find_get_attributes();
    return get_attributes &&
           !get_attributes(2, attributes, values, reinterpret_cast<uintptr_t>(address)) &&
           (type == memory_type_device || is_managed);
}

c10::Stream side_stream(c10::Device device)
{
    // Programs usually take their streams from the pool of normal priority.
    return c10::impl::VirtualGuardImpl(device.type()).getStreamFromGlobalPool(device, true);
}

void *current_stream_handle(c10::Device device)
{
    void *handle = c10::impl::VirtualGuardImpl(device.type()).getStream(device).native_handle();
    return handle ? handle : reinterpret_cast<void *>(stream_legacy);
}

} // namespace hocket
