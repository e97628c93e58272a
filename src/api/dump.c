/* SPDX-License-Identifier: Apache-2.0
 * hk_comm_dump: what each rank is doing. Signal handlers may call it, so it uses async-signal-safe
 * functions only. */
#include "comm/comm.h"

#include "base/decimal.h"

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
    say(b, hki_decimal(v, (char[HKI_DECIMAL_BYTES]){0}));
}

static void say_status(buffer *b, const hk_status_entry *s, uint64_t uid)
{
    if (s->state == HK_STATUS_IDLE) {
        say(b, "outside hocket, last operation #");
        say_number(b, s->finished);
        return;
    }
    if (s->uid != uid) say(b, "on another communicator, ");
    const hki_op op = hki_op_of_number(s->op);
    say(b, hki_op_name(op));
    say(b, " #");
    say_number(b, s->seq);
    say(b, " ");
    say(b, hk_dtype_name((hk_dtype)s->dtype));
    if (op == HKI_OPS || !hki_op_has_counts(op)) {
        say(b, "[");
        say_number(b, s->count);
        say(b, "]");
    }
    say(b, " step ");
    say_number(b, s->step);
    say(b, " of ");
    say_number(b, s->steps);
    if (s->waiting_for == HK_STATUS_NO_RANK) return;
    say(b, s->uid == uid ? ", waits for rank " : ", waits for its rank ");
    say_number(b, s->waiting_for);
}

static bool find_status(const hk_comm *comm, uint32_t rank, const hki_bulletin *its,
                        hk_status_entry *out)
{
    if (!its || !atomic_load(&its->activity.has_status)) return false;
    const hki_peer *peer = comm->routes.peers[rank];
    const bool self = rank == comm->routes.shape.rank;
    const int fd = self ? -1 : peer->view->fd;
    hki_status_ref table = {.location = its->activity.status};
    if (fd < 0 && !table.location.inode) { /* in a segment of this process */
        uint8_t *base = self ? comm->engine->segment->base : peer->view->base;
        table.entries = (hk_status_entry *)(base + table.location.offset);
    }
    return hki_status_find(&table, peer->pid, fd, comm->routes.shape.uid, rank, out);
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
        hk_status_entry status;
        if (find_status(comm, r, its, &status))
            say_status(&b, &status, comm->routes.shape.uid);
        else if (its && atomic_load(&its->uid) != comm->routes.shape.uid)
            say(&b, "has destroyed the communicator");
        else if (hki_routes_local(&comm->routes, r))
            say(&b, "on this host, no status yet");
        else
            say(&b, "on another host");
        say(&b, "\n");
        if (write(fd, b.text, b.n) < 0) return HK_SYSTEM;
    }
    return HK_OK;
}
