/* SPDX-License-Identifier: Apache-2.0
 * Wrote the .bin files of this folder, linked with hocket 0.2 (13db3b5):
 *     HOCKET_TRANSPORT=tcp hocket run -n 2 ./write */
#include "scenario.h"

#include <stdio.h>

static int store(const char *name, int rank, const void *state, size_t bytes)
{
    char path[64];
    snprintf(path, sizeof path, "%s%d.bin", name, rank);
    FILE *file = fopen(path, "wb");
    if (!file) return 1;
    const size_t written = fwrite(state, 1, bytes, file);
    return fclose(file) || written != bytes;
}

int main(void)
{
    static char state[8192];
    hk_comm *comm;
    scenario s;
    if (hk_comm_create_env(&comm, NULL) || scenario_create(&s, comm) || scenario_train(&s))
        return 1;
    size_t bytes = hk_buckets_state_bytes(s.buckets);
    if (hk_buckets_save(s.buckets, state, bytes) || store("buckets", s.rank, state, bytes))
        return 1;
    bytes = hk_local_sgd_state_bytes(s.outer);
    if (hk_local_sgd_save(s.outer, state, bytes) || store("outer", s.rank, state, bytes)) return 1;
    scenario_free(&s);
    return hk_comm_destroy(comm) != HK_OK;
}
