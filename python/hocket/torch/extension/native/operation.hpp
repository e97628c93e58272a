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
    // Returns whether the program may overwrite the inputs of a reduce_scatter before it ends.
    bool outlives_inputs() const
    {
        return backend_.behavior.independent_messages && (mode_.async || is_coalesced_);
    }
    void check_single(at::TensorList, const char *argument) const;
    void check_one_per_rank(at::TensorList) const;
    int checked_root(int64_t root) const;
    // Checks the tensors of a collective in which ranks give their own counts, and returns their
    // type. In Gloo's place, empty ones may have any.
    ElementType own_count_type();
    // In Gloo's place, gives a call without data the same type on all ranks.
    void untype_if_empty(hk_call &) const;
    // Returns the indices of the tensors for each collective: see hk_tool_plan_packing. Call it
    // before taking any memory.
    std::vector<std::vector<size_t>> plan_packing(at::TensorList, size_t copies = 1,
                                                  bool sums = false);
    // Describes a send or receive. Call it before taking any memory.
    void set_envelope(int peer, int tag);
    // Returns false if order() would have no effect.
    bool needs_order(Access access)
    {
        if (access >= Access::staged_read) find_earlier();
        return earlier_count_ || (access != Access::staged_read && (mode_.async || is_coalesced_));
    }
    // Returns whether a write to one of these would have to wait for a send or receive. If it is
    // staged instead, the peers need not wait too.
    bool follows_message(at::TensorList);
    // Makes the operation follow the pending ones that conflict with the access, and later ones
    // follow this one. It never waits.
    void order(MemoryAccess);

    BaseWorkPtr issue(Issue);
    // Issues one of hk_run's operations, which lets a repeated blocking call take the fast path.
    // Its options are NULL, or a Transfer's layout.
    BaseWorkPtr issue(hk_call);
    // Issues several operations that start together. They must ignore the request.
    BaseWorkPtr issue_group(Issue);

  private:
    void find_earlier();
    const std::vector<WorkPtr> &earlier_near(const MemoryAccess &);

    Backend &backend_;
    const std::shared_ptr<Communicator> &communicator_; // the backend's when the call began
    const at::TensorList inputs_, outputs_;
    const Mode mode_;
    const bool is_coalesced_;
    ProfilerEvent event_;
    WorkPtr work_;
    std::vector<WorkPtr> earlier_; // what order() compares with, the oldest first
    size_t earlier_count_ = 0;     // of all pending operations
    bool has_found_earlier_ = false;
    int sizes_tag_ = 0;
};

// Returns a copy of the options that an Operation::Issue function receives.
inline hk_options copy_options(const hk_options *options)
{
    const hk_options defaults = HK_OPTIONS_INIT;
    return options ? *options : defaults;
}

// Combines those options with a Transfer's layout, which may be NULL.
class CallOptions {
  public:
    CallOptions(const hk_options *common, const hk_options *layout) : options_(common)
    {
        if (!layout) return;
        all_ = *reinterpret_cast<const hk_tool_options *>(layout);
        all_.base = copy_options(common);
        all_.base.size = sizeof all_;
        all_.base.priority = HK_TOOL_OPTIONS;
        options_ = &all_.base;
    }
    CallOptions(const CallOptions &) = delete;

    const hk_options *get() const { return options_; }

  private:
    const hk_options *options_;
    hk_tool_options all_;
};

} // namespace hocket
