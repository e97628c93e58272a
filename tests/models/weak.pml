/* SPDX-License-Identifier: Apache-2.0
 *
 * A machine whose memory is weakly ordered, as that of aarch64 is. The loads and stores of each
 * rank wait in a queue, and happen in any order. Only these rules hold:
 *     - those of one place happen in their order;
 *     - a store with RELEASE or SEQ happens after all that was in the queue before it;
 *     - nothing behind a load with ACQUIRE or SEQ happens before it;
 *     - a load with SEQ happens after all earlier stores with SEQ.
 * A plain load may also happen earlier than its turn: it gives what the rank `sees`, which is what
 * was in memory at any moment since the last barrier.
 *
 * KEPT(n, order) is `order`, unless the model is built with -DMISSING=n: then that barrier is
 * missing, and the model must fail. A comment `src/FILE: TEXT` names the place in the code for
 * which the next statement stands. tests/models/run checks both. */
#define QUEUE 4
#define PLACES 8

#ifndef MISSING
#define MISSING 0
#endif
#define KEPT(n, order) (MISSING == n -> PLAIN : order)

mtype = {PLAIN, ACQUIRE, RELEASE, SEQ};

typedef access {
    bool loads;
    mtype order;
    byte place, value
};
typedef core {
    access queue[QUEUE];
    byte used;
    byte sees[PLACES], got[PLACES]
};
core cores[2];
byte memory[PLACES];

#define AT(r, i) cores[r].queue[i]
#define APART(r, i, k) (AT(r, i).place != AT(r, k).place)
#define FREE(r, i) (cores[r].used > i && AT(r, i).order == PLAIN)
#define ANY(r, what)                                                                               \
    (AT(r, 0).what || AT(r, 1).what || AT(r, 2).what || AT(r, 3).what)

inline see(r, p) { cores[r].sees[p] = memory[p] }
inline see_all(r)
{
    see(r, 0); see(r, 1); see(r, 2); see(r, 3); see(r, 4); see(r, 5); see(r, 6); see(r, 7)
}

inline move(r, i, k)
{
    AT(r, i).loads = AT(r, k).loads;
    AT(r, i).order = AT(r, k).order;
    AT(r, i).place = AT(r, k).place;
    AT(r, i).value = AT(r, k).value
}

inline happen(r, i)
{
    if
    :: AT(r, i).loads -> cores[r].got[AT(r, i).place] = cores[r].sees[AT(r, i).place]
    :: else ->
        memory[AT(r, i).place] = AT(r, i).value;
        cores[r].sees[AT(r, i).place] = AT(r, i).value
    fi;
    if :: i < 1 -> move(r, 0, 1) :: else fi;
    if :: i < 2 -> move(r, 1, 2) :: else fi;
    if :: i < 3 -> move(r, 2, 3) :: else fi;
    AT(r, 3).loads = false;
    AT(r, 3).order = 0;
    AT(r, 3).place = 0;
    AT(r, 3).value = 0;
    cores[r].used--
}

#define SEES_LATER(p) d_step { cores[r].sees[p] != memory[p] -> see(r, p) }

/* What the CPU of a rank does beside its program. */
proctype rest(byte r)
{
end:
    do
    :: d_step { cores[r].used > 0 -> happen(r, 0) }
    :: d_step { FREE(r, 1) && APART(r, 1, 0) -> happen(r, 1) }
    :: d_step { FREE(r, 2) && APART(r, 2, 0) && APART(r, 2, 1) -> happen(r, 2) }
    :: d_step {
        FREE(r, 3) && APART(r, 3, 0) && APART(r, 3, 1) && APART(r, 3, 2) -> happen(r, 3)
    }
    :: SEES_LATER(0) :: SEES_LATER(1) :: SEES_LATER(2) :: SEES_LATER(3)
    :: SEES_LATER(4) :: SEES_LATER(5) :: SEES_LATER(6) :: SEES_LATER(7)
    od
}

/* ---- What programs do */

inline enqueue(r, is_load, p, v, o)
{
    d_step {
        cores[r].used < QUEUE ->
        AT(r, cores[r].used).loads = is_load;
        AT(r, cores[r].used).order = o;
        AT(r, cores[r].used).place = p;
        AT(r, cores[r].used).value = v;
        cores[r].used++
    }
}
inline store(r, p, v, o) { enqueue(r, false, p, v, o) }

/* A plain load. `use` waits for it, as an instruction does that needs its value. */
inline load(r, p) { enqueue(r, true, p, 0, PLAIN) }
inline use(r, p, v)
{
    d_step {
        !ANY(r, loads) ->
        v = cores[r].got[p];
        cores[r].got[p] = 0
    }
}

inline barrier(r, o) { if :: o != PLAIN -> see_all(r) :: else fi }

/* Reads a place once, or until it is `v`. */
inline look(r, p, v, o)
{
    d_step { o != SEQ || !ANY(r, order == SEQ) -> v = memory[p]; barrier(r, o) }
}
inline await(r, p, v, o)
{
    d_step { (o != SEQ || !ANY(r, order == SEQ)) && memory[p] == v -> barrier(r, o) }
}

/* atomic_thread_fence: SEQ for all accesses, ACQUIRE for earlier loads. */
inline fence(r, o)
{
    d_step {
        (o != SEQ || cores[r].used == 0) && (o != ACQUIRE || !ANY(r, loads)) -> barrier(r, o)
    }
}
