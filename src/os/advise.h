/* SPDX-License-Identifier: Apache-2.0
 * Tells the kernel how mapped memory will be used. A refusal is ignored. */
#ifndef HKI_ADVISE_H
#define HKI_ADVISE_H

#include "base/base.h"

void hki_advise_dump(void *at, size_t bytes, bool include); /* in core dumps */
/* Returns the whole pages of a range of private memory to the kernel. Their content is lost. */
void hki_advise_unused(void *at, size_t bytes);
void hki_advise_huge(void *at, size_t bytes); /* where the system allows */
/* Makes whole pages be there, to be written or only read, in one call instead of a fault each. */
void hki_populate(void *at, size_t bytes, bool write);

#endif
