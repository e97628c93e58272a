// SPDX-License-Identifier: Apache-2.0
// A caching allocator for large CPU tensors, which saves a training step its page faults.
// It serves tensors from 64 KiB. Unused memory is released within seconds, except for 8 MiB.
// Memory that slow steps reuse stays for up to 10 minutes. `destroy_process_group()` releases
// the cache. The allocator stays off if tcmalloc, jemalloc or mimalloc is preloaded, since those
// have their own caches.
#pragma once

namespace hocket {

// Makes it PyTorch's CPU allocator. Returns false if the program has installed another one.
// A forked child keeps freed memory only briefly, until it calls this too.
bool install_allocator();
// Returns the cached memory to the kernel.
void release_cached_memory();

} // namespace hocket
