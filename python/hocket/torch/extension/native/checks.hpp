// SPDX-License-Identifier: Apache-2.0
// Refuses the tensors that no operation can take.
#pragma once

#include "error.hpp"

#include <ATen/core/Tensor.h>

namespace hocket {

// Throws unless all are dense tensors with the element type of `like`, on the caller's device, and
// in host or CUDA memory.
void check_tensors(const Caller &, at::TensorList, const at::Tensor &like);
// Throws for an expanded tensor, whose elements share memory.
void check_writable(const Caller &, const at::Tensor &);

} // namespace hocket
