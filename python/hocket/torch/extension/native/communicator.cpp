// SPDX-License-Identifier: Apache-2.0
#include "communicator.hpp"

#include "call_site.hpp"
#include "future_threads.hpp"
#include "work.hpp"

#include <pthread.h>
#include <thread>

namespace hocket {
namespace {

// Waking a thread for each operation would take longer than a small operation, so it polls. It also
// rests twenty times as long as it works, in case many receives stay posted.
constexpr std::chrono::milliseconds poll_interval{2};
constexpr int poll_rest_factor = 20;
constexpr std::chrono::milliseconds max_poll_interval{100};
constexpr int max_idle_polls = 50;

// Never destroyed, since a Work's tensors cannot be freed after the interpreter.
auto &kept = *new std::vector<std::shared_ptr<Communicator>>;

hk_tool_routes routes_of(hk_comm *comm)
{
    hk_tool_routes routes{};
    if (comm) hk_tool_routes_read(comm, &routes);
    return routes;
}

bool is_independent_send(const Work &work)
{
    return work.envelope && work.retrieveOpType() == c10d::OpType::SEND;
}

uint64_t place_of(const WorkPtr &work) { return work->place; }

void destroy(Communicator &communicator)
{
    const std::vector<WorkPtr> works = communicator.pending();
    if (!std::all_of(works.begin(), works.end(), std::mem_fn(&Work::is_collective)))
        hk_comm_leave(communicator.comm);
    hk_comm_destroy(communicator.comm);
}

} // namespace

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
    if (!communicator.comm)
        throw Error(HK_INVALID, c10::str("rank ", communicator.rank,
                                         ": this group was created with enable_reconfigure=True: "
                                         "call reconfigure first"));
    communicator.users_++;
    if (!communicator.closed_ || communicator.last_user_ == std::this_thread::get_id()) return;
    communicator.users_--;
    throw Error(HK_INVALID,
                c10::str("rank ", communicator.rank, ": this communicator has been destroyed"));
}

Communicator::Communicator(hk_comm *comm, int rank, Behavior behavior)
    : comm(comm), rank(rank), behavior(std::move(behavior)), routes(routes_of(comm))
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
    std::string text = *message ? message : hk_last_error(nullptr);
    if (status == HK_MISMATCH && (order.has_callback_collectives ||
                                  (order.has_origins && text.find("in tag") != std::string::npos)))
        text += ". Collectives in a future's callback race with the others of their group: wait "
                "for the future first";
    if (status == HK_MISMATCH && has_packed && text.find("differ in tag") != std::string::npos)
        text += ". The tag of a coalesced call is a hash of its tensors' sizes: pass the same "
                "sizes on all ranks";
    if (status == HK_MISMATCH && has_type_tags && text.find("differ in tag") != std::string::npos)
        text += ". The tag stands for bool or a float8 type: pass the same dtype on all ranks";
    if (status == HK_MISMATCH) text += hk_tool_mismatch_lines(comm);
    if (status == HK_PEER_LOST || status == HK_PEER_LEFT) text += behavior.lost_peer_suffix;
    hk_python_check_interrupt(true);
    return {status, text};
}

std::list<WorkPtr> &Communicator::list_of(const Work &work)
{
    return work.is_collective() ? collectives_ : others_;
}

Communicator::Position Communicator::add(WorkPtr work)
{
    const std::lock_guard lock(mutex_);
    pending_count_++;
    copy_back_count_ += work->needs_copy_back();
    staged_count_ += work->accesses.has_staged();
    if (is_independent_send(*work)) independent_sends_++;
    work->place = ++added_count_;
    std::list<WorkPtr> &list = list_of(*work);
    return list.insert(list.end(), std::move(work));
}

void Communicator::remove(Position position)
{
    std::list<WorkPtr> removed;
    const std::lock_guard lock(mutex_);
    pending_count_--;
    copy_back_count_ -= (*position)->needs_copy_back();
    staged_count_ -= (*position)->accesses.has_staged();
    if (is_independent_send(**position)) independent_sends_--;
    if ((*position)->place <= indexed_count_) index_.remove(position->get(), (*position)->accesses);
    removed.splice(removed.end(), list_of(**position), position);
}

std::vector<WorkPtr> Communicator::pending()
{
    if (!pending_count_) return {};
    const std::lock_guard lock(mutex_);
    std::vector<WorkPtr> works;
    std::ranges::merge(collectives_, others_, std::back_inserter(works), {}, place_of, place_of);
    return works;
}

std::vector<WorkPtr> Communicator::pending_collectives()
{
    if (!pending_count_) return {};
    const std::lock_guard lock(mutex_);
    return {collectives_.begin(), collectives_.end()};
}

