// SPDX-License-Identifier: Apache-2.0
// An hk_comm and its pending operations, shared by a Backend and its Works. Python owns the
// hk_comm, and destroys it only after close() and finish() have succeeded.
#pragma once

#include "behavior.hpp"
#include "error.hpp"
#include "issue_order.hpp"
#include "memory_access.hpp"
#include "trim_guard.hpp"

#include <c10/util/intrusive_ptr.h>
#include <hocket/unstable/routes.h>

#include <atomic>
#include <chrono>
#include <list>
#include <mutex>
#include <pthread.h>
#include <set>
#include <thread>
#include <tuple>
#include <vector>

namespace hocket {

class Work;
using WorkPtr = c10::intrusive_ptr<Work>;

// Changes in a child of fork(), where inherited threads are gone and their locks may be held.
unsigned fork_generation();

class Communicator : public std::enable_shared_from_this<Communicator> {
  public:
    using Position = std::list<WorkPtr>::iterator;

    // Keeps the hk_comm alive for one call. Throws if there is none, after close(), and in a child
    // of fork().
    class Use {
      public:
        explicit Use(Communicator &);
        ~Use() { communicator_.users_--; }
        Use(const Use &) = delete;
        Use &operator=(const Use &) = delete;

      private:
        Communicator &communicator_;
    };

    Communicator(hk_comm *, int rank, Behavior);

    hk_comm *const comm; // NULL in a group that waits for its first reconfigure
    const int rank;
    const Behavior behavior;
    const hk_tool_routes routes; // zeros without `comm`
    std::atomic<uint64_t> timeout_us{0};
    std::mutex issue_mutex; // guards `order`, and is held until the collective is issued
    IssueOrder order;
    std::atomic<bool> has_packed{false};    // see Operation::plan_packing
    std::atomic<bool> has_type_tags{false}; // see tag_of_types
    // Set at exit: neither a future nor a poll shows that an operation has failed.
    std::atomic<bool> keeps_threads_blocked{false};
    TrimGuard trim_guard;

    bool is_inherited() const { return generation_ != fork_generation(); }
    void check_process() const;
    bool is_closed() const { return closed_; }
    Error error(hk_status) const;

    // The list of pending operations owns them, so the program may drop a Work at any time.
    Position add(WorkPtr);
    void remove(Position);
    // These return the oldest first.
    std::vector<WorkPtr> pending();
    std::vector<WorkPtr> pending_collectives();
    std::vector<WorkPtr> pending_near(const MemoryAccess &); // at least those that overlap it
    size_t pending_count() const { return pending_count_; }
    bool has_staged_accesses() const { return staged_count_; }         // among the pending ones
    static bool has_independent_sends() { return independent_sends_; } // in any Communicator
    // Returns whether the program, or a future, still refers to a pending operation.
    bool has_referenced_works();
    // Returns the distinct descriptions of pending operations, as _pending.Call has them.
    std::set<std::tuple<bool, bool, pthread_t, pthread_t>> pending_calls();
    // Releases the buffers of operations that have finished, in amortized constant time.
    void release_finished();
    // Writes the staged outputs of finished operations whose sequence number is below this one.
    void copy_back_finished(uint64_t sequence_number);
    // Has a thread do so for all operations, since the program may never wait for them.
    void start_polling();

    // Waits for pending operations: up to `seconds`, or the larger limit for their kind. Their
    // errors stay in their Works. Returns whether all have finished.
    bool finish(double seconds, double collective_seconds);
    // Refuses later calls. Returns whether the calls of other threads have left the library.
    bool close();
    // Like close(), except for the calling thread. If it succeeds, the hk_comm is no longer
    // Python's, and destroy_kept() must follow.
    bool keep_for_this_thread();
    // Destroys all that were kept. It uses no Python object, so the interpreter may have ended.
    static void destroy_kept();

  private:
    void poll();
    std::list<WorkPtr> &list_of(const Work &);

    static inline std::atomic<size_t> independent_sends_{0};
    const unsigned generation_ = fork_generation();
    std::atomic<int> users_{0};
    std::atomic<bool> closed_{false};
    std::atomic<std::thread::id> last_user_{}; // the thread that may call after close()
    std::atomic<size_t> pending_count_{0};
    std::atomic<size_t> copy_back_count_{0}; // of pending operations that need it
    std::atomic<size_t> staged_count_{0};    // of those with staged accesses

    std::mutex mutex_; // never held while a Work is destroyed, which may take the GIL
    // Receives may stay posted, and must not slow the collectives.
    std::list<WorkPtr> collectives_, others_;
    uint64_t added_count_ = 0, indexed_count_ = 0; // see Work::place
    AccessIndex index_;                            // pending_near() brings it up to date
    bool is_polling_ = false;
    size_t release_at_count_ = 0;
    std::chrono::steady_clock::time_point release_at_time_;
};

} // namespace hocket
