// SPDX-License-Identifier: Apache-2.0
#include "watch.hpp"

#include "call_site.hpp"
#include "device.hpp"
#include "types.hpp"
#include "watched_calls.hpp"

#include <c10/core/impl/VirtualGuardImpl.h>
#include <torch/library.h>

#include <map>

namespace hocket {
namespace {

using Watched = std::shared_ptr<WatchedBackend>;
using Arguments = c10::ArrayRef<c10::IValue>;

constexpr size_t max_kept_sites = 4096, max_ordinals = 4096;
constexpr uint8_t no_reduction = 0xff;

// Never destroyed, since a daemon thread may make calls while the process exits.
struct WatchTables {
    std::mutex mutex;
    std::map<std::pair<const c10d::ProcessGroup *, c10::DeviceType>, Watched> backends;
    std::unordered_map<uint64_t, hk_call_site> sites{{0, {}}}; // by their stacks
    const hk_call_site *backward = &sites[0];

    const hk_call_site *keep(const hk_call_site &site)
    {
        if (sites.size() == max_kept_sites && !sites.contains(site.stack.key)) return &sites[0];
        return &sites.try_emplace(site.stack.key, site).first->second;
    }
    Watched find(const c10d::ProcessGroup *group, c10::DeviceType type)
    {
        const auto found = backends.find({group, type});
        const bool is_own = found != backends.end() &&
                            found->second->generation == fork_generation();
        return is_own ? found->second : nullptr;
    }
} &tables = *new WatchTables;

struct WatchedOperation {
    const char *name;
    const char *data;             // the argument with the tensors that all ranks size alike
    const char *blocks = nullptr; // that with one for each rank, which may differ in size
    bool is_coalesced = false;    // otherwise further tensors of `data` are copies
};

const std::map<std::string, WatchedOperation> operations = {
    {"allreduce_", {"all_reduce", "tensors"}},
    {"allreduce_coalesced_", {"all_reduce", "tensors", nullptr, true}},
    {"broadcast_", {"broadcast", "tensors"}},
    {"reduce_", {"reduce", "tensors"}},
    {"allgather_", {"all_gather", "input_tensors", "output_tensors"}},
    {"_allgather_base_", {"all_gather", "input_tensor"}},
    {"allgather_coalesced_", {"all_gather", "input_list", nullptr, true}},
    {"allgather_into_tensor_coalesced_", {"all_gather", "inputs", nullptr, true}},
    {"reduce_scatter_", {"reduce_scatter", "output_tensors", "input_tensors"}},
    {"_reduce_scatter_base_", {"reduce_scatter", "output_tensor"}},
    {"reduce_scatter_tensor_coalesced_", {"reduce_scatter", "outputs", nullptr, true}},
    {"gather_", {"gather", "input_tensors"}},
    {"gather_into_tensor_", {"gather", "input_tensor"}},
    {"scatter_", {"scatter", "output_tensors"}},
    {"alltoall_base_", {"all_to_all", "input"}},
    {"alltoall_", {"all_to_all_v", "input_tensors"}},
    {"barrier", {"barrier", "tensor"}},
    {"monitored_barrier_", {"barrier", "tensor"}},
    {"send", {"send", "tensors"}},
    {"recv_", {"recv", "tensors"}},
    {"recv_any_source_", {"recv", "tensors"}},
};

Arguments tensors_of(const c10::IValue &value)
{
    return value.isTensor() ? Arguments(value) : value.toListRef();
}

// Call it before a call that is not recorded.
void stop_comparing()
{
    const std::lock_guard lock(tables.mutex);
    for (const auto &[key, backend] : tables.backends)
        WatchedCalls{backend, {{}}}.note(HK_WATCH_UNSEEN);
}

// As toCustomClass, without looking the class up. The schema has fixed it.
template <class T> c10::intrusive_ptr<T> object_of(const c10::IValue &value)
{
    return c10::static_intrusive_pointer_cast<T>(value.toObjectRef().getSlot(0).toCapsule());
}

// Returns whether the backend has rejected a call's arguments, rather than failed in it.
bool is_refusal(const std::exception &error)
{
    return dynamic_cast<const std::invalid_argument *>(&error) ||
           (dynamic_cast<const c10::Error *>(&error) &&
            !dynamic_cast<const c10::DistError *>(&error));
}

// c10d's operators leave the BackendSelect key free, and every call passes it once.
class WatchKernel final : public c10::OperatorKernel {
  public:
    WatchKernel(const c10::FunctionSchema &schema, const WatchedOperation &operation)
        : size_(schema.arguments().size()), returns_work_(!schema.returns().empty()),
          is_coalesced_(operation.is_coalesced), op_(hk_tool_watch_op(operation.name)),
          uneven_op_(hk_tool_watch_op(c10::str(operation.name, "_v").c_str())),
          is_barrier_(op_ == hk_tool_watch_op("barrier")),
          is_receive_(op_ == hk_tool_watch_op("recv"))
    {
        const auto index = [&](const char *name) {
            return name ? schema.argumentIndexWithName(name) : std::nullopt;
        };
        group_ = index("process_group").value();
        data_ = index(operation.data).value();
        blocks_ = index(operation.blocks);
        reduce_op_ = index("reduce_op");
        tag_ = index("tag");
        async_ = index("async_op");
        splits_ = index("output_split_sizes");
        for (const char *name : {"root_rank", "dst", "src"})
            if (index(name)) peer_ = index(name);
    }

