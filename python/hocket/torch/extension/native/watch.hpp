// SPDX-License-Identifier: Apache-2.0
// Sees the calls of other backends at torch's dispatcher, for HOCKET_WATCH. torch's own hooks of a
// process group are told neither a reduction's operator nor a tag. No function needs the GIL.
#pragma once

#include <hocket/hocket.h>

#include <torch/csrc/distributed/c10d/ProcessGroup.hpp>

namespace hocket {

// Records a group's calls on these types of device, until unwatch(). The other arguments are the
// fields of WatchedBackend.
void watch(const c10d::ProcessGroup &, const std::vector<c10::Device> &, hk_comm *,
           std::vector<int32_t> peers, bool has_streams, bool reports_ends);
void unwatch(const c10d::ProcessGroup &);

// The dispatcher does not see coalescing, whose calls start only at its end. These two call the
// group's methods.
void start_coalescing(c10d::ProcessGroup &, c10::Device);
c10::intrusive_ptr<c10d::Work> end_coalescing(c10d::ProcessGroup &, c10::Device);

// Notes the line of a backward pass. On a GPU its calls come from a thread without a Python stack.
void note_backward();

} // namespace hocket
