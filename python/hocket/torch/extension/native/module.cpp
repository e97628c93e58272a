// SPDX-License-Identifier: Apache-2.0
// The Python module. No other file takes the GIL.
#include "allocator.hpp"
#include "backend.hpp"
#include "call_site.hpp"
#include "flight_recorder.hpp"
#include "future_threads.hpp"
#include "math_bits.hpp"
#include "step_phases.hpp"
#include "watch.hpp"
#include "work.hpp"

#include <hocket/unstable/call_site.h>
#include <torch/csrc/utils/pybind.h>

#include <pybind11/chrono.h>
#include <sys/syscall.h>
#include <unistd.h>

namespace hocket {
namespace {

using WithoutGil = py::call_guard<py::gil_scoped_release>;
using BackendPtr = c10::intrusive_ptr<c10d::Backend>;
using StorePtr = c10::intrusive_ptr<c10d::Store>;

// Needs no GIL, since only this thread changes the answer.
bool is_handling_exception()
{
    const PyThreadState *thread = Py_IsInitialized() ? PyGILState_GetThisThreadState() : nullptr;
    for (const auto *item = thread ? thread->exc_info : nullptr; item; item = item->previous_item)
        if (item->exc_value && item->exc_value != Py_None) return true;
    return false;
}

// The base class of NativeBackend in _native.py, whose methods it calls.
class PythonBackend final : public Backend {
  public:
    using Backend::Backend;

    bool is_coalescing() override { return call<bool>("_is_coalescing"); }
    BaseWorkPtr coalesce(WorkPtr work) override
    {
        BaseWorkPtr placeholder = join({}, work->result());
        call("_coalesce", work);
        return placeholder;
    }
    void watch_bucket(const at::Tensor &tensor) override { call("_watch_bucket", tensor); }

    void startCoalescing() override { call("start_coalescing"); }
    BaseWorkPtr endCoalescing() override { return call<WorkPtr>("end_coalescing"); }
    BaseWorkPtr allreduce_sparse(Tensors &tensors, const c10d::AllreduceOptions &options) override
    {
        return call<WorkPtr>("_allreduce_sparse", tensors, options);
    }
    BaseWorkPtr barrier(const c10d::BarrierOptions &options) override
    {
        if (is_handling_exception()) call("_note_exception");
        return Backend::barrier(options);
    }
    void monitoredBarrier(const c10d::BarrierOptions &options, bool wait_all_ranks) override
    {
        call("monitored_barrier", options.timeout, wait_all_ranks);
    }
    BackendPtr split(const StorePtr &store, const std::vector<int> &ranks,
                     const c10::intrusive_ptr<Options> &options) override
    {
        return call<std::optional<BackendPtr>>("_split", store, ranks, options).value_or(nullptr);
    }
    BackendPtr merge(const StorePtr &store, const c10::intrusive_ptr<Options> &options,
                     const int &rank, const int &size) override
    {
        return call<BackendPtr>("_merge", store, options, rank, size);
    }
#if HOCKET_HAS_SHRINK
    bool supportsShrinking() const override { return true; }
    BackendPtr shrink(const std::vector<int64_t> &excluded, int flags,
                      const c10::intrusive_ptr<Options> &options) override
    {
        return call<BackendPtr>("shrink", excluded, flags, options);
    }
#endif
#ifdef C10D_BACKEND_HAS_RECONFIGURE
    bool supportsReconfigure() const override { return true; }
    c10d::ReconfigureHandle get_reconfigure_handle() const override
    {
        return call<std::string>("_get_reconfigure_handle");
    }
    BaseWorkPtr reconfigure(const c10d::ReconfigureOptions &options) override
    {
        call("_reconfigure", options);
        return join({}, {});
    }
#endif
    void shutdown() override
    {
        if (!communicator()->is_closed()) call("shutdown");
    }

