// SPDX-License-Identifier: Apache-2.0
// Runs the copies that buffers.cpp has planned, on the right stream, and then frees the memory.
#include "buffers.hpp"

#include "communicator.hpp"
#include "device.hpp"

#include <c10/core/StreamGuard.h>
#include <c10/core/impl/VirtualGuardImpl.h>
#include <hocket/unstable/ordering.h>

#include <cstring>

namespace hocket {

// The ranges may overlap. On a GPU it only queues the copy on the current stream.
void Buffers::copy_bytes(void *target, const void *source, size_t bytes) const
{
    if (device_.is_cpu()) {
        std::memmove(target, source, bytes);
    } else if (target != source) {
        const InternalDispatch guard;
        const auto size = static_cast<int64_t>(bytes);
        const at::Tensor from = view_of(source, size, bytes_on(device_));
        view_of(target, size, bytes_on(device_))
            .copy_(overlap(target, bytes, source, bytes) ? from.clone() : from);
    }
}

void Buffers::mark_stream()
{
    if (device_.is_cpu() || deferred_.empty()) return;
    mark_.emplace(device_.type())
        .record(c10::impl::VirtualGuardImpl(device_.type()).getStream(device_));
}

void Buffers::copy_in()
{
    c10::OptionalStreamGuard guard;
    if (mark_) {
        guard.reset_stream(side_stream(device_));
        mark_->block(*guard.current_stream());
    }
    for (const std::function<void()> &copy : deferred_)
        copy();
    if (mark_) guard.current_stream()->synchronize();
}

hk_status Buffers::release_targets(hk_comm *comm, int64_t wait_us) const
{
    const bool is_receive = received_bytes_ != SIZE_MAX;
    if (!device_.is_cpu() || !(is_receive || Communicator::has_independent_sends())) return HK_OK;
    for (const Copy &entry : copies_) {
        if (!entry.target && is_wrapper(entry.tensor)) continue;
        const void *memory = entry.target ? entry.target : entry.tensor.const_data_ptr();
        const size_t bytes = entry.target ? entry.bytes : extent_bytes(entry.tensor);
        if (const hk_status status = hk_tool_release_memory(comm, memory, bytes,
                                                            std::max<int64_t>(wait_us, 0)))
            return status;
    }
    return HK_OK;
}

void Buffers::copy_back()
{
    if (copies_.empty()) return;
    if (alias_copies_) std::rotate(copies_.begin(), copies_.begin() + alias_copies_, copies_.end());
    if (device_.is_cpu()) return run_copies();
    // The operation has followed the earlier work of the caller's stream. The result must not wait
    // for what that stream has been given since.
    const c10::Stream stream = side_stream(device_);
    const c10::StreamGuard guard(stream);
    run_copies();
    stream.synchronize();
}

void Buffers::release()
{
    copies_.clear();
    deferred_.clear();
    staging_.clear();
    storages_.clear();
}

void Buffers::leak_if_gpu_busy(hk_comm *comm)
{
    if (device_.is_cpu() || !hk_comm_gpu_busy(comm)) return;
    for (c10::Storage &storage : storages_)
        storage.unsafeReleaseStorageImpl();
}

// Other calls may have written the rest of the tensor since the receive was posted.
void Buffers::shorten(Copy &entry)
{
    if (entry.target) {
        entry.bytes = received_bytes_;
        return;
    }
    void *const whole = stage(entry.bytes);
    pack_values(whole, entry.tensor);
    copy_bytes(whole, entry.source, received_bytes_);
    entry.source = whole;
}

void Buffers::run_copies()
{
    if (received_bytes_ < copies_[0].bytes) shorten(copies_[0]);
    for (const Copy &entry : copies_) {
        if (entry.target)
            copy_bytes(entry.target, entry.source, entry.bytes);
        else
            unpack_values(entry.tensor, entry.source);
    }
}

} // namespace hocket
