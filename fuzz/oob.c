/* SPDX-License-Identifier: Apache-2.0
 * What an all-gather callback returns to hk_comm_create_oob. Rank 1 always reports a failure, so
 * nothing connects to an id made of these bytes. */
#include "target.h"

#include <hocket/hocket.h>

enum { RANK_OFFSET = 4, FAILED_OFFSET = 8 };

typedef struct oob_input {
    const uint8_t *data;
    size_t size;
} oob_input;

/* Returns two valid messages, changed by the input. */
static int all_gather(const void *send, void *recv, size_t bytes, void *arg)
{
    const oob_input *input = arg;
    uint8_t *all = recv;
    memcpy(all, send, bytes);
    memcpy(all + bytes, send, bytes);
    all[RANK_OFFSET] = 0;
    for (size_t i = 0; i < input->size && i < 2 * bytes; i++)
        all[i] ^= input->data[i];
    all[bytes + FAILED_OFFSET] = 1;
    return 0;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    hk_comm *comm;
    oob_input input = {data, size};
    if (hk_comm_create_oob(&comm, 2, 1, all_gather, &input, NULL) != HK_BOOT || comm) abort();
    for (const char *c = hk_last_error(NULL); *c; c++)
        if ((unsigned char)*c < ' ') abort();
    return 0;
}