  private:
    // _lifetime.py keeps the Python object alive as long as anything else refers to this one.
    template <class Result = void, class... Arguments>
    Result call(const char *method, const Arguments &...arguments) const
    {
        const py::gil_scoped_acquire gil;
        const py::object self = py::cast(this, py::return_value_policy::reference);
        return self.attr(method)(arguments...).template cast<Result>();
    }
};

py::object to_python(const Error &error)
{
    const py::bytes message(error.what());
    return py::module_::import("hocket.torch.backend._native")
        .attr("exception")(static_cast<int>(error.status()), message);
}

void translate(std::exception_ptr exception)
{
    try {
        std::rethrow_exception(exception);
    } catch (const Error &error) {
        const py::object raised = to_python(error);
        PyErr_SetObject(py::type::handle_of(raised).ptr(), raised.ptr());
    }
}

py::object exception_of(const Work &work)
{
    try {
        if (work.exception()) std::rethrow_exception(work.exception());
        return py::none();
    } catch (const Error &error) {
        return to_python(error);
    } catch (const std::exception &error) {
        return py::handle(PyExc_RuntimeError)(error.what());
    }
}

// Takes None, seconds or a timedelta.
bool wait_for(Work &work, const py::object &timeout)
{
    std::chrono::milliseconds limit = kNoTimeout;
    if (py::bool_(timeout)) {
        const double seconds = py::float_(
            py::hasattr(timeout, "total_seconds") ? timeout.attr("total_seconds")() : timeout);
        limit = std::chrono::milliseconds(
            seconds < 0 ? -1 : static_cast<int64_t>(std::ceil(std::min(seconds, 1e12) * 1e3)));
    }
    const py::gil_scoped_release release;
    return work.wait(limit);
}

py::list shapes_of(const FlightRecorder::Shapes &shapes)
{
    py::list tensors;
    const int64_t *next = shapes.sizes.data();
    for (const at::ScalarType dtype : shapes.dtypes) {
        const std::vector<int64_t> sizes(next + 1, next + 1 + *next);
        tensors.append(py::make_tuple(sizes, c10::toString(dtype)));
        next += 1 + sizes.size();
    }
    return tensors;
}

py::list frames_of(torch::CapturedTraceback *traceback)
{
    using namespace py::literals;
    py::list frames;
    if (!traceback) return frames;
    const torch::SymbolizedTracebacks symbols = torch::symbolize({traceback});
    for (const uint64_t index : symbols.tracebacks.at(0)) {
        const auto &frame = symbols.all_frames.at(index);
        frames.append(py::dict("name"_a = frame.funcname, "filename"_a = frame.filename,
                               "line"_a = frame.lineno));
    }
    return frames;
}

py::list flight_records()
{
    using namespace py::literals;
    py::list records;
    for (const FlightRecorder::Record &r : FlightRecorder::instance().records())
        records.append(py::dict(
            "id"_a = r.id, "group_id"_a = r.group_id, "operation"_a = r.operation,
            "collective_number"_a = r.collective_number, "sequence_number"_a = r.sequence_number,
            "timeout_us"_a = r.timeout_us, "created_ns"_a = r.created_ns,
            "thread_id"_a = r.thread_id, "inputs"_a = shapes_of(r.inputs),
            "outputs"_a = shapes_of(r.outputs), "retired"_a = r.retired,
            "succeeded"_a = r.succeeded, "frames"_a = frames_of(r.traceback.get())));
    return records;
}

// Calls `callback` just before the storage's present memory is freed: when the storage dies, is
// resized or moves to shared memory.
void before_free(const c10::Storage &storage, py::object callback)
{
    struct Context {
        c10::DataPtr memory;
        py::handle callback; // owned, but leaked once the interpreter has ended
    };
    const c10::DeleterFnPtr deleter = [](void *pointer) {
        const std::unique_ptr<Context> context(static_cast<Context *>(pointer));
        if (!Py_IsInitialized()) return;
        const py::gil_scoped_acquire gil;
        const py::error_scope pending_exception;
        try {
            py::reinterpret_steal<py::object>(context->callback)();
        } catch (py::error_already_set &error) {
            error.discard_as_unraisable("hocket's release of registered memory");
        }
    };
    void *data = storage.mutable_data();
    auto *context = new Context{{}, callback.release()};
    context->memory = storage.set_data_ptr({data, context, deleter, storage.device()});
}

void bind_work(py::module_ &module)
{
    // torch's own bindings of these methods are deprecated, or cannot return an exception.
    py::class_<Work, c10d::Work, WorkPtr>(module, "Work")
        .def(
            "wait", [](Work &work) { return work.wait(kNoTimeout); }, WithoutGil())
        .def("wait", wait_for, py::arg("timeout"))
        .def("synchronize", &Work::synchronize, WithoutGil())
        .def("is_success", [](Work &work) { return work.isCompleted() && work.isSuccess(); })
        .def("exception", exception_of)
        .def("result", &Work::result)
        .def("source_rank", &Work::sourceRank)
        .def("_resolve", [](Work &work, int status, const std::string &message) {
            const Error error(static_cast<hk_status>(status), message);
            work.resolve(status ? std::make_exception_ptr(error) : nullptr);
        });
}

bool keep_until_exit(Communicator &communicator)
{
    static const bool is_registered = !Py_AtExit(Communicator::destroy_kept);
    const py::gil_scoped_release release;
    return is_registered && communicator.keep_for_this_thread();
}

void bind_communicator(py::module_ &module)
{
    py::class_<Communicator, std::shared_ptr<Communicator>>(module, "Communicator")
        .def("finish", &Communicator::finish, WithoutGil())
        .def("close", &Communicator::close, WithoutGil())
        .def("has_referenced_works", &Communicator::has_referenced_works)
        .def("pending_calls", &Communicator::pending_calls)
        .def("keep_threads_blocked", [](Communicator &self) { self.keeps_threads_blocked = true; })
        .def("keep_until_exit", keep_until_exit);
}

Behavior to_behavior(const py::object &record)
{
    const auto flag = [&](const char *name) { return record.attr(name).cast<bool>(); };
    const auto text = [&](const char *name) { return record.attr(name).cast<std::string>(); };
    return {.name = text("name"),
            .independent_messages = flag("independent_messages"),
            .short_messages = flag("short_messages"),
            .untyped_empty_tensors = flag("untyped_empty_tensors"),
            .optional_splits = flag("optional_splits"),
            .results_by_rank = flag("results_by_rank"),
            .waits_for_callbacks = flag("waits_for_callbacks"),
            .lost_peer_suffix = text("lost_peer_suffix"),
            .cpu_only_setting = text("cpu_only_setting")};
}

void bind_backend(py::module_ &module)
{
    using Self = PythonBackend;
    py::class_<Self, c10d::Backend, c10::intrusive_ptr<Self>>(module, "Backend")
        .def(py::init([](uintptr_t comm, int rank, int size, const py::object &behavior,
                         std::chrono::milliseconds timeout) {
            return c10::make_intrusive<Self>(reinterpret_cast<hk_comm *>(comm), rank, size,
                                             to_behavior(behavior), timeout);
        }))
        .def("_set_communicator",
             [](Self &self, uintptr_t comm, int rank, int size) {
                 self.set_communicator(reinterpret_cast<hk_comm *>(comm), rank, size,
                                       self.timeout());
             })
        .def_readonly("_number", &Self::number)
        .def_property_readonly("_communicator", &Self::communicator)
        .def_property_readonly("_desc", &Self::getGroupDesc)
        .def_property_readonly("_timeout", &Self::timeout)
        .def_property_readonly("options", &Self::getBackendOptions)
        .def_property_readonly("_references",
                               [](Self &self) { return c10::raw::intrusive_ptr::use_count(&self); })
        .def_property_readonly("_pending",
                               [](Self &self) { return self.communicator()->pending_count(); })
        .def("_set_default_timeout", &Self::setTimeout)
        .def("_count_coalescing", [](Self &self, int change) { self.coalescing_threads += change; })
        .def("_watch_buckets", [](Self &self) { self.watches_buckets = true; })
        .def("_join", &Self::join)
        .def("_defer", &Self::defer)
        .def("_pending_writers", &Self::pending_writers)
        .def("_reduce_parts", &Self::reduce_parts, WithoutGil());
}

void bind_watch(py::module_ &module)
{
    module.def("watch",
               [](const c10d::ProcessGroup &group, const std::vector<c10::Device> &devices,
                  uintptr_t comm, std::vector<int32_t> peers, bool has_streams, bool reports_ends) {
                   watch(group, devices, reinterpret_cast<hk_comm *>(comm), std::move(peers),
                         has_streams, reports_ends);
               });
    module.def("unwatch", unwatch, WithoutGil());
    module.def("_start_coalescing", start_coalescing, WithoutGil());
    module.def("_end_coalescing", end_coalescing, WithoutGil());
    module.def("note_backward", note_backward);
}

} // namespace

bool is_main_thread() { return syscall(SYS_gettid) == getpid(); }

void check_signals()
{
    if (!is_main_thread() || !Py_IsInitialized()) return;
    const py::gil_scoped_acquire gil;
    if (!PyErr_CheckSignals()) return;
    if (PyErr_ExceptionMatches(PyExc_KeyboardInterrupt)) hk_python_interrupt();
    throw py::error_already_set();
}

} // namespace hocket

