/* SPDX-License-Identifier: Apache-2.0
 * LIGHT: a sanitizer or an emulator makes the code many times slower, so tests try fewer
 * combinations. */
#ifndef TEST_LIGHT_H
#define TEST_LIGHT_H

#if defined __SANITIZE_THREAD__ || defined __SANITIZE_ADDRESS__ || defined TEST_EMULATED
enum { LIGHT = 1 };
#else
enum { LIGHT = 0 };
#endif

#endif
