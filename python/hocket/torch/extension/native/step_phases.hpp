// SPDX-License-Identifier: Apache-2.0
// Divides the training steps of a traced program into phases.
#pragma once

namespace hocket {

// Traces the phases of the calling thread from now on. Call it once, at the end of a step.
void trace_step_phases();
// Does so, and counts the steps, only during a live trace. Both need the GIL.
void trace_step_phases_live(int on);

} // namespace hocket