PYBIND11_MODULE(hocket_torch_native, module)
{
    using namespace hocket;
    py::register_exception_translator(translate);
    register_math_bit_kernels();
    bind_work(module);
    bind_communicator(module);
    bind_backend(module);
    bind_watch(module);
    module.def("set_program_key", [](uint64_t key) { IssueOrder::program_key = key; });
    module.def("set_callback", [](uint64_t key, int id) {
        IssueOrder::callback_key = key;
        IssueOrder::callback_id = id;
    });
    module.def("count_callbacks", [](int change) { IssueOrder::unfinished_callbacks += change; });
    module.def("collectives_of_thread", [] { return IssueOrder::collectives; });
    module.def("configure_flight_recorder", [](size_t capacity, bool tracebacks) {
        FlightRecorder::instance().configure(capacity, tracebacks);
    });
    module.def("trace_step_phases", trace_step_phases);
    hk_python_trace_phases_on_demand(trace_step_phases_live);
    module.def("before_free", before_free);
    module.def("install_allocator", install_allocator);
    module.def("release_cached_memory", release_cached_memory);
    module.def("watch_reducers", [](int64_t bytes) { Backend::min_watched_bytes = bytes; });
    module.def("flight_records", flight_records);
    module.def(
        "stop_future_threads", [](double seconds) { FutureThreads::instance().stop(seconds); },
        WithoutGil());
}
