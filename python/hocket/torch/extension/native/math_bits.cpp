// SPDX-License-Identifier: Apache-2.0
// Lets tensors with a negative or conjugate bit reach the backend. torch's fallback passes on a
// resolved copy instead, and the schemas of c10d do not tell it to copy results back.
#include "math_bits.hpp"

#include <torch/csrc/distributed/c10d/ProcessGroup.hpp>
#include <torch/library.h>

#include <algorithm>

namespace hocket {
namespace {

bool is_for_hocket(const c10::OperatorHandle &op, const torch::jit::Stack &stack)
{
    const auto group_type = c10::getCustomClassType<c10::intrusive_ptr<c10d::ProcessGroup>>();
    c10::intrusive_ptr<c10d::ProcessGroup> group;
    c10::DeviceType type = at::kCPU;
    for (const c10::IValue &argument : torch::jit::last(stack, op.schema().arguments().size())) {
        if (argument.isCustomClass() && argument.type() == group_type)
            group = argument.toCustomClass<c10d::ProcessGroup>();
        argument.visit([&](const c10::IValue &value) {
            if (value.isTensor() && value.toTensor().defined() && !value.toTensor().is_cpu())
                type = value.toTensor().device().type();
            return false;
        });
    }
    return group && std::ranges::count(group->getDeviceTypes(), c10::Device(type)) &&
           group->getBackend(type)->getBackendName() == "hocket";
}

class Kernel final : public c10::OperatorKernel {
  public:
    Kernel(c10::DispatchKey key, c10::SafeKernelFunction fallback)
        : key_(key), fallback_(std::move(fallback))
    {}

    void operator()(const c10::OperatorHandle &op, c10::DispatchKeySet keys,
                    torch::jit::Stack *stack)
    {
        if (is_for_hocket(op, *stack))
            op.redispatchBoxed(keys.remove(key_), stack);
        else
            fallback_.callBoxed(op, keys, stack);
    }

  private:
    const c10::DispatchKey key_;
    const c10::SafeKernelFunction fallback_;
};

} // namespace

void register_math_bit_kernels()
{
    c10::Dispatcher &dispatcher = c10::Dispatcher::singleton();
    for (const c10::DispatchKey key : {c10::DispatchKey::Negative, c10::DispatchKey::Conjugate}) {
        // Never destroyed, which would remove the kernels.
        auto *library = new torch::Library(torch::Library::IMPL, "c10d", key, __FILE__, __LINE__);
        for (const c10::OperatorName &name : dispatcher.getAllOpNames()) {
            const std::optional<c10::OperatorHandle> op = dispatcher.findSchema(name);
            if (name.getNamespace() != "c10d" || !op || op->hasKernelForDispatchKey(key)) continue;
            auto kernel = std::make_unique<Kernel>(key, op->getComputedKernelForDispatchKey(key));
            library->impl(c10::toString(name).c_str(),
                          torch::CppFunction::makeFromBoxedFunctor(std::move(kernel)));
        }
    }
}

} // namespace hocket
