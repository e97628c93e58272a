// SPDX-License-Identifier: Apache-2.0
// Taking the GIL could cost 5 ms per call. A thread's own frames do not change while it runs native
// code, and code objects are immutable. So this reads them without it.
#include "call_site.hpp"

#include "python_frames.hpp"
#include "types.hpp"

#include <charconv>

namespace hocket {
namespace {

struct Rules {
    std::string standard_library;
    std::vector<std::string> skipped;
};
Rules &site_rules = *new Rules; // other threads may still make calls at exit

struct Site {
    uint64_t key;
    std::array<char, 32> function;
    std::array<char, 160> line;
};

void find_site(Site &site)
{
    constexpr std::string_view packages = "-packages/";
    std::string function, line;
    visit_python_frames([&](const PythonFrame &frame) {
        if (frame.line() < 0) return true; // the interpreter has added it
        const std::string path = frame.path();
        const auto has = [&](std::string_view part) { return path.find(part) != path.npos; };
        if (std::any_of(site_rules.skipped.begin(), site_rules.skipped.end(), has)) {
            if (line.empty() && has("/distributed_c10d.py")) function = frame.function();
            return true;
        }
        if (has(packages) ? !line.empty() : !path.rfind(site_rules.standard_library, 0))
            return true;
        const size_t from = has(packages) ? path.rfind(packages) + packages.size()
                                          : path.rfind('/') + 1;
        line += c10::str(line.empty() ? "" : ", from ", path.substr(from), ":", frame.line(),
                         " in ", frame.function());
        return has(packages);
    });
    function.copy(site.function.data(), site.function.size() - 1);
    line.copy(site.line.data(), site.line.size() - 1);
}

const Site &current_site()
{
    thread_local std::array<Site, 64> cache;
    uint64_t key = 1;
    visit_python_frames([&](const PythonFrame &frame) {
        key = (key ^ key >> 29 ^ frame.key()) * 0x9e3779b97f4a7c15;
        return true;
    });
    Site &site = cache[key >> 58];
    if (site.key != key) find_site(site = Site{key, {}, {}});
    return site;
}

// Writes "f32[4, 8]", or nothing if that is too long.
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

} // namespace

void set_call_site_rules(std::string standard_library, std::vector<std::string> skipped)
{
    site_rules = {std::move(standard_library), std::move(skipped)};
}

void record_call_site(hk_comm *comm, at::TensorList tensors)
{
    const Site &site = current_site();
    std::array<char, 40> data{};
    if (tensors.size() == 1) write_shape(tensors[0], data);
    hk_tool_call_site(comm, site.function.data(), data.data(), site.line.data());
}

} // namespace hocket
