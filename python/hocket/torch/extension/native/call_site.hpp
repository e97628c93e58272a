// SPDX-License-Identifier: Apache-2.0
// Finds the line of the user's program that makes a call.
#pragma once

#include <hocket/unstable/call_site.h>
#include <hocket/unstable/python.h>

#include <ATen/core/Tensor.h>

namespace hocket {

// Describes the next call on `comm`, whose data is `tensors`. It needs no GIL.
void record_call_site(hk_comm *comm, at::TensorList tensors);

} // namespace hocket
