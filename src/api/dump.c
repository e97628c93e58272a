/* SPDX-License-Identifier: Apache-2.0
 * hk_comm_dump: what each rank is doing. Signal handlers may call it, so it uses async-signal-safe
 * functions only. */
#include "comm/comm.h"

#include <unistd.h>

typedef struct buffer {
    char text[256];
    size_t n;
} buffer;

static void say(buffer *b, const char *s)
{
    while (*s && b->n + 1 < sizeof b->text)
        b->text[b->n++] = *s++;
}

static void say_number(buffer *b, uint64_t v)
{
    char digits[24];
    size_t n = sizeof digits;
    digits[--n] = 0;
    do
        digits[--n] = (char)('0' + v % 10);
    while ((v /= 10) && n);
    say(b, digits + n);
}

static void say_rank(buffer *b, const hki_activity *activity)
{
    const uint32_t op = atomic_load(&activity->op), state = atomic_load(&activity->state),
                   waiting = atomic_load(&activity->waiting_for);
    if (state == 0) {
        say(b, "outside hocket, last operation #");
        say_number(b, atomic_load(&activity->finished));
    } else {
        say(b, hki_op_name((hki_op)op));
        say(b, " #");
        say_number(b, atomic_load(&activity->seq));
        say(b, " ");
        say(b, hk_dtype_name((hk_dtype)atomic_load(&activity->dtype)));
        if (op >= HKI_OPS || !hki_op_has_counts((hki_op)op)) {
            say(b, "[");
            say_number(b, atomic_load(&activity->count));
            say(b, "]");
        }
        say(b, " step ");
        say_number(b, atomic_load(&activity->step));
        say(b, " of ");
        say_number(b, atomic_load(&activity->steps));
        if (waiting != UINT32_MAX) {
            say(b, ", waits for rank ");
            say_number(b, waiting);
        }
    }
    say(b, "\n");
}

HK_API hk_status hk_comm_dump(const hk_comm *comm, int fd)
{
    if (!comm || comm->magic != HKI_COMM_MAGIC) return HK_INVALID;
    for (uint32_t r = 0; r < comm->routes.shape.ranks; r++) {
        buffer b = {.n = 0};
        say(&b, "rank ");
        say_number(&b, r);
        say(&b, ": ");
        const hki_bulletin *its = comm->routes.local->ops->bulletin(comm->routes.local, r);
        if (its)
            say_rank(&b, &its->activity);
        else if (hki_routes_local(&comm->routes, r))
            say(&b, "on this host, no status yet\n");
        else
            say(&b, "on another host\n");
        if (write(fd, b.text, b.n) < 0) return HK_SYSTEM;
    }
    return HK_OK;
}
