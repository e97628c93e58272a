#include "device.hpp"

#include "torch_versions.hpp"

#include <c10/core/impl/VirtualGuardImpl.h>

#include <atomic>
#include <cstdio>
#include <dlfcn.h>

namespace hocket {
namespace {

constexpr const char *driver = "libcuda.so.1";
// From cuda.h.
constexpr int attribute_memory_type = 2; // CU_POINTER_ATTRIBUTE_MEMORY_TYPE
constexpr int attribute_is_managed = 8;  // CU_POINTER_ATTRIBUTE_IS_MANAGED
constexpr unsigned memory_type_device = 2;
constexpr int error_not_initialized = 3, error_stub_library = 34;
constexpr int first_kernel_error = 700, last_kernel_error = 719;
constexpr uintptr_t stream_legacy = 1;
constexpr int capture_mode_relaxed = 2;
using GetAttributes = int (*)(unsigned count, const int *attributes, void **values, uint64_t at);
using GetErrorName = int (*)(int error, const char **name);

// Returns NULL if the program has not loaded the library.
void *find_function(const char *library, const char *name)
{
    void *handle = dlopen(library, RTLD_LAZY | RTLD_NOLOAD);
    return handle ? dlsym(handle, name) : nullptr;
}

GetAttributes find_get_attributes()
{
    static std::atomic<GetAttributes> found{nullptr};
    if (!found)
        found = reinterpret_cast<GetAttributes>(find_function(driver, "cuPointerGetAttributes"));
    return found;
}

std::string error_name(int error)
{
    const auto get_name = reinterpret_cast<GetErrorName>(find_function(driver, "cuGetErrorName"));
    const char *name = nullptr;
    return get_name && !get_name(error, &name) && name ? name : c10::str("CUDA error ", error);
}

void *native_handle(c10::Device device)
{
#if HOCKET_HAS_NATIVE_HANDLE
    return c10::impl::VirtualGuardImpl(device.type()).getStream(device).native_handle();
#else
    static const auto get_stream = reinterpret_cast<int32_t (*)(int32_t, void **)>(
        find_function("libtorch_cuda.so", "aoti_torch_get_current_cuda_stream"));
    void *handle = nullptr;
    TORCH_CHECK(device.is_cuda() && get_stream && !get_stream(device.index(), &handle),
                "hocket cannot find the current stream of ", device, ": use PyTorch 2.13 or later");
    return handle;
#endif
}

} // namespace

bool is_cuda_memory(const Caller &caller, const void *address)
{
    unsigned type = 0, is_managed = 0;
    const int attributes[] = {attribute_memory_type, attribute_is_managed};
    void *values[] = {&type, &is_managed};
    const GetAttributes get_attributes = find_get_attributes();
    if (!get_attributes) return false;
    const int error = get_attributes(2, attributes, values, reinterpret_cast<uintptr_t>(address));
    if (error >= first_kernel_error && error <= last_kernel_error)
        return true; // the library then tells the other ranks that this GPU is lost
    if (error && error != error_not_initialized && error != error_stub_library)
        caller.fail(HK_SYSTEM, "the CUDA driver failed when asked about a tensor on ",
                    caller.device, ": ", error_name(error),
                    " in cuPointerGetAttributes. Check earlier CUDA calls for errors");
    return !error && (type == memory_type_device || is_managed);
}

void print_gpu_notice(const char *cpu_only_setting)
{
    static std::atomic<bool> printed{false};
    if (!*cpu_only_setting || printed.exchange(true)) return;
    std::fprintf(stderr,
                 "hocket: support for CUDA tensors is experimental, and was tested only on a mock "
                 "driver. %s keeps them from hocket\n",
                 cpu_only_setting);
}

c10::Stream side_stream(c10::Device device)
{
    // Programs usually take their streams from the pool of normal priority.
    return c10::impl::VirtualGuardImpl(device.type()).getStreamFromGlobalPool(device, true);
}

void *current_stream_handle(c10::Device device)
{
    void *handle = native_handle(device);
    return handle ? handle : reinterpret_cast<void *>(stream_legacy);
}

bool is_capturing(c10::Device device)
{
#if HOCKET_HAS_NATIVE_HANDLE
    return c10::impl::VirtualGuardImpl(device.type()).getStream(device).is_capturing();
#else
    static const auto get_status = reinterpret_cast<int (*)(void *, int *)>(
        find_function(driver, "cuStreamIsCapturing"));
    int status = 0;
    return get_status && !get_status(native_handle(device), &status) && status;
#endif
}

void relax_capture_mode()
{
    for (void *exchange : {find_function(driver, "cuThreadExchangeStreamCaptureMode"),
                           dlsym(RTLD_DEFAULT, "hipThreadExchangeStreamCaptureMode")}) {
        int mode = capture_mode_relaxed;
        if (exchange) reinterpret_cast<int (*)(int *)>(exchange)(&mode);
    }
}

} // namespace hocket
