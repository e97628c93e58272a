/* SPDX-License-Identifier: Apache-2.0
 *
 * One-way bandwidth from rank 1 to rank 0, with hocket or, built with -DUSE_MPI, with MPI. The
 * clock runs from a barrier until a reply to the last message. Results are checked afterwards.
 *
 * usage: rdma_stream BYTES MESSAGES malloc|alloc */
#include "collectives/pattern_calls.h"

enum { WINDOW = 4 }; /* messages in flight */

static void stream(uint8_t *buffer, size_t bytes, int messages)
{
    const int count = (int)(bytes / sizeof(float));
    request requests[WINDOW];
    for (int m = 0; m < messages + WINDOW; m++) {
        const int slot = m % WINDOW;
        void *data = buffer + (size_t)slot * bytes;
        if (m >= WINDOW) wait_all(&requests[slot], 1);
        if (m >= messages) continue;
        if (rank)
            send_to(data, count, 0, true, &requests[slot]);
        else
            receive_from(data, count, 1, &requests[slot]);
    }
    barrier();
}

int main(int argc, char **argv)
{
    static uint8_t *buffer; /* lives until the process ends */
    const size_t bytes = argc == 4 ? strtoul(argv[1], NULL, 10) : 0;
    const int messages = bytes ? (int)strtol(argv[2], NULL, 10) : 0;
    if (messages < WINDOW) {
        fputs("usage: rdma_stream BYTES MESSAGES malloc|alloc\n", stderr);
        return 2;
    }
    init();
    require(bytes % sizeof(float) == 0, "BYTES must be a multiple of 4");
    buffer = strcmp(argv[3], "alloc") == 0 ? allocate(WINDOW * bytes, true)
                                           : malloc(WINDOW * bytes);
    if (!buffer) return 1;
    memset(buffer, 0, WINDOW * bytes);
    stream(buffer, bytes, WINDOW); /* connects and registers */
    for (size_t i = 0; rank && i < WINDOW * bytes; i++)
        buffer[i] = (uint8_t)(1 + i % 251);
    barrier();
    const double begin_us = now_us();
    stream(buffer, bytes, messages);
    const double us = now_us() - begin_us;
    bool correct = true;
    for (size_t i = 0; i < WINDOW * bytes; i++)
        correct &= buffer[i] == 1 + i % 251;
    if (!rank) printf("%.2f MB/s%s\n", (double)bytes * messages / us, correct ? "" : ", WRONG");
    return !correct || finalize();
}