std::vector<WorkPtr> Communicator::pending_near(const MemoryAccess &access)
{
    const std::lock_guard lock(mutex_);
    for (const std::list<WorkPtr> *list : {&collectives_, &others_})
        for (auto at = list->rbegin(); at != list->rend() && (*at)->place > indexed_count_; ++at)
            index_.add(at->get(), (*at)->accesses);
    indexed_count_ = added_count_;
    std::vector<WorkPtr> works;
    for (Work *work : index_.near(access))
        works.push_back(WorkPtr::reclaim_copy(work));
    std::ranges::sort(works, {}, place_of);
    works.erase(std::unique(works.begin(), works.end()), works.end());
    return works;
}

bool Communicator::has_referenced_works()
{
    if (is_inherited()) return false;
    const std::lock_guard lock(mutex_);
    const auto is_referenced = [](const WorkPtr &work) { return work.use_count() > 1; };
    return std::ranges::any_of(collectives_, is_referenced) ||
           std::ranges::any_of(others_, is_referenced);
}

std::set<std::tuple<bool, bool, pthread_t, pthread_t>> Communicator::pending_calls()
{
    std::set<std::tuple<bool, bool, pthread_t, pthread_t>> calls;
    if (is_inherited()) return calls;
    const std::lock_guard lock(mutex_);
    for (const std::list<WorkPtr> *list : {&collectives_, &others_})
        for (const WorkPtr &work : *list)
            calls.emplace(work->retrieveOpType() == c10d::OpType::SEND, work->is_collective(),
                          work->issuer, work->waiter.load(std::memory_order_relaxed));
    return calls;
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

void Communicator::copy_back_finished(uint64_t sequence_number)
{
    if (!copy_back_count_ || is_inherited()) return;
    const bool is_poll = sequence_number == UINT64_MAX;
    std::vector<WorkPtr> works;
    {
        const std::lock_guard lock(mutex_);
        for (const WorkPtr &work : collectives_) {
            if (work->sequence_number >= sequence_number) break;
            if (work->needs_copy_back()) works.push_back(work);
        }
        if (is_poll)
            std::ranges::copy_if(others_, std::back_inserter(works),
                                 std::mem_fn(&Work::needs_copy_back));
    }
    for (const WorkPtr &work : works)
        work->test();
}

void Communicator::start_polling()
{
    const std::lock_guard lock(mutex_);
    if (is_polling_) return;
    try {
        std::thread([self = shared_from_this()] { self->poll(); }).detach();
    } catch (const std::system_error &) {
        throw Error(HK_SYSTEM, c10::str("rank ", rank,
                                        ": cannot start a thread that writes the outputs of "
                                        "asynchronous operations: check `ulimit -u`"));
    }
    is_polling_ = true;
}

void Communicator::poll()
{
    using Clock = std::chrono::steady_clock;
    block_signals();
    pthread_setname_np(pthread_self(), "hocket-outputs");
    Clock::duration rest = poll_interval;
    for (int idle = 0;; idle = copy_back_count_ ? 0 : idle + 1) {
        std::this_thread::sleep_for(rest);
        const auto begin = Clock::now();
        try {
            const Use use(*this); // so close() waits, and no later round can take the GIL
            copy_back_finished(UINT64_MAX);
        } catch (const Error &) {
            return;
        }
        rest = std::clamp<Clock::duration>(poll_rest_factor * (Clock::now() - begin), poll_interval,
                                           max_poll_interval);
        const std::lock_guard lock(mutex_);
        is_polling_ = idle < max_idle_polls || copy_back_count_;
        if (!is_polling_) return;
    }
}

bool Communicator::finish(double seconds, double collective_seconds)
{
    if (is_inherited()) return false;
    Stopwatch stopwatch;
    bool finished = true;
    // A callback of one operation may issue the next.
    for (auto works = pending(); finished && !works.empty(); works = pending()) {
        for (const WorkPtr &work : works) {
            const double own = work->is_collective() ? collective_seconds : 0;
            finished &= work->wait_until(stopwatch, std::max(seconds, own));
        }
    }
    return finished;
}

bool Communicator::close()
{
    closed_ = true;
    if (!is_inherited()) trim_guard.release();
    for (Stopwatch stopwatch; users_ && stopwatch.seconds() < 5;)
        std::this_thread::sleep_for(std::chrono::microseconds(100));
    return !users_;
}

bool Communicator::keep_for_this_thread()
{
    if (!close() || pending_count_) return false;
    last_user_ = std::this_thread::get_id();
    kept.push_back(shared_from_this());
    return true;
}

// Each ends with a barrier. With a high latency, threads let those overlap.
void Communicator::destroy_kept()
{
    std::vector<std::thread> threads;
    for (const std::shared_ptr<Communicator> &communicator : kept) {
        if (communicator->is_inherited()) continue;
        try {
            if (communicator->routes.has_high_latency) {
                threads.emplace_back(destroy, std::ref(*communicator));
                continue;
            }
        } catch (const std::system_error &) { // no thread can start
        }
        destroy(*communicator);
    }
    for (std::thread &thread : threads)
        thread.join();
}

} // namespace hocket
