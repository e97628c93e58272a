// SPDX-License-Identifier: Apache-2.0
// A caching allocator for large CPU tensors, which saves a training step its page faults.
#pragma once

namespace hocket {

// Makes it PyTorch's CPU allocator. Returns false if the program has installed another one.
// A forked child keeps freed memory only briefly, until it calls this too.
bool install_allocator();
// Returns the cached memory to the kernel.
void release_cached_memory();

} // namespace hocket
