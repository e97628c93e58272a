/* SPDX-License-Identifier: Apache-2.0
 * Imitates data-parallel training for test_trace_checks.py. It sleeps instead of computing, so that
 * several jobs can run at once. Arguments are NAME=NUMBER, with the names of `settings`. */
#include <hocket/hocket.h>

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { OVERLAPPED, BLOCKING, AFTER_BACKWARD };
enum { STEPS, LAYERS, KIB, FORWARD_MS, BACKWARD_MS, MODE, SLOW_FROM, SLOW_MS, GROWS, SHARDED };

static struct {
    const char *name;
    long value;
} settings[] = {
    [STEPS] = {"steps", 12},
    [LAYERS] = {"layers", 8},
    [KIB] = {"kib", 64},
    [FORWARD_MS] = {"forward_ms", 30},
    [BACKWARD_MS] = {"backward_ms", 48},
    [MODE] = {"mode", OVERLAPPED},
    [SLOW_FROM] = {"slow_from", 0}, /* this rank and all higher ones take slow_ms more per step */
    [SLOW_MS] = {"slow_ms", 0},
    [GROWS] = {"grows", 0},     /* the layers are larger in each step */
    [SHARDED] = {"sharded", 0}, /* an all_gather precedes each reduction, as in FSDP */
};

static hk_comm *comm;

static long setting(int which) { return settings[which].value; }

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
    const long layers = setting(LAYERS), mode = setting(MODE);
    if (mode == AFTER_BACKWARD) compute(1000 * setting(BACKWARD_MS));
    for (long layer = 0; layer < layers; layer++) {
        float *at = gradients + (size_t)layer * count;
        const size_t block = count / (size_t)hk_comm_ranks(comm);
        if (setting(SHARDED))
            must(hk_all_gather(at + block * (size_t)hk_comm_rank(comm), at, block, HK_F32, comm,
                               NULL, NULL));
        if (mode != AFTER_BACKWARD) compute(1000 * setting(BACKWARD_MS) / layers);
        must(hk_all_reduce(at, at, count, HK_F32, HK_AVG, comm, NULL,
                           mode == BLOCKING ? NULL : &requests[layer]));
    }
    must(hk_wait_all(requests, (size_t)layers));
}

static int take_setting(const char *text)
{
    for (size_t i = 0; i < sizeof settings / sizeof *settings; i++) {
        const size_t length = strlen(settings[i].name);
        if (strncmp(text, settings[i].name, length) != 0 || text[length] != '=') continue;
        settings[i].value = strtol(text + length + 1, NULL, 10);
        return 1;
    }
    fprintf(stderr, "training_rank: no such setting: %s\n", text);
    return 0;
}

int main(int argc, char **argv)
{
    for (int i = 1; i < argc; i++)
        if (!take_setting(argv[i])) return 2;
    const size_t layers = (size_t)setting(LAYERS), count = (size_t)setting(KIB) * 256;
    const size_t growth = setting(GROWS) ? 64 : 0;
    float *gradients = calloc(layers * (count + growth * (size_t)setting(STEPS)), sizeof(float));
    hk_request **requests = calloc(layers, sizeof(hk_request *));
    must(gradients && requests ? hk_comm_create_env(&comm, NULL) : HK_NO_MEMORY);
    const int rank = hk_comm_rank(comm);
    if (rank == 1) compute(200000); /* a slow start is no straggler */
    must(hk_broadcast(gradients, gradients, count, HK_F32, 0, comm, NULL, NULL));
    for (long step = 0; step < setting(STEPS); step++) {
        float loss = 1;
        compute(1000 * (setting(FORWARD_MS) + (rank >= setting(SLOW_FROM) ? setting(SLOW_MS) : 0)));
        backward(gradients, count + growth * (size_t)step, requests);
        if (step % 3 == 2) must(hk_all_reduce(&loss, &loss, 1, HK_F32, HK_AVG, comm, NULL, NULL));
    }
    free(requests);
    free(gradients);
    return hk_comm_destroy(comm) != HK_OK;
}
