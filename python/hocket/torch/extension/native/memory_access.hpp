// SPDX-License-Identifier: Apache-2.0
// An operation's use of a tensor's memory. The library orders operations that use the same memory,
// but sees only the copy of a staged tensor. These keep that order for all tensors.
#pragma once

#include <ATen/core/Tensor.h>
#include <hocket/unstable/layouts.h>

#include <algorithm>
#include <bit>
#include <map>
#include <set>

namespace hocket {

// A staged access is a copy: a read before the library starts, or a write after it has finished.
enum class Access : uint8_t { read, write, staged_read, staged_write };

// Returns the bytes from the first element of a tensor to the end of its last. It is not empty.
inline size_t extent_bytes(const at::Tensor &tensor)
{
    if (tensor.is_contiguous()) return tensor.nbytes();
    int64_t last = 0;
    for (int64_t d = 0; d < tensor.dim(); d++)
        last += tensor.stride(d) * (tensor.size(d) - 1);
    return (last + 1) * tensor.element_size();
}

class MemoryAccess {
  public:
    MemoryAccess(const void *data, size_t bytes, Access access)
        : begin_(reinterpret_cast<intptr_t>(data)), end_(begin_ + static_cast<intptr_t>(bytes)),
          access_(access)
    {}

    // The tensor is not empty, and has its own memory.
    MemoryAccess(const at::Tensor &tensor, Access access)
        : MemoryAccess(tensor.const_data_ptr(), extent_bytes(tensor), access)
    {
        if (tensor.is_non_overlapping_and_dense()) return;
        for (int64_t d = 0; d < tensor.dim(); d++)
            if (tensor.stride(d))
                axes_.push_back({tensor.stride(d) * tensor.itemsize(),
                                 static_cast<size_t>(tensor.size(d) - 1)});
    }

    Access kind() const { return access_; }
    bool is_staged() const { return access_ >= Access::staged_read; }

    // Returns whether this writes the very bytes of the other, and so follows all that it must.
    bool overwrites(const MemoryAccess &other) const
    {
        const auto key = [](hk_tool_axis axis) { return std::pair(axis.stride_bytes, axis.last); };
        return is_write() && begin_ == other.begin_ && end_ == other.end_ &&
               std::ranges::equal(axes_, other.axes_, {}, key, key);
    }

    // Returns whether the two must run in order, and the library cannot see that.
    bool conflicts_with(const MemoryAccess &other) const
    {
        return begin_ < other.end_ && other.begin_ < end_ && (is_write() || other.is_write()) &&
               (is_staged() || other.is_staged()) &&
               hk_tool_share_byte(begin_, end_, axes_.data(), axes_.size(), other.begin_,
                                  other.end_, other.axes_.data(), other.axes_.size());
    }

  private:
    friend class MemoryAccesses;
    friend class AccessIndex;

    bool is_write() const { return access_ == Access::write || access_ == Access::staged_write; }

    intptr_t begin_, end_;
    Access access_;
    std::vector<hk_tool_axis> axes_; // empty without gaps
};

// All accesses of one operation, which may have a tensor for each rank.
class MemoryAccesses {
  public:
    void add(MemoryAccess access) { all_.push_back(std::move(access)); }

    // Call it after the last add(). Staged reads have ended by then, unless they are deferred.
    void seal(bool defers_reads)
    {
        const auto has_ended = [](const MemoryAccess &a) {
            return a.kind() == Access::staged_read;
        };
        if (!defers_reads)
            all_.erase(std::remove_if(all_.begin(), all_.end(), has_ended), all_.end());
        if (all_.size() > 1) std::ranges::sort(all_, {}, &MemoryAccess::begin_);
        for (const MemoryAccess &access : all_) {
            longest_ = std::max(longest_, access.end_ - access.begin_);
            has_staged_ |= access.is_staged();
        }
    }

    bool has_staged() const { return has_staged_; }

    // Returns one that conflicts with `access`, or NULL.
    const MemoryAccess *find_conflict(const MemoryAccess &access) const
    {
        auto own = std::ranges::upper_bound(all_, access.begin_ - longest_, {},
                                            &MemoryAccess::begin_);
        for (; own != all_.end() && own->begin_ < access.end_; ++own)
            if (own->conflicts_with(access)) return own;
        return nullptr;
    }

  private:
    friend class AccessIndex;
    c10::SmallVector<MemoryAccess, 2> all_;
    intptr_t longest_ = 0;
    bool has_staged_ = false;
};

class Work;

// Finds the operations whose accesses are near some memory, however many others there are. Among
// extents of similar length, those that reach an address begin shortly before it.
class AccessIndex {
  public:
    void add(Work *work, const MemoryAccesses &accesses)
    {
        for (const MemoryAccess &access : accesses.all_)
            by_width_[width_of(access)].emplace(access.begin_, work);
    }

    void remove(Work *work, const MemoryAccesses &accesses)
    {
        for (const MemoryAccess &access : accesses.all_)
            by_width_[width_of(access)].erase({access.begin_, work});
    }

    // Returns at least those that overlap it, some of them repeatedly.
    std::vector<Work *> near(const MemoryAccess &access) const
    {
        std::vector<Work *> found;
        for (const auto &[width, begins] : by_width_)
            for (auto at = begins.lower_bound({access.begin_ - (intptr_t{1} << width), nullptr});
                 at != begins.end() && at->first < access.end_; ++at)
                found.push_back(at->second);
        return found;
    }

  private:
    static int width_of(const MemoryAccess &access)
    {
        return static_cast<int>(std::bit_width(static_cast<size_t>(access.end_ - access.begin_)));
    }

    std::map<int, std::set<std::pair<intptr_t, Work *>>> by_width_;
};

} // namespace hocket
