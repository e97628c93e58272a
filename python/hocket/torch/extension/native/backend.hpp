// SPDX-License-Identifier: Apache-2.0
// hocket as a c10d::Backend. reductions.cpp and transfers.cpp have the operations. What is not
// time-critical is left to a subclass in module.cpp, which calls _native.py.
#pragma once

#include "communicator.hpp"
#include "torch_versions.hpp"

namespace hocket {

using BaseWorkPtr = c10::intrusive_ptr<c10d::Work>;
using Tensors = std::vector<at::Tensor>;
using TensorLists = std::vector<Tensors>;

uint64_t to_timeout_us(std::chrono::milliseconds);

class Backend : public c10d::Backend {
  public:
    // See Part in backend/_group.py.
    using Part = std::tuple<at::Tensor, at::Tensor, std::string, std::optional<std::string>,
                            std::optional<at::Tensor>, std::vector<at::Tensor>>;

    Backend(hk_comm *, int rank, int size, Behavior, std::chrono::milliseconds timeout);

    const Behavior behavior;
    const int64_t number; // unique in this process
    std::atomic<uint64_t> sequence_number{0}, collective_number{0};
    std::atomic<int> coalescing_threads{0};
    std::atomic<bool> watches_buckets{false};
    // HOCKET_OPTIMIZE watches tensors from this size, in all groups.
    static inline std::atomic<int64_t> min_watched_bytes{INT64_MAX};

    // Returns whether the calling thread is between startCoalescing() and endCoalescing().
    virtual bool is_coalescing() = 0;
    // Adds the Work to that of endCoalescing(), and returns a completed one in its place.
    virtual BaseWorkPtr coalesce(WorkPtr) = 0;
    // Lets hocket.torch.register_ddp_buckets see a tensor that is about to be reduced.
    virtual void watch_bucket(const at::Tensor &) = 0;

    const std::shared_ptr<Communicator> &communicator() const { return *communicator_; }
    // Continues on another hk_comm. Close the present communicator first, so that an operation
    // which another thread has begun on it fails. Only one thread may call it at a time.
    void set_communicator(hk_comm *, int rank, int size, std::chrono::milliseconds timeout);

    // Returns a Work that is complete when all of these are.
    BaseWorkPtr join(std::vector<WorkPtr>, Tensors outputs);
    // Returns the Work of a collective that Python runs, and ends with Work::resolve(). Until then
    // it may read the dense `inputs`.
    WorkPtr defer(Tensors outputs, const Tensors &inputs);
    // Returns the pending operations that write to any of these dense tensors.
    std::vector<WorkPtr> pending_writers(const Tensors &);
    std::chrono::milliseconds timeout() const;

    // Never "gloo": DDP would cast this object to ProcessGroupGloo.
    const std::string getBackendName() const override { return "hocket"; }
    c10::intrusive_ptr<Options> getBackendOptions() override;
    bool supportsSplitting() const override { return true; }
    void setTimeout(std::chrono::milliseconds) override;
    void setSequenceNumberForGroup() override {}
    uint64_t getSequenceNumberForGroup() override { return sequence_number; }
    void enableCollectivesTiming() override {}
    void waitForPendingWorks() override;
    void abort() override;

    BaseWorkPtr allreduce(Tensors &, const c10d::AllreduceOptions &) override;
    BaseWorkPtr allreduce_coalesced(Tensors &, const c10d::AllreduceCoalescedOptions &) override;
    // An all_reduce of each part, in place, or a reduce_scatter if `whole` is longer than `result`.
    BaseWorkPtr reduce_parts(const std::vector<Part> &, const at::Tensor &result,
                             const at::Tensor &whole, const c10d::AllreduceOptions &);
    BaseWorkPtr reduce(Tensors &, const c10d::ReduceOptions &) override;
    BaseWorkPtr reduce_scatter(Tensors &, TensorLists &,
                               const c10d::ReduceScatterOptions &) override;
    BaseWorkPtr _reduce_scatter_base(at::Tensor &, at::Tensor &,
                                     const c10d::ReduceScatterOptions &) override;
    BaseWorkPtr reduce_scatter_tensor_coalesced(Tensors &, Tensors &,
                                                const c10d::ReduceScatterOptions &) override;

    BaseWorkPtr broadcast(Tensors &, const c10d::BroadcastOptions &) override;
    BaseWorkPtr allgather(TensorLists &, Tensors &, const c10d::AllgatherOptions &) override;
    BaseWorkPtr allgather_coalesced(TensorLists &, Tensors &,
                                    const c10d::AllgatherOptions &) override;
    BaseWorkPtr _allgather_base(at::Tensor &, at::Tensor &,
                                const c10d::AllgatherOptions &) override;
    BaseWorkPtr allgather_into_tensor_coalesced(Tensors &, Tensors &,
                                                const c10d::AllgatherOptions &) override;
    BaseWorkPtr gather(TensorLists &, Tensors &, const c10d::GatherOptions &) override;
#if HOCKET_HAS_GATHER_SINGLE
    BaseWorkPtr gather_single(at::Tensor &, at::Tensor &, const c10d::GatherOptions &) override;
#endif
    BaseWorkPtr scatter(Tensors &, TensorLists &, const c10d::ScatterOptions &) override;
    BaseWorkPtr alltoall_base(at::Tensor &, at::Tensor &, std::vector<int64_t> &,
                              std::vector<int64_t> &, const c10d::AllToAllOptions &) override;
    BaseWorkPtr alltoall(Tensors &, Tensors &, const c10d::AllToAllOptions &) override;

    BaseWorkPtr send(Tensors &, int destination, int tag) override;
    BaseWorkPtr recv(Tensors &, int source, int tag) override;
    BaseWorkPtr recvAnysource(Tensors &, int tag) override;
    BaseWorkPtr barrier(const c10d::BarrierOptions &) override;

  private:
    // Replaced ones stay, without their hk_comm, so that operations need no lock to find theirs.
    std::list<std::shared_ptr<Communicator>> communicators_;
    std::atomic<const std::shared_ptr<Communicator> *> communicator_{nullptr}; // the last of them
};

} // namespace hocket
