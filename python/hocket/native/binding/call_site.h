/* SPDX-License-Identifier: Apache-2.0
 * Tells the flight recorder the Python stack of each call, when that has changed. */
#ifndef HKI_BINDING_CALL_SITE_H
#define HKI_BINDING_CALL_SITE_H

#include "runtime.h"

#include <hocket/unstable/python.h>

/* Describes the next call. Other threads may run, so `comm` is used only while *is_open. */
bool hki_py_record_call_site(hk_comm *comm, const bool *is_open);
/* Call it for a new communicator, which may have the address of an earlier one. */
void hki_py_forget_call_site(void);

#endif
