/* SPDX-License-Identifier: Apache-2.0
 * A rank that is stopped in a direct write cannot change a buffer that a failed call has returned.
 */
#include "collectives.h"
#include "stages.h"

enum { COUNT = 1 << 18, BYTES = COUNT * sizeof(int32_t) };

static bool registered; /* the buffer is from malloc, and not from hk_mem_alloc */

/* It runs between the reservation of the peer's buffer and the write. */
static void add_and_stop(void *acc, const void *src, size_t count, hk_dtype dtype, void *arg)
{
    bool *stops = arg;
    if (*stops) raise(SIGSTOP);
    *stops = false;
    for (size_t i = 0; i < count; i++)
        ((int32_t *)acc)[i] += ((const int32_t *)src)[i];
}

static int reuse_buffer(int rank, int ranks, int out)
{
    bool stops = false;
    int32_t *data = registered ? aligned_alloc(1 << 16, BYTES) : NULL;
    hk_comm *comm = join_placed(rank, 0, out);
    hk_redop op;
    hk_request *request;
    TRY(comm, registered ? hk_mem_register(comm, data, BYTES)
                         : hk_mem_alloc(comm, BYTES, (void **)&data));
    MUST(data);
    TRY(comm, hk_op_create(add_and_stop, &stops, 1, &op));
    memset(data, 1, BYTES);
    TRY(comm, hk_all_reduce(data, data, COUNT, HK_I32, op, comm, NULL, NULL));
    stops = rank == 1;
    TRY(comm, hk_all_reduce(data, data, COUNT, HK_I32, op, comm, NULL, &request));
    if (rank == 1) {
        hk_wait(&request);
        return FINE;
    }
    await_stage(1);
    hk_comm_abort(comm);
    MUST(hk_wait(&request) == HK_ABORTED);
    fill_message(data, COUNT, 1);
    next_stage();
    await_stage(3);
    MUST(is_message(data, COUNT, 1));
    MUST((registered ? hk_mem_deregister(comm, data) : hk_mem_free(comm, data)) == HK_OK);
    MUST(!registered || is_message(data, COUNT, 1));
    return FINE;
}

static void test_stopped_writer_resumes(void **state)
{
    for (int kind = 0; kind < 2; kind++) {
        world w;
        registered = kind;
        start_placed(&w, OVER_SHM, 2, reuse_buffer);
        await_process(&w, 1, WSTOPPED);
        next_stage();
        await_stage(2);
        kill(w.pid[1], SIGCONT);
        await_process(&w, 1, WEXITED);
        next_stage();
        expect_placed(&w, -1, NULL);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_stopped_writer_resumes)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
