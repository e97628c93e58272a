/* SPDX-License-Identifier: Apache-2.0
 *
 * A lane in shared memory (src/net/shm/shm_area.h): messages 1 to 5 through a ring of two cells.
 * The payload of odd ones is in the cell, that of even ones in the ring of payload, which has room
 * for one. No payload may be read before it was written, or after it was overwritten. */
#include "weak.pml"

#define MESSAGES 5
#define CELL(seq) (seq % 2) /* payload, or where it is */
#define WORD(seq) (2 + seq % 2)
#define RING 4
#define ACK 5
#define WRITER 0
#define READER 1

active proctype writer()
{
    byte seq = 1, acked = 0;
    do
    :: seq > MESSAGES -> break
    :: seq <= MESSAGES && seq - acked > 2 ->
        /* src/net/shm/shm_fifo.c: const uint32_t now = atomic_load(&q->acks->seq); */
        look(WRITER, ACK, acked, SEQ)
    :: seq <= MESSAGES && seq - acked <= 2 ->
        if :: seq % 2 == 0 -> store(WRITER, RING, seq, PLAIN) :: else fi;
        store(WRITER, CELL(seq), seq, PLAIN);
        /* src/net/shm/shm_port.h: atomic_store_explicit(at, value, memory_order_release); */
        store(WRITER, WORD(seq), seq, KEPT(1, RELEASE));
        seq++
    od
}

active proctype reader()
{
    byte seq = 1, payload;
    do
    :: seq > MESSAGES -> break
    :: else ->
        /* src/net/shm/shm_port.c: word = atomic_load_explicit(&c->word, memory_order_acquire); */
        /* src/net/shm/shm_fifo.c: atomic_load_explicit(&c->word, memory_order_acquire) == */
        await(READER, WORD(seq), seq, KEPT(2, ACQUIRE));
        load(READER, CELL(seq));
        if :: seq % 2 == 0 -> load(READER, RING) :: else fi;
        /* src/net/shm/shm_fifo.c: atomic_store_explicit(&q->ack->seq, seq, memory_order_release); */
        store(READER, ACK, seq, KEPT(3, RELEASE));
        use(READER, CELL(seq), payload);
        assert(payload == seq);
        if
        :: seq % 2 == 0 ->
            use(READER, RING, payload);
            assert(payload == seq)
        :: else
        fi;
        seq++
    od
}

init { atomic { run rest(WRITER); run rest(READER) } }
