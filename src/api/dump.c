/* SPDX-License-Identifier: Apache-2.0
 * hk_comm_dump: what each rank is doing. Signal handlers may call it, so it uses async-signal-safe
 * functions only.
 *
 * A rank that is not visible in /proc shows only its last finished collective. */
#include "comm/comm.h"

#include "base/decimal.h"
#include "os/os.h"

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

/* Prefers a long wait to a pending call, and communicator `id` to the others. */
static const hk_flight_call *find_call(const hki_flight_record *record, uint32_t id,
                                       hk_status_entry *wait)
{
    const hk_flight_call *found = NULL;
    for (const hk_flight_comm *c = record->comms; c < record->comms + HK_FLIGHT_COMMS; c++)
        if (c->status.state == HK_STATUS_WAITING && !c->failed && (!found || c->call.comm == id)) {
            found = &c->call;
            *wait = c->status;
        }
    for (uint64_t i = 0; !found && i < HK_FLIGHT_RING; i++) {
        const hk_flight_call *call = &record->ring[(record->header.now.calls + i) % HK_FLIGHT_RING];
        if (call->status == HK_FLIGHT_PENDING) found = call;
    }
    return found;
}

static void say_status(buffer *b, const hki_flight_record *record, const hki_bulletin *its)
{
    const uint32_t id = (uint32_t)(atomic_load(&its->uid) >> 32);
    hk_status_entry s = {.waiting_for = HK_STATUS_NO_RANK};
    const hk_flight_call *call = record ? find_call(record, id, &s) : NULL;
    if (!call) {
        say(b, record ? "outside hocket, last operation #" : "record not readable, finished #");
        say_number(b, atomic_load(&its->activity.finished));
        return;
    }
    if (call->comm != id) say(b, "on another communicator, ");
    const hki_op op = hki_min(__atomic_load_n(&call->signature.op, __ATOMIC_RELAXED), HKI_OPS);
    say(b, hki_op_name(op));
    say(b, " #");
    say_number(b, call->seq);
    say(b, " ");
    say(b, hk_dtype_name((hk_dtype)call->signature.dtype));
    if (op == HKI_OPS || !hki_op_has_counts(op)) {
        say(b, "[");
        say_number(b, call->signature.count);
        say(b, "]");
    }
    say(b, " step ");
    say_number(b, s.step);
    say(b, " of ");
    say_number(b, s.steps);
    if (s.waiting_for == HK_STATUS_NO_RANK) return;
    say(b, call->comm == id ? ", waits for rank " : ", waits for its rank ");
    say_number(b, s.waiting_for);
}

static void say_rank(buffer *b, const hki_peer *peer, const hki_bulletin *its)
{
    const int theirs = atomic_load(&its->activity.record_fd);
    const bool is_own = peer->pid == getpid();
    const int fd = is_own ? theirs : hki_open_descriptor_of(peer->pid, theirs, HKI_FLIGHT_RECORD);
    hki_flight_record *record = hki_record_file_map(fd, sizeof *record);
    say_status(b, record && record->header.token == peer->token ? record : NULL, its);
    hki_unmap(record, sizeof *record);
    if (!is_own) hki_close(fd);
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
        if (its && atomic_load(&its->uid) == comm->routes.shape.uid)
            say_rank(&b, comm->routes.peers[r], its);
        else if (its)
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
