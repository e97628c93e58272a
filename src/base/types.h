/* SPDX-License-Identifier: Apache-2.0
 *
 * The tables of element types and of reductions. Names, sizes, kernels, tools and Python take what
 * they need from here.
 *
 * A table is a macro that takes other macros as arguments, one for each kind of row. It expands to
 * one call of them for each row. HKI_NOT leaves out a kind.
 *
 * A new type needs a value just before HK_DTYPES in hocket.h, and a row of HKI_TYPES. Its load,
 * combine and store go into kern/elem.h, or into kern/isa_*.c if hardware converts it.
 *
 * A new reduction needs a constant in hocket.h, a higher HK_REDOPS, a row of HKI_REDUCTIONS, and
 * its expected result in tools/perf/perf_data.c. A new operator also needs a row of
 * HKI_OPERATORS, its integer and float arithmetic in kern/elem.h, and its f16 vector form in
 * kern/isa_*.c.
 *
 * Both need their name in python/hocket/_tables.py. */
#ifndef HKI_TYPES_H
#define HKI_TYPES_H

#define HKI_NOT(...)

/* clang-format off */

/* HK_<NAME>, what it is called, its bits, and how many of these are mantissa. */
#define HKI_TYPES(INTEGER, FLOAT)                                                                  \
    INTEGER(I8,  i8,   8)                                                                          \
    INTEGER(U8,  u8,   8)                                                                          \
    INTEGER(I16, i16, 16)                                                                          \
    INTEGER(U16, u16, 16)                                                                          \
    INTEGER(I32, i32, 32)                                                                          \
    INTEGER(U32, u32, 32)                                                                          \
    INTEGER(I64, i64, 64)                                                                          \
    INTEGER(U64, u64, 64)                                                                          \
    FLOAT(F16,   f16,  16, 10)                                                                     \
    FLOAT(BF16,  bf16, 16,  7)                                                                     \
    FLOAT(F32,   f32,  32, 23)                                                                     \
    FLOAT(F64,   f64,  64, 52)

/* In the order of HK_REDOP: what it is called, how two elements are combined (HKI_<OPERATOR>), what
 * is done to the result (HKI_SCALE_<SCALING>). */
#define HKI_REDUCTIONS(ROW)                                                                        \
    ROW(sum,  SUM,  NONE)                                                                          \
    ROW(prod, PROD, NONE)                                                                          \
    ROW(min,  MIN,  NONE)                                                                          \
    ROW(max,  MAX,  NONE)                                                                          \
    ROW(avg,  SUM,  AVG)                                                                           \
    ROW(band, BAND, NONE)                                                                          \
    ROW(bor,  BOR,  NONE)                                                                          \
    ROW(bxor, BXOR, NONE)

/* The operators that kernels have. BITS: for integers, whether signed or not makes no difference;
 * ALL: for floating-point types too; ORDER: for all types, and signs matter. */
#define HKI_OPERATORS(ALL, ORDER, BITS, ...)                                                       \
    ALL(SUM,   sum,  ##__VA_ARGS__)                                                                \
    ALL(PROD,  prod, ##__VA_ARGS__)                                                                \
    ORDER(MIN, min,  ##__VA_ARGS__)                                                                \
    ORDER(MAX, max,  ##__VA_ARGS__)                                                                \
    BITS(BAND, band, ##__VA_ARGS__)                                                                \
    BITS(BOR,  bor,  ##__VA_ARGS__)                                                                \
    BITS(BXOR, bxor, ##__VA_ARGS__)

/* clang-format on */

#endif
