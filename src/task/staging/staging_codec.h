/* SPDX-License-Identifier: Apache-2.0
 *
 * Runs the codec of a staged all_reduce or reduce_scatter on the GPU, so that only encoded bytes
 * cross the bus and the network. Ranks of one host or site still exchange exact values.
 *
 * Window k has the elements [k w, (k + 1) w) of every block of the host's plan. It passes through
 * stages. Each is one kernel, followed by an exchange of bytes in pinned memory:
 *
 *     stage l < top   sum the operands of level l (algo/sum_tree.h), and send the sums up by an
 *                     all_to_all_v
 *     stage top       sum those that this rank owns. A reduce_scatter ends here. An all_reduce
 *                     encodes them for an all_gather_v
 *     stage top + 1   decode all blocks into the output
 *
 * A window's first buffer is sent. Its second has the kernel's table, and then what was received.
 * Kernels work on copies of both in device memory, which keeps them short. */
#ifndef HKI_STAGING_CODEC_H
#define HKI_STAGING_CODEC_H

#include "task/staging/staging.h"

/* Cuts the blocks of `windows.whole` into windows. After an error, `error` says why. */
hk_status hki_staging_codec_divide(hk_request *, char error[160]);
/* Returns the exchange after a stage of window k. Its counts last until the next call. */
hki_call hki_staging_codec_exchange(const hk_request *, size_t k, uint32_t stage);
/* Queues a stage of window k on the stream HKI_TO_HOST. Returns false after a driver error. */
bool hki_staging_codec_queue(hk_request *, size_t k, uint32_t stage, uint8_t *sent,
                             uint8_t *received);

#endif
