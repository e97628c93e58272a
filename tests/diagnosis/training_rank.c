/* SPDX-License-Identifier: Apache-2.0
 * Imitates data-parallel training for the tests of traces. It sleeps instead of computing, so that
 * several jobs can run at once. Arguments are NAME=NUMBER, with the names of `settings`. */
#include <hocket/hocket.h>

#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { OVERLAPPED, BLOCKING, AFTER_BACKWARD };

static long steps = 12, layers = 8, kib = 64, forward_ms = 30, backward_ms = 48, mode = OVERLAPPED;
static long floats, slow_from, slow_to = LONG_MAX, slow_ms, grows, sharded, spans, regular;
static long used_map;

static const struct {
    const char *name;
    long *value;
} settings[] = {
    {"steps", &steps},
    {"layers", &layers},
    {"kib", &kib},
    {"floats", &floats}, /* of a layer, instead of kib */
    {"forward_ms", &forward_ms},
    {"backward_ms", &backward_ms},
    {"mode", &mode},
    {"slow_from", &slow_from}, /* this rank and those up to slow_to take slow_ms more per step */
    {"slow_to", &slow_to},
    {"slow_ms", &slow_ms},
    {"grows", &grows},       /* the layers are larger in each step */
    {"sharded", &sharded},   /* an all_gather precedes each reduction, as in FSDP */
    {"spans", &spans},       /* each pass is a span */
    {"regular", &regular},   /* ranks start together, and reduce no loss */
    {"used_map", &used_map}, /* as DDP with find_unused_parameters=True */
};

static hk_comm *comm;

static void must(hk_status status)
{
    if (!status) return;
    fprintf(stderr, "training_rank: %s\n", hk_last_error(comm));
    exit(1);
}

static void compute(long us)
{
    if (us) nanosleep(&(struct timespec){us / 1000000, us % 1000000 * 1000}, NULL);
}

static void backward(float *gradients, size_t count, hk_request **requests)
{
    if (spans) must(hk_span_begin(comm, "backward"));
    if (mode == AFTER_BACKWARD) compute(1000 * backward_ms);
    for (long layer = 0; layer < layers; layer++) {
        float *at = gradients + (size_t)layer * count;
        const size_t block = count / (size_t)hk_comm_ranks(comm);
        if (sharded)
            must(hk_all_gather(at + block * (size_t)hk_comm_rank(comm), at, block, HK_F32, comm,
                               NULL, NULL));
        if (mode != AFTER_BACKWARD) compute(1000 * backward_ms / layers);
        must(hk_all_reduce(at, at, count, HK_F32, HK_AVG, comm, NULL,
                           mode == BLOCKING ? NULL : &requests[layer]));
    }
    if (spans) must(hk_span_end(comm));
    int32_t used[40] = {0};
    hk_request *map = NULL;
    if (used_map) must(hk_all_reduce(used, used, 40, HK_I32, HK_SUM, comm, NULL, &map));
    must(hk_wait_all(requests, (size_t)layers));
    if (map) must(hk_wait_all(&map, 1));
}

static int take_setting(const char *text)
{
    for (size_t i = 0; i < sizeof settings / sizeof *settings; i++) {
        const size_t length = strlen(settings[i].name);
        if (strncmp(text, settings[i].name, length) != 0 || text[length] != '=') continue;
        *settings[i].value = strtol(text + length + 1, NULL, 10);
        return 1;
    }
    fprintf(stderr, "training_rank: no such setting: %s\n", text);
    return 0;
}

int main(int argc, char **argv)
{
    for (int i = 1; i < argc; i++)
        if (!take_setting(argv[i])) return 2;
    const size_t count = (size_t)(floats ? floats : kib * 256);
    const size_t growth = grows ? 64 : 0;
    float *gradients = calloc((size_t)layers * (count + growth * (size_t)steps), sizeof(float));
    hk_request **requests = calloc((size_t)layers, sizeof(hk_request *));
    must(gradients && requests ? hk_comm_create_env(&comm, NULL) : HK_NO_MEMORY);
    const int rank = hk_comm_rank(comm);
    if (rank == 1 && !regular) compute(200000); /* a slow start is no straggler */
    must(regular ? hk_barrier(comm, NULL, NULL)
                 : hk_broadcast(gradients, gradients, count, HK_F32, 0, comm, NULL, NULL));
    for (long step = 0; step < steps; step++) {
        float loss = 1;
        if (spans) must(hk_span_begin(comm, "forward"));
        compute(1000 * (forward_ms + (rank >= slow_from && rank <= slow_to ? slow_ms : 0)));
        if (spans) must(hk_span_end(comm));
        backward(gradients, count + growth * (size_t)step, requests);
        if (step % 3 == 2 && !regular)
            must(hk_all_reduce(&loss, &loss, 1, HK_F32, HK_AVG, comm, NULL, NULL));
    }
    free(requests);
    free(gradients);
    return hk_comm_destroy(comm) != HK_OK;
}
