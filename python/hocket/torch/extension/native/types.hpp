// SPDX-License-Identifier: Apache-2.0
// Maps torch's element types and reductions to hocket's.
#pragma once

#include "error.hpp"

#include <torch/csrc/distributed/c10d/Types.hpp>

namespace hocket {

struct ElementType {
    hk_dtype dtype;
    size_t parts; // hocket's elements in one of torch's: 2 for complex numbers

    size_t count(const at::Tensor &tensor) const { return tensor.numel() * parts; }
};

struct Reduction : ElementType {
    hk_redop op;
};

// Accepts every type. Those that hocket lacks count as unsigned integers of their size.
ElementType element_type(at::ScalarType);

// Throws HK_UNSUPPORTED if the reduction is not defined for the type.
Reduction reduction(const Caller &, at::ScalarType, const c10d::ReduceOp &);

// Returns the name that Python prints, such as "torch.float32".
std::string type_name(at::ScalarType);
// Returns hocket's name, such as "f32", or else torch's.
const char *short_type_name(at::ScalarType);

} // namespace hocket
