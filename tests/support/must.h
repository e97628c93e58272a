/* SPDX-License-Identifier: Apache-2.0
 * An assertion for fuzz targets, threads and children, which must not longjmp into cmocka. */
#ifndef TEST_MUST_H
#define TEST_MUST_H

#include <stdio.h>
#include <stdlib.h>

#define MUST(x) ((x) ? (void)0 : (fprintf(stderr, "%s:%d: %s\n", __FILE__, __LINE__, #x), abort()))

#endif
