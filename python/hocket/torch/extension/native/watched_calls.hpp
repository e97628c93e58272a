// SPDX-License-Identifier: Apache-2.0
// Follows the calls of another backend from their issue to their end (unstable/watch.h).
#pragma once

#include "communicator.hpp"

#include <hocket/unstable/watch.h>

#include <torch/csrc/distributed/c10d/Work.hpp>

namespace hocket {

// One backend of a process group.
struct WatchedBackend {
    std::mutex mutex;
    hk_comm *comm;                    // NULL once it is closed
    const std::vector<int32_t> peers; // hk_flight_signature.peer, by the group's ranks
    const bool has_streams;           // it orders its calls on streams, as NCCL does
    const bool reports_ends;          // through Work::getFutureResult, if its Works have that
    std::unordered_map<uint64_t, uint64_t> ordinals; // by operation, peer and tag
    bool has_any_source = false, is_coalescing = false;
    c10::SmallVector<hk_watch_call, 1> coalesced;
    const unsigned generation = fork_generation();
};

// Calls that end together.
struct WatchedCalls {
    std::shared_ptr<WatchedBackend> backend;
    c10::SmallVector<hk_watch_call, 1> calls;

    void note(hk_watch_event) const;
    void note_error(std::string_view message) const;
    // Notes HK_WATCH_REACHED or HK_WATCH_DONE when the current stream gets to this point.
    void note_on_stream(c10::Device, hk_watch_event) const;
    // Takes what the backend has returned, and returns the Work for the program. Both may be NULL.
    c10::intrusive_ptr<c10d::Work> follow(c10::intrusive_ptr<c10d::Work>, c10::Device,
                                          bool is_async = true) &&;
};

// Joins the thread that polls streams, and frees its events. Call it without the GIL.
void stop_polling_streams();

} // namespace hocket
