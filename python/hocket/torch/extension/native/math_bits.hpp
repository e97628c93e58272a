// SPDX-License-Identifier: Apache-2.0
#pragma once

namespace hocket {

// Call it once. Other backends keep torch's behavior.
void register_math_bit_kernels();

} // namespace hocket
