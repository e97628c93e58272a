/* SPDX-License-Identifier: Apache-2.0
 *
 * A rank puts a message into the memory of its reader, who has posted the place
 * (docs/internals/design.md#zero-copy). If the reader's communicator fails,
 * its program gets the memory back when nobody is putting. From then on nobody else may write. */
#include "weak.pml"

#define POSTED 0
#define WORD 1
#define PUTTING 2
#define FAILED 3
#define WRITER 0
#define READER 1

active proctype writer()
{
    byte failed;
    /* src/net/shm/shm_zero_copy.c: atomic_store(putting, 1u); */
    store(WRITER, PUTTING, 1, KEPT(1, SEQ));
    /* src/net/shm/shm_zero_copy.c: if (atomic_load(&hki_shm_area_of(p->area, o->peers[i])->state) == */
    look(WRITER, FAILED, failed, SEQ);
    if
    :: !failed ->
        store(WRITER, POSTED, 1, PLAIN);
        /* src/net/shm/shm_port.h: atomic_store_explicit(at, value, memory_order_release); */
        store(WRITER, WORD, 1, KEPT(2, RELEASE))
    :: else
    fi;
    /* src/net/shm/shm_zero_copy.c: atomic_store_explicit(putting, 0u, memory_order_release); */
    store(WRITER, PUTTING, 0, KEPT(3, RELEASE))
}

active proctype reader()
{
    byte payload;
    if
    :: /* src/net/shm/shm_port.c: word = atomic_load_explicit(&c->word, memory_order_acquire); */
        await(READER, WORD, 1, KEPT(4, ACQUIRE));
        load(READER, POSTED);
        use(READER, POSTED, payload);
        assert(payload == 1)
    :: /* src/control/local.c: atomic_store(&b->bulletin->state, (uint32_t)HKI_RANK_FAILED); */
        store(READER, FAILED, 1, KEPT(5, SEQ));
        /* src/net/shm/shm.c: atomic_load(&its->putting[k]) */
        await(READER, PUTTING, 0, SEQ);
        store(READER, POSTED, 2, PLAIN);
        (cores[WRITER].used == 0 && cores[READER].used == 0 && memory[PUTTING] == 0);
        assert(memory[POSTED] == 2)
    fi
}

init { atomic { run rest(WRITER); run rest(READER) } }