    void operator()(const c10::OperatorHandle &op, c10::DispatchKeySet keys,
                    torch::jit::Stack *stack)
    {
        keys = keys.remove(c10::DispatchKey::BackendSelect);
        c10::Device device = at::kCPU;
        uint64_t ordinal_key = 0;
        const Arguments arguments = torch::jit::last(*stack, size_);
        const bool is_async = !async_ || arguments[*async_].toBool();
        WatchedCalls call;
        try {
            call = record(arguments, device, ordinal_key);
        } catch (const std::exception &) { // the backend decides whether the call fails
            stop_comparing();
        }
        if (!call.backend) return op.redispatchBoxed(keys, stack);
        WatchedBackend &backend = *call.backend;
        if (backend.has_streams) call.note_on_stream(device, HK_WATCH_REACHED);
        if (!backend.has_streams && !returns_work_) call.note(HK_WATCH_BLOCKED);
        try {
            op.redispatchBoxed(keys, stack);
        } catch (const std::exception &error) {
            note_exception(call, error, ordinal_key);
            throw;
        }
        if (!returns_work_) return (void)std::move(call).follow(nullptr, device);
        if (backend.has_streams && coalesce(call)) return;
        auto work = std::move(call).follow(object_of<c10d::Work>(stack->back()), device, is_async);
        if (work)
            stack->back().toObjectRef().setSlot(0, c10::IValue::make_capsule(std::move(work)));
    }

  private:
    void describe_data(Arguments arguments, size_t ranks, hk_flight_signature &call) const
    {
        Arguments data = tensors_of(arguments[data_]);
        if (!is_coalesced_) data = data.slice(0, 1);
        const at::ScalarType first = data[0].toTensor().scalar_type();
        const ElementType type = element_type(first);
        uint64_t bytes = 0;
        call.dtype = type.dtype;
        for (const c10::IValue &value : data) {
            bytes += value.toTensor().numel() * value.toTensor().element_size();
            if (value.toTensor().scalar_type() != first) call.dtype = HK_U8;
        }
        call.count = bytes / hk_dtype_size(static_cast<hk_dtype>(call.dtype));
        if (is_barrier_) call.count = returns_work_ ? 0 : 2; // 1 is hk_comm_destroy
        if (splits_) {                                       // those of the input follow
            call.count /= ranks;
            if (arguments[*splits_].toListRef().size() + arguments[*splits_ + 1].toListRef().size())
                call.op = uneven_op_;
        }
        if (!blocks_ || arguments[*blocks_].toListRef().empty()) return;
        const Arguments blocks = arguments[*blocks_].toListRef()[0].toListRef();
        uint64_t hash = 0;
        for (const c10::IValue &block : blocks) {
            hash = hash * 1000003 + block.toTensor().numel() * block.toTensor().element_size();
            if (block.toTensor().numel() != blocks[0].toTensor().numel()) call.op = uneven_op_;
        }
        if (call.op == uneven_op_) call.count = hash;
    }

