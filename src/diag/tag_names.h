/* SPDX-License-Identifier: Apache-2.0
 * Keeps the latest names that a framework has given to its tags. Any thread may call these. */
#ifndef HKI_TAG_NAMES_H
#define HKI_TAG_NAMES_H

#include "diag/recorder.h"

/* Stores the name for this process, and in the flight record. NULL removes it from the record. */
HKI_EXPORT void hki_tag_name_set(hki_recorder *, int32_t tag, const char *name);
/* Returns false, and leaves `out` unchanged, if the tag has no name. */
bool hki_tag_name_get(int32_t tag, char *out, size_t capacity);

#endif
