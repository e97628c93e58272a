/* SPDX-License-Identifier: Apache-2.0 */
#include "os/exit.h"

#include <stdlib.h>

#ifdef __SANITIZE_THREAD__
/* ThreadSanitizer's __cxa_atexit drops the status. */
static void call_handler(int status, void *handler)
{
    ((void (*)(void *, int))handler)(NULL, status);
}

void hki_at_exit(void (*handler)(void *unused, int status))
{
    on_exit(call_handler, (void *)handler);
}
#else
/* glibc passes the status to these handlers. on_exit does so too, but its handlers are not removed
 * by dlclose. */
int __cxa_atexit(void (*handler)(void *, int), void *arg, void *dso);
extern __attribute__((visibility("hidden"))) void *__dso_handle;

void hki_at_exit(void (*handler)(void *unused, int status))
{
    __cxa_atexit(handler, NULL, &__dso_handle);
}
#endif
