// SPDX-License-Identifier: Apache-2.0
// Taking the GIL could cost 5 ms per call. A thread's own frames do not change while it runs native
// code, and code objects are immutable. So this reads them without it.
#include "call_site.hpp"

#include "python_frames.hpp"
#include "types.hpp"

#include <charconv>
#include <unordered_map>

namespace hocket {
namespace {

using Site = hk_call_site;
constexpr size_t max_sites = 512;

void find_site(Site &site)
{
    visit_python_frames([&](const PythonFrame &frame) {
        if (frame.line() < 0) return true; // the interpreter has added it
        return hk_python_site_add(&site, frame.path().c_str(), frame.line(),
                                  frame.function().c_str()) != 0;
    });
    hk_python_site_add(&site, nullptr, 0, nullptr);
}

} // namespace

const Site &current_site()
{
    uint64_t key = 1;
    visit_python_frames([&](const PythonFrame &frame) {
        key = (key ^ key >> 29 ^ frame.key()) * 0x9e3779b97f4a7c15;
        return true;
    });
    static const Site none{};
    if (key == 1) return none;
    thread_local std::unordered_map<uint64_t, Site> cache;
    if (cache.size() > max_sites) cache.clear();
    const auto [entry, is_new] = cache.try_emplace(key);
    if (is_new) find_site(entry->second);
    return entry->second;
}

void write_shape(const at::Tensor &tensor, std::array<char, 40> &text)
{
    if (tensor.is_nested()) return;
    const std::string_view type = short_type_name(tensor.scalar_type());
    char *at = text.data() + type.copy(text.data(), 20), *const end = &text.back() - 3;
    *at++ = '[';
    for (const int64_t size : tensor.sizes()) {
        if (at[-1] != '[') at = std::copy_n(", ", 2, at);
        if (at >= end || (at = std::to_chars(at, end, size).ptr) == end) return text.fill(0);
    }
    *at = ']';
}

void record_call_site(hk_comm *comm, at::TensorList tensors)
{
    const Site &site = current_site();
    std::array<char, 40> data{};
    if (tensors.size() == 1) write_shape(tensors[0], data);
    hk_tool_call_site(comm, &site, data.data());
}

} // namespace hocket
