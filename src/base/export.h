/* SPDX-License-Identifier: Apache-2.0
 * Marks what the Python binding may use of the shared library: see cmake/library.cmake. */
#ifndef HKI_EXPORT
#define HKI_EXPORT __attribute__((visibility("default")))
#endif
