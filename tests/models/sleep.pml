/* SPDX-License-Identifier: Apache-2.0
 *
 * A rank that sleeps until its doorbell rings (docs/internals/design.md#sleeping). In the
 * code every sleep ends after a while. Here it does not, so a message that nobody rings for is a
 * deadlock. The sleeper fences for both sides, or each side for itself, or the sleeper has stopped
 * doing so for a writer that still relies on it. For the last, the model assumes that a store
 * becomes visible during a timed sleep. */
#include "weak.pml"

#define MESSAGES 2
#define WORD(seq) seq
#define ASLEEP 0
#define WRITER 0
#define SLEEPER 1

bool sleeper_fences, unfenced_writer, bell;

proctype writer()
{
    byte seq, asleep;
    for (seq : 1 .. MESSAGES) {
        if
        :: sleeper_fences || unfenced_writer ->
            /* src/net/shm/shm_port.h: atomic_store_explicit(at, value, memory_order_release); */
            store(WRITER, WORD(seq), seq, RELEASE)
        :: else ->
            /* src/net/shm/shm_port.h: atomic_store(at, value); */
            store(WRITER, WORD(seq), seq, KEPT(1, SEQ))
        fi;
        /* src/net/shm/shm_port.h: if (HKI_UNLIKELY(atomic_load(q->asleep)) && q->view) */
        look(WRITER, ASLEEP, asleep, SEQ);
        if
        :: asleep -> /* the kernel's locks order what was stored before */
            d_step { cores[WRITER].used == 0 -> bell = true }
        :: else
        fi
    }
}

proctype sleeper()
{
    byte seq = 1, word;
    do
    :: seq > MESSAGES -> break
    :: else ->
        /* src/engine/wait.c: atomic_fetch_add(&h->asleep, 1); */
        store(SLEEPER, ASLEEP, 1, SEQ);
        if
        :: sleeper_fences ->
            /* src/engine/wait.c: hki_fence_all(); */
            fence(SLEEPER, KEPT(2, SEQ));
            fence(WRITER, KEPT(3, SEQ))
        :: else ->
            /* src/engine/wait.c: atomic_thread_fence(memory_order_seq_cst); */
            fence(SLEEPER, KEPT(4, SEQ))
        fi;
        if
        :: unfenced_writer ->
            /* src/engine/wait.c: quiet = poll_and_sleep(e, done, arg, sleeps, soon_us, &news); */
            fence(WRITER, KEPT(5, SEQ))
        :: else
        fi;
        /* src/net/shm/shm_port.c: word = atomic_load_explicit(&c->word, memory_order_acquire); */
        look(SLEEPER, WORD(seq), word, ACQUIRE);
        if
        :: word != seq -> d_step { bell -> bell = false; see_all(SLEEPER) }
        :: else -> seq++
        fi;
        store(SLEEPER, ASLEEP, 0, SEQ)
    od
}

init
{
    atomic {
        if :: sleeper_fences = true :: unfenced_writer = true :: skip fi;
        run rest(WRITER);
        run rest(SLEEPER);
        run writer();
        run sleeper()
    }
}
