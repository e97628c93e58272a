// SPDX-License-Identifier: Apache-2.0
// The fields of Behavior in _behavior.py that C++ needs. That file describes and sets them.
#pragma once

#include <string>

namespace hocket {

struct Behavior {
    std::string name;
    bool independent_messages, short_messages, untyped_empty_tensors, optional_splits;
    bool results_by_rank, waits_for_callbacks;
    std::string lost_peer_suffix, cpu_only_setting;
};

} // namespace hocket
