// SPDX-License-Identifier: Apache-2.0
#include "communicator.hpp"

#include "work.hpp"

#include <pthread.h>
#include <thread>

namespace hocket {

unsigned fork_generation()
{
    static unsigned generation = 0;
    [[maybe_unused]] static const int registered = pthread_atfork(nullptr, nullptr,
                                                                  [] { generation++; });
    return generation;
}

Communicator::Use::Use(Communicator &communicator) : communicator_(communicator)
{
    communicator.check_process();
    communicator.users_++;
    if (!communicator.closed_) return;
    communicator.users_--;
    throw Error(HK_INVALID,
                c10::str("rank ", communicator.rank, ": this communicator has been destroyed"));
}

Communicator::Communicator(hk_comm *comm, bool replaces_gloo)
    : comm(comm), rank(hk_comm_rank(comm)), replaces_gloo(replaces_gloo)
{}

void Communicator::check_process() const
{
    if (is_inherited())
        throw Error(HK_FORKED, c10::str("rank ", rank,
                                        ": a process group of the parent was used in a child of "
                                        "fork: create a new group in the child"));
}

Error Communicator::error(hk_status status) const
{
    const char *message = hk_last_error(comm);
    return {status, *message ? message : hk_last_error(nullptr)};
}

Communicator::Position Communicator::add(WorkPtr work)
{
    const std::lock_guard lock(mutex_);
    pending_count_++;
    return pending_.insert(pending_.end(), std::move(work));
}

void Communicator::remove(Position position)
{
    std::list<WorkPtr> removed;
    const std::lock_guard lock(mutex_);
    pending_count_--;
    removed.splice(removed.end(), pending_, position);
}

std::vector<WorkPtr> Communicator::pending()
{
    if (!pending_count_) return {};
    const std::lock_guard lock(mutex_);
    return {pending_.begin(), pending_.end()};
}

// Testing a request that is not finished costs system calls. So the whole list is tested only when
// it has doubled, or after a time that grows with its length.
void Communicator::release_finished()
{
    if (!pending_count_) return;
    const auto now = std::chrono::steady_clock::now();
    {
        const std::lock_guard lock(mutex_);
        if (pending_count_ < release_at_count_ && now < release_at_time_) return;
    }
    for (const WorkPtr &work : pending())
        work->test();
    const std::lock_guard lock(mutex_);
    release_at_count_ = 2 * pending_count_ + 16;
    release_at_time_ = now + std::chrono::microseconds(1000 + 50 * pending_count_);
}

bool Communicator::finish(double seconds, double send_seconds, double collective_seconds)
{
    if (is_inherited()) return false;
    Stopwatch stopwatch;
    bool finished = true;
    // A callback of one operation may issue the next.
    for (auto works = pending(); finished && !works.empty(); works = pending()) {
        for (const WorkPtr &work : works) {
            const double own = work->retrieveOpType() == c10d::OpType::SEND ? send_seconds
                               : work->is_collective()                      ? collective_seconds
                                                                            : 0;
            finished &= work->wait_until(stopwatch, std::max(seconds, own));
        }
    }
    return finished;
}

bool Communicator::close()
{
    closed_ = true;
    for (Stopwatch stopwatch; users_ && stopwatch.seconds() < 5;)
        std::this_thread::sleep_for(std::chrono::microseconds(100));
    return !users_;
}

} // namespace hocket
