// SPDX-License-Identifier: Apache-2.0
// Finds the line of the user's program that makes a call.
#pragma once

#include <hocket/unstable/python.h>

#include <ATen/core/Tensor.h>

namespace hocket {

// Returns that of the calling thread, which stays valid until it asks again. It needs no GIL.
const hk_call_site &current_site();
// Writes "f32[4, 8]", or nothing if that is too long.
void write_shape(const at::Tensor &, std::array<char, 40> &text);
// Describes the next call on `comm`, whose data is `tensors`. It needs no GIL.
void record_call_site(hk_comm *comm, at::TensorList tensors);

} // namespace hocket
