// SPDX-License-Identifier: Apache-2.0
// A RecordFunction callback sees the same ranges as torch.profiler. Unlike a module hook, it does
// not change what torch.compile captures, and it sees the copies inside DDP's reducer.
#include "step_phases.hpp"

#include <hocket/unstable/call_site.h>

#include <ATen/Parallel.h>
#include <ATen/SequenceNumber.h>
#include <ATen/record_function.h>
#include <torch/csrc/autograd/engine.h>

namespace hocket {
namespace {

using Phase = std::string_view; // of a literal
constexpr Phase input_phase = "input", compute_phase = "forward and backward",
                optimizer_phase = "optimizer", other_phase = "other";

// Everything inside a range whose name begins like this belongs to the phase.
constexpr std::array<std::pair<std::string_view, Phase>, 9> range_phases{{
    {"enumerate(DataLoader)#_Multi", "DataLoader workers"},
    {"enumerate(DataLoader)", "DataLoader"},
    {"Optimizer.zero_grad", "zero_grad"},
    {"torch::distributed::reducer::", "DDP copy to bucket"},
    {"torch.distributed.ddp.reducer::copy_bucket", "DDP copy from bucket"},
    {"FSDP::pre_backward", "FSDP backward all_gather"},
    {"FSDP::backward_prefetch", "FSDP backward all_gather"},
    {"FSDP::post_backward", "FSDP reduce_scatter"},
    {"FSDP::", "FSDP forward all_gather"},
}};

class StepPhases {
  public:
    // It then counts the steps itself, and sees no operators, since that slows each one.
    bool is_live = false;

    void begin(const at::RecordFunction &range)
    {
        if (range_) return;
        const std::string_view name = range.name();
        const auto starts = [&](std::string_view prefix) { return !name.rfind(prefix, 0); };
        if (starts("autograd::engine::") || range.scope() == at::RecordScope::BACKWARD_FUNCTION) {
            enter_backward();
        } else if (starts("Optimizer.step")) {
            if (!optimizer_) optimizer_ = range.handle();
            set_base(optimizer_phase);
        } else if (starts("DistributedDataParallel.forward") || starts("FSDP::root_pre_forward")) {
            has_wrapper_ = true;
            if (c10::GradMode::is_enabled()) base_ = compute_phase;
            if (base_ == input_phase) base_ = other_phase; // evaluation
        } else if (base_ != compute_phase) {
            // Any other forward pass shows itself by creating a node of the autograd graph.
            if (!has_wrapper_ && at::sequence_number::peek() != nodes_)
                base_ = compute_phase;
            else if (base_ == input_phase && !c10::GradMode::is_enabled())
                base_ = other_phase; // evaluation
        }
        if (!starts("aten::") && !starts("FSDP::root_post_backward"))
            for (const auto &[prefix, phase] : range_phases) {
                if (!starts(prefix)) continue;
                range_ = range.handle();
                return enter(phase);
            }
        enter(base_);
    }

    void end(const at::RecordFunction &range)
    {
        if (range.handle() == optimizer_) {
            optimizer_ = range_ = 0;
            set_base(is_live && !has_wrapper_ ? other_phase : input_phase);
            // Of several optimizers, the first after a backward pass ends the step.
            if (is_live && std::exchange(counted_pass_, backward_pass_) != backward_pass_)
                hk_tool_trace_counter("step", ++steps_);
        } else if (range.handle() == range_) {
            range_ = 0;
        } else {
            return;
        }
        enter(base_);
    }

  private:
    void enter(Phase phase)
    {
        if (phase.data() != current_.data()) hk_tool_trace_phase((current_ = phase).data());
    }

    void set_base(Phase phase)
    {
        base_ = phase;
        nodes_ = at::sequence_number::peek();
    }

    void enter_backward();

    Phase base_ = input_phase, current_; // base_ applies outside of range_
    at::RecordFunctionHandle range_ = 0, optimizer_ = 0;
    uint64_t nodes_ = at::sequence_number::peek();
    int backward_pass_ = -1, counted_pass_ = -2;
    uint64_t steps_ = 0;
    bool has_wrapper_ = false;
};

thread_local StepPhases *step_phases;

// The callback runs before those with which DDP and FSDP finish the backward pass.
void StepPhases::enter_backward()
{
    base_ = compute_phase;
    const int pass = torch::autograd::get_current_graph_task_id();
    if (pass <= backward_pass_) return;
    backward_pass_ = pass;
    torch::autograd::Engine::get_default_engine().queue_callback([this] {
        if (step_phases != this) return;
        set_base(optimizer_ ? optimizer_phase : other_phase); // the former after a closure
        if (!range_) enter(base_);
    });
}

std::atomic<unsigned> live_traces; // counts their begins and ends
std::atomic<bool> seeks_thread;
bool is_traced_for_good;

// A live trace follows the first thread that calls an optimizer.
void follow_live_trace(const at::RecordFunction &range)
{
    thread_local StepPhases phases;
    thread_local unsigned seen;
    if (step_phases == &phases && seen != live_traces) step_phases = nullptr;
    if (!seeks_thread || std::string_view(range.name()).rfind("Optimizer.step", 0) ||
        !seeks_thread.exchange(false))
        return;
    seen = live_traces;
    step_phases = &(phases = {});
    phases.is_live = true;
    hk_tool_trace_phase(nullptr);
    hk_tool_trace_counter("threads", at::get_num_threads());
}

at::CallbackHandle add_callback(const std::unordered_set<at::RecordScope> &scopes)
{
    const auto begin = [](const at::RecordFunction &range) -> std::unique_ptr<at::ObserverContext> {
        follow_live_trace(range);
        if (step_phases) step_phases->begin(range);
        return nullptr;
    };
    const auto end = [](const at::RecordFunction &range, at::ObserverContext *) {
        if (step_phases) step_phases->end(range);
    };
    return at::addGlobalCallback(
        at::RecordFunctionCallback(begin, end).needsIds(true).scopes(scopes));
}

} // namespace

void trace_step_phases_live(int on)
{
    static at::CallbackHandle callback;
    if (callback) at::removeCallback(std::exchange(callback, 0));
    live_traces++;
    seeks_thread = on && !is_traced_for_good;
    if (seeks_thread)
        callback = add_callback({at::RecordScope::USER_SCOPE, at::RecordScope::BACKWARD_FUNCTION});
}

void trace_step_phases()
{
    static StepPhases phases;
    is_traced_for_good = true;
    trace_step_phases_live(0);
    step_phases = &phases;
    hk_tool_trace_phase(input_phase.data());
    add_callback({}); // all
}

} // namespace hocket