    // Returns the key of its ordinal, or 0.
    uint64_t number_pair(WatchedBackend &backend, size_t peer, hk_flight_signature &call) const
    {
        backend.has_any_source |= !peer_;
        const uint64_t key = uint64_t(call.tag) << 32 | peer << 2 | is_receive_ << 1 | 1;
        const bool is_full = backend.ordinals.size() == max_ordinals;
        if ((is_receive_ && backend.has_any_source) || (is_full && !backend.ordinals.contains(key)))
            return 0;
        call.reduction = backend.ordinals[key] += 2;
        return key;
    }

    // Returns no backend if the call is not watched.
    WatchedCalls record(Arguments arguments, c10::Device &device, uint64_t &ordinal_key) const
    {
        // In the order of c10d::ReduceOp. Ranks may differ in the factor of PREMUL_SUM.
        static constexpr uint8_t reductions[] = {0, 4, 1, 2, 3, 5, 6, 7, 0};
        const Arguments data = tensors_of(arguments[data_]);
        if (data.empty() || !data[0].toTensor().defined()) return {};
        device = data[0].toTensor().device();
        const auto group = object_of<c10d::ProcessGroup>(arguments[group_]);
        std::unique_lock lock(tables.mutex);
        Watched backend = tables.find(group.get(), device.type());
        const size_t peer = peer_ ? arguments[*peer_].toInt() : 0;
        if (!backend || peer >= backend->peers.size()) return {};
        const hk_call_site *site = tables.keep(current_site());
        if (backend->has_streams && !*site->line) site = tables.backward;
        lock.unlock();
        if (backend->has_streams && is_capturing(device)) {
            WatchedCalls{backend, {{}}}.note(HK_WATCH_UNSEEN);
            return {};
        }
        hk_flight_signature call{.op = op_, .redop = no_reduction};
        describe_data(arguments, backend->peers.size(), call);
        if (reduce_op_)
            call.redop = reductions[object_of<c10d::ReduceOp>(arguments[*reduce_op_])->op_ %
                                    std::size(reductions)];
        call.codec = backend->has_streams ? HK_FLIGHT_ON_GPU : 0;
        call.peer = peer_ ? backend->peers[peer] : is_receive_ ? -1 : 0;
        if (tag_ && !backend->has_streams) call.tag = static_cast<int>(arguments[*tag_].toInt());
        std::array<char, 40> shape{};
        if (data.size() == 1 && !is_barrier_) write_shape(data[0].toTensor(), shape);
        const std::lock_guard backend_lock(backend->mutex);
        if (!backend->comm) return {};
        if (tag_) ordinal_key = number_pair(*backend, peer, call);
        return {backend, {hk_tool_watch_call(backend->comm, call, site, shape.data())}};
    }

    void note_exception(const WatchedCalls &call, const std::exception &error, uint64_t key) const
    {
        if (!returns_work_ || !is_refusal(error)) return call.note_error(error.what());
        call.note(HK_WATCH_REFUSED);
        const std::lock_guard lock(call.backend->mutex);
        if (key) call.backend->ordinals[key] -= 2;
    }

    static bool coalesce(const WatchedCalls &call)
    {
        const std::lock_guard lock(call.backend->mutex);
        if (call.backend->is_coalescing) call.backend->coalesced.push_back(call.calls[0]);
        return call.backend->is_coalescing;
    }

