/* SPDX-License-Identifier: Apache-2.0
 * What every fuzz target needs: its entry point, MUST and the common system headers. */
#ifndef FUZZ_TARGET_H
#define FUZZ_TARGET_H

#include "must.h"

#include <stdint.h>
#include <string.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

#endif
