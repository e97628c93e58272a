// SPDX-License-Identifier: Apache-2.0
// The streams and memory of the test device, as the CUDA runtime and c10::cuda provide them.
#pragma once

#include <c10/core/Allocator.h>
#include <c10/core/Stream.h>

#include <functional>

namespace test_device {

constexpr c10::DeviceType device_type = c10::DeviceType::PrivateUse1;

c10::Stream current_stream(c10::Device);
// Queues a function on the stream, as a kernel. It must not call the driver.
void launch(const c10::Stream &, std::function<void()> kernel);
// Returns the address at which a kernel can access this device memory.
void *backing(const void *device_memory);
// Allocates on the current device, for its current stream.
c10::Allocator *allocator();

} // namespace test_device