    const size_t size_;
    const bool returns_work_, is_coalesced_;
    const uint8_t op_, uneven_op_;
    const bool is_barrier_, is_receive_;
    size_t group_, data_;
    std::optional<int> blocks_, reduce_op_, peer_, tag_, splits_, async_;
};

// The calls of a later torch's operator may meet those of a known one.
void unknown_kernel(const c10::OperatorHandle &op, c10::DispatchKeySet keys,
                    torch::jit::Stack *stack)
{
    stop_comparing();
    op.redispatchBoxed(keys.remove(c10::DispatchKey::BackendSelect), stack);
}

bool register_kernels()
{
    c10::Dispatcher &dispatcher = c10::Dispatcher::singleton();
    // Never destroyed, which would remove the kernels.
    auto *library = new torch::Library(torch::Library::IMPL, "c10d",
                                       c10::DispatchKey::BackendSelect, __FILE__, __LINE__);
    for (const c10::OperatorName &name : dispatcher.getAllOpNames()) {
        const std::optional<c10::OperatorHandle> op = dispatcher.findSchema(name);
        if (name.getNamespace() != "c10d" || !op ||
            !op->schema().argumentIndexWithName("process_group"))
            continue;
        const auto known = operations.find(name.name.substr(strlen("c10d::")));
        const bool is_known = known != operations.end() &&
                              op->schema().argumentIndexWithName(known->second.data);
        library->impl(c10::toString(name).c_str(),
                      is_known ? torch::CppFunction::makeFromBoxedFunctor(
                                     std::make_unique<WatchKernel>(op->schema(), known->second))
                               : torch::CppFunction::makeFromBoxedFunction<unknown_kernel>());
    }
    return true;
}

Watched find_on_stream(const c10d::ProcessGroup &group, c10::Device device)
{
    const std::lock_guard lock(tables.mutex);
    Watched backend = tables.find(&group, device.type());
    return backend && backend->has_streams ? backend : nullptr;
}

} // namespace

void watch(const c10d::ProcessGroup &group, const std::vector<c10::Device> &devices, hk_comm *comm,
           std::vector<int32_t> peers, bool has_streams, bool reports_ends)
{
    [[maybe_unused]] static const bool is_registered = register_kernels();
    const Watched backend(
        new WatchedBackend{{}, comm, std::move(peers), has_streams, reports_ends});
    const std::lock_guard lock(tables.mutex);
    for (const c10::Device device : devices)
        tables.backends[{&group, device.type()}] = backend;
}

void unwatch(const c10d::ProcessGroup &group)
{
    std::unique_lock lock(tables.mutex);
    std::erase_if(tables.backends, [&](const auto &entry) {
        const std::lock_guard backend_lock(entry.second->mutex);
        if (entry.first.first == &group) entry.second->comm = nullptr;
        return entry.first.first == &group;
    });
    const bool is_last = tables.backends.empty();
    lock.unlock();
    if (is_last) stop_polling_streams();
}

void start_coalescing(c10d::ProcessGroup &group, c10::Device device)
{
    group.startCoalescing(device.type());
    const Watched backend = find_on_stream(group, device);
    if (!backend) return;
    const std::lock_guard lock(backend->mutex);
    backend->is_coalescing = true;
}

c10::intrusive_ptr<c10d::Work> end_coalescing(c10d::ProcessGroup &group, c10::Device device)
{
    WatchedCalls batch{find_on_stream(group, device)};
    if (batch.backend) {
        const std::lock_guard lock(batch.backend->mutex);
        batch.backend->is_coalescing = false;
        std::swap(batch.calls, batch.backend->coalesced);
    }
    if (batch.calls.empty()) return group.endCoalescing(device.type());
    try {
        if (!device.has_index()) device = c10::impl::VirtualGuardImpl(device.type()).getDevice();
        return WatchedCalls(batch).follow(group.endCoalescing(device.type()), device);
    } catch (const std::exception &error) {
        batch.note_error(error.what());
        throw;
    }
}

void note_backward()
{
    const std::lock_guard lock(tables.mutex);
    tables.backward = tables.keep(current_site());
}

} // namespace hocket
