// SPDX-License-Identifier: Apache-2.0
// What differs between the releases of PyTorch. No other file compares versions.
#pragma once

#include <torch/csrc/distributed/c10d/Backend.hpp>
#include <torch/version.h>

#define HOCKET_TORCH_FROM(minor) (TORCH_VERSION_MAJOR > 2 || TORCH_VERSION_MINOR >= (minor))

// Members of c10d::Backend and its options.
#define HOCKET_HAS_SHRINK HOCKET_TORCH_FROM(10)
#define HOCKET_HAS_GROUP_DESC HOCKET_TORCH_FROM(12)
#define HOCKET_HAS_GATHER_SINGLE HOCKET_TORCH_FROM(14)
// c10::Stream::native_handle and is_capturing.
#define HOCKET_HAS_NATIVE_HANDLE HOCKET_TORCH_FROM(13)
// c10d::Work::hasFutureResult.
#define HOCKET_HAS_FUTURE_RESULT_QUERY HOCKET_TORCH_FROM(16)
// c10d::Work::getTimeout.
#define HOCKET_HAS_WORK_TIMEOUT HOCKET_TORCH_FROM(14)

namespace hocket {

#if HOCKET_TORCH_FROM(13)
using PreMulSumSupplement = c10d::PreMulSumSupplement;
constexpr auto reduce_scatter_coalesced_type = c10d::OpType::REDUCE_SCATTER_TENSOR_COALESCED;
#else
using PreMulSumSupplement = c10d::NCCLPreMulSumSupplement;
constexpr auto reduce_scatter_coalesced_type = c10d::OpType::COALESCED;
#endif

} // namespace hocket
