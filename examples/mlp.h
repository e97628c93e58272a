/* SPDX-License-Identifier: Apache-2.0
 * The arithmetic of an MLP, for train_digits.c and the overlap benchmark. Define PROGRAM first. */
#ifndef EXAMPLES_MLP_H
#define EXAMPLES_MLP_H

#include <math.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { CLASSES = 10 };

static double now(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (double)t.tv_sec + 1e-9 * (double)t.tv_nsec;
}

static void *take(size_t bytes)
{
    void *p = aligned_alloc(64, (bytes + 63) / 64 * 64);
    if (!p) {
        fprintf(stderr, PROGRAM ": out of memory\n");
        exit(3);
    }
    return memset(p, 0, bytes);
}

static uint64_t next_random(uint64_t *state)
{
    *state = *state * 6364136223846793005u + 1442695040888963407u;
    return *state >> 33;
}

/* ---- Matrices, row-major */

/* c[m][n] += a[m][k] b[k][n]. The inner loop runs along rows, so that compilers vectorize it; four
 * rows of c share a row of b. */
__attribute__((optimize("O3"))) static void multiply(float *restrict c, const float *restrict a,
                                                     const float *restrict b, int m, int k, int n)
{
    int i = 0;
    for (; i + 4 <= m; i += 4) {
        float *c0 = c + (size_t)i * n, *c1 = c0 + n, *c2 = c1 + n, *c3 = c2 + n;
        for (int p = 0; p < k; p++) {
            const float *row = b + (size_t)p * n, *col = a + (size_t)i * k + p;
            const float a0 = col[0], a1 = col[k], a2 = col[2 * k], a3 = col[3 * k];
            for (int j = 0; j < n; j++) {
                c0[j] += a0 * row[j];
                c1[j] += a1 * row[j];
                c2[j] += a2 * row[j];
                c3[j] += a3 * row[j];
            }
        }
    }
    for (; i < m; i++)
        for (int p = 0; p < k; p++)
            for (int j = 0; j < n; j++)
                c[(size_t)i * n + j] += a[(size_t)i * k + p] * b[(size_t)p * n + j];
}

/* out[n][m] = in[m][n] */
static void transpose(float *restrict out, const float *restrict in, int m, int n)
{
    for (int i0 = 0; i0 < m; i0 += 16)
        for (int j0 = 0; j0 < n; j0 += 16)
            for (int i = i0; i < m && i < i0 + 16; i++)
                for (int j = j0; j < n && j < j0 + 16; j++)
                    out[(size_t)j * m + i] = in[(size_t)i * n + j];
}

/* Softmax and cross-entropy: the loss of the rows, and its derivative / batch in delta of the last
 * layer. */
static double loss_of(const float *act, float *delta, const int *label, int rows, int batch,
                      int *right)
{
    double loss = 0;
    for (int i = 0; i < rows; i++) {
        const float *y = act + i * CLASSES;
        float *d = delta + i * CLASSES;
        int best = 0;
        double sum = 0;
        for (int c = 1; c < CLASSES; c++)
            if (y[c] > y[best]) best = c;
        for (int c = 0; c < CLASSES; c++)
            sum += exp((double)y[c] - (double)y[best]);
        for (int c = 0; c < CLASSES; c++)
            d[c] = (float)((exp((double)y[c] - (double)y[best]) / sum - (c == label[i])) / batch);
        loss += log(sum) + (double)y[best] - (double)y[label[i]];
        *right += best == label[i];
    }
    return loss;
}

#endif
