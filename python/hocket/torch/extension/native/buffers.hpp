// SPDX-License-Identifier: Apache-2.0
// The memory of one operation. Contiguous tensors are used in place, and so are those that
// hk_tool_options can describe. The others go through a staging buffer on the same device.
#pragma once

#include "checks.hpp"
#include "tensors.hpp"

#include <c10/core/Event.h>

#include <functional>

namespace hocket {

class Operation;

// Keeps storages, not tensors: the program may assign to `tensor.data` while data is in flight.
// All tensors must have passed check_tensors. On a GPU, inputs are copied on the current stream,
// and the returned pointers must not be dereferenced.
class Buffers {
  public:
    // Call it first. The functions that take tensors report their accesses to the operation.
    void begin(Operation &);

    // Returns the elements of all tensors, one after another.
    const void *input(at::TensorList);
    // Returns room for the elements of all tensors, which copy_back() brings to them. It leaves out
    // the one that `unchanged` points to.
    void *output(const Caller &, at::TensorList, const at::Tensor *unchanged = nullptr);
    // Does both, for an operation in place.
    void *input_output(const Caller &, at::TensorList);
    // Uses a list that has passed can_scatter() in place, and returns its lowest address. It only
    // reads the one that `unchanged` points to.
    void *scattered(at::TensorList, Access, const size_t *&displacements,
                    const at::Tensor *unchanged = nullptr);
    // Returns the memory of a CPU tensor that is a permutation of a contiguous one, and sets
    // `order`. Returns NULL for any other.
    void *permuted(const at::Tensor &, bool reads, bool writes, const hk_tool_strides *&order);
    // Returns a copy that lives as long as the operation.
    template <class T> const T *store(const T &value)
    {
        return new (stage_on_host(sizeof value)) T(value);
    }
    // Like input() and output() for CPU tensors that each consist of so many equal blocks. The
    // memory has the first blocks of all tensors, then the second ones, and so on.
    const void *interleaved_input(at::TensorList, size_t blocks);
    // An input that is this rank's block of its output is not written.
    void *interleaved_output(const Caller &, at::TensorList, at::TensorList inputs, size_t blocks);
    // Lets copy_back() fill these tensors too, from the consecutive elements at `source`.
    void copy_later(const Caller &, const void *source, at::TensorList);
    // Like input(), but copies if it overlaps `recv` other than by being at `in_place`.
    const void *without_overlap(at::TensorList, const void *recv, size_t recv_bytes,
                                const void *in_place);
    // Returns the outputs of a coalesced call, where output i belongs to input i % inputs.size().
    // Temporaries replace those that may share memory with another input or its outputs. As in
    // Gloo, all inputs are then read first, and the outputs written in order: the first of their
    // `chunks`, then the second, and so on. Call it before taking any other memory.
    std::vector<at::Tensor> without_aliases(const Caller &, at::TensorList outputs,
                                            at::TensorList inputs, int chunks = 1);
    // Returns `combine(tensors)`, a new tensor like the first, to be used as an input.
    at::Tensor combined(at::TensorList, const std::function<at::Tensor(at::TensorList)> &combine);
    // Returns the memory of an error feedback residual, which is on the CPU for every device.
    float *residual(const Caller &, const at::Tensor &);
    // Returns an uninitialized array in host memory that lives as long as the operation.
    size_t *counts(size_t n) { return static_cast<size_t *>(stage_on_host(n * sizeof(size_t))); }
    // A gated operation copies its inputs only in copy_in(), which any thread may call once. On a
    // GPU, that follows what the caller's stream had been given at mark_stream().
    void mark_stream();
    void copy_in();
    bool needs_copy_back() const { return !copies_.empty(); }
    // Returns where to store how much of the only output is valid, if that may be less than all.
    size_t *received_bytes() { return &received_bytes_; }
    // Must succeed before copy_back(), which would overwrite the inputs of pending calls otherwise.
    // See hk_tool_release_memory.
    hk_status release_targets(hk_comm *, int64_t wait_us) const;
    // Call it once, in any thread, after the operation has succeeded. It waits for its copies.
    void copy_back();
    // Frees all memory, which may take the GIL.
    void release();
    // Call it after a failure. Memory that a queued copy may write must not go to another tensor.
    void leak_if_gpu_busy(hk_comm *);

  private:
    struct Copy {
        const void *source;
        void *target; // NULL if the copy needs torch
        size_t bytes;
        at::Tensor tensor; // the target in that case
    };

    void report(at::TensorList, Access);
    void copy_bytes_in(void *target, const void *source, size_t bytes);
    void *stage(size_t bytes);
    void *stage_on_host(size_t bytes);
    void copy_bytes(void *target, const void *source, size_t bytes) const;
    void shorten(Copy &);
    void run_copies();
    void *pack(at::TensorList);
    void keep(at::TensorList);
    template <class T> T *use_directly(at::TensorList, T *data, Access);

    Operation *operation_ = nullptr; // valid until it is issued
    c10::Device device_ = c10::kCPU;
    uint32_t alias_copies_ = 0; // the first entries of copies_, which must run last
    size_t received_bytes_ = SIZE_MAX;
    c10::SmallVector<c10::Storage, 4> storages_;
    c10::SmallVector<c10::DataPtr, 2> staging_;
    c10::SmallVector<Copy, 2> copies_;
    std::vector<std::function<void()>> deferred_; // for copy_in()
    std::optional<c10::Event> mark_;
};

} // namespace hocket
