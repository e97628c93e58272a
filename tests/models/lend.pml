/* SPDX-License-Identifier: Apache-2.0
 *
 * Lent memory (docs/internals/design.md#zero-copy): a reader takes a message
 * from the memory of its sender. The lender writes there again when the reader has acknowledged it,
 * or at once if the communicator fails, or the lender leaves it. What the reader then keeps must be
 * the message. FAILED stands for whichever word of the status block revokes the memory. */
#include "weak.pml"

#define LENT 0
#define WORD 1
#define ACK 2
#define FAILED 3
#define ASLEEP 4 /* the reader's flag, or another word that is not set here */
#define LENDER 0
#define READER 1

active proctype lender()
{
    byte asleep;
    store(LENDER, LENT, 1, PLAIN);
    /* src/net/shm/shm_port.h: atomic_store_explicit(at, value, memory_order_release); */
    store(LENDER, WORD, 1, KEPT(1, RELEASE));
    if
    :: /* src/net/shm/shm_fifo.c: const uint32_t now = atomic_load(&q->acks->seq); */
        await(LENDER, ACK, 1, SEQ)
    :: /* src/control/local.c: atomic_store(&b->bulletin->state, (uint32_t)HKI_RANK_FAILED); */
        store(LENDER, FAILED, 1, SEQ);
        /* src/control/local.c: atomic_load(&v->head->asleep) */
        look(LENDER, ASLEEP, asleep, KEPT(2, SEQ))
    :: /* src/failure/notify.c: atomic_store(&tasks->routes->bulletin->keeps_p2p, keeps_p2p); */
        store(LENDER, FAILED, 1, SEQ);
        /* src/control/local.c: if (atomic_load(&b->bulletin->state) != HKI_RANK_LIVE) { */
        look(LENDER, ASLEEP, asleep, KEPT(5, SEQ))
    :: /* src/net/routes.c: atomic_store(&r->bulletin->state, (uint32_t)HKI_RANK_LEFT); */
        store(LENDER, FAILED, 1, SEQ);
        /* src/net/board.h: atomic_load(&b->bulletin->keeps_p2p) */
        look(LENDER, ASLEEP, asleep, KEPT(6, SEQ))
    fi;
    store(LENDER, LENT, 2, PLAIN)
}

active proctype reader()
{
    byte failed, payload;
    /* src/net/shm/shm_port.c: word = atomic_load_explicit(&c->word, memory_order_acquire); */
    await(READER, WORD, 1, KEPT(3, ACQUIRE));
    load(READER, LENT);
    /* src/net/shm/shm_fifo.c: atomic_thread_fence(memory_order_acquire); */
    fence(READER, KEPT(4, ACQUIRE));
    /* src/net/shm/shm_fifo.c: atomic_load(&h->state) != HKI_RANK_LIVE && !outlasts_failure(p, h) */
    look(READER, FAILED, failed, SEQ);
    /* src/net/shm/shm_port.h: atomic_store_explicit(at, value, memory_order_release); */
    store(READER, ACK, 1, RELEASE);
    use(READER, LENT, payload);
    assert(failed || payload == 1)
}

init { atomic { run rest(LENDER); run rest(READER) } }
