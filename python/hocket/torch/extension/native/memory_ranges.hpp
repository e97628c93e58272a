// SPDX-License-Identifier: Apache-2.0
// The contiguous CPU tensors of an operation. The library orders operations that use the same
// memory, but sees only the copy of a packed tensor. These ranges keep that order.
#pragma once

#include <ATen/core/Tensor.h>

#include <algorithm>

namespace hocket {

class MemoryRanges {
  public:
    void add(at::TensorList tensors, bool are_written)
    {
        for (const at::Tensor &tensor : tensors) {
            const c10::TensorImpl &impl = *tensor.unsafeGetTensorImpl();
            if (!impl.is_cpu() || !impl.has_storage() || impl.is_python_dispatch() ||
                tensor.is_nested() || !impl.is_contiguous())
                continue;
            const auto begin = static_cast<size_t>(impl.storage_offset()) * impl.itemsize();
            ranges_.push_back({impl.unsafe_storage().unsafeGetStorageImpl(), begin,
                               begin + tensor.nbytes(), are_written});
        }
    }

    bool conflict_with(const MemoryRanges &other) const
    {
        return std::any_of(ranges_.begin(), ranges_.end(), [&](const Range &a) {
            return std::any_of(other.ranges_.begin(), other.ranges_.end(), [&](const Range &b) {
                return a.storage == b.storage && (a.is_written || b.is_written) &&
                       std::max(a.begin, b.begin) < std::min(a.end, b.end);
            });
        });
    }

  private:
    struct Range {
        const c10::StorageImpl *storage; // only compared
        size_t begin, end;
        bool is_written;
    };

    c10::SmallVector<Range, 2> ranges_;
};

} // namespace hocket
