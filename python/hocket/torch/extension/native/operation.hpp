// SPDX-License-Identifier: Apache-2.0
// The steps that every operation of a Backend takes, from the call to its Work.
#pragma once

#include "backend.hpp"
#include "profiler.hpp"
#include "types.hpp"
#include "work.hpp"

namespace hocket {

// Create it, check the arguments, take the memory from `buffers`, then call one of the issuing
// functions. Until then an exception leaves the group as it was.
class Operation : public Caller {
  public:
    struct Mode {
        std::chrono::milliseconds timeout = c10d::kUnsetTimeout;
        bool async = true;

        Mode() = default;
        template <class Options>
        Mode(const Options &options) : timeout(options.timeout), async(options.asyncOp)
        {}
    };
    // Calls the library, and returns its status. The options are NULL if all have their defaults.
    using Issue = c10::function_ref<hk_status(hk_comm *, const hk_options *, hk_request **)>;

    // `name` is a static string. The lists must outlive this object.
    Operation(Backend &, const char *name, c10d::OpType, at::TensorList inputs,
              at::TensorList outputs, Mode);

    Work &work() { return *work_; }
    Buffers &buffers() { return work_->buffers; }
    void check_single(at::TensorList, const char *argument) const;
    void check_one_per_rank(at::TensorList) const;
    int checked_root(int64_t root) const;
    // Checks the tensors of a collective in which ranks give their own counts, and returns their
    // type. In Gloo's place, empty ones may have any.
    ElementType own_count_type();
    // In Gloo's place, gives a call without data the same type on all ranks.
    void untype_if_empty(hk_call &) const;
    // Divides the tensors of a coalesced call into collectives, and returns the indices for each.
    // The small ones of a type share one. The whole vector of a tensor has `copies` times its size.
    // Call it before taking any memory.
    std::vector<std::vector<size_t>> plan_packing(at::TensorList, size_t copies = 1,
                                                  bool sums = false);
    // Describes a send or receive. Call it before taking any memory.
    void set_envelope(int peer, int tag);
    // Returns false if order() would have no effect.
    bool needs_order(Access access)
    {
        if (access >= Access::staged_read) find_earlier();
        return !earlier_.empty() ||
               (access != Access::staged_read && (mode_.async || is_coalesced_));
    }
    // Makes the operation follow the pending ones that conflict with the access, and later ones
    // follow this one. It never waits.
    void order(MemoryAccess);

    BaseWorkPtr issue(Issue);
    // Issues one of hk_run's operations, which lets a repeated blocking call take the fast path.
    BaseWorkPtr issue(hk_call);
    // Issues several operations that start together. They must ignore the request.
    BaseWorkPtr issue_group(Issue);

  private:
    void find_earlier();

    Backend &backend_;
    const std::shared_ptr<Communicator> &communicator_; // the backend's when the call began
    const at::TensorList inputs_, outputs_;
    const Mode mode_;
    const bool is_coalesced_;
    const ProfilerEvent event_;
    WorkPtr work_;
    std::vector<WorkPtr> earlier_; // what order() compares with, the oldest first
    bool has_found_earlier_ = false;
    int sizes_tag_ = 0;
};

// Returns a copy of the options that an Operation::Issue function receives.
inline hk_options copy_options(const hk_options *options)
{
    const hk_options defaults = HK_OPTIONS_INIT;
    return options ? *options : defaults;
}

} // namespace hocket
