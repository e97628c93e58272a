/* SPDX-License-Identifier: Apache-2.0
 *
 * State of the RDMA transport; internal to net/ib. The engine's lock guards all of it.
 *
 * A process uses one port of one device. A communicator connects one reliable queue pair for each
 * peer and channel when either side first sends; the control plane carries the addresses. It also
 * decides whether a peer lives, because writes to a stopped process succeed, and so do those to a
 * dead one whose forked child keeps the device open.
 *
 * hocket uses libibverbs directly. A reliable queue pair with a ring is already the ordered,
 * bounded FIFO that plans need. libfabric's and UCX's matching is not needed, and their default
 * buffers exceed a common `ulimit -l`.
 *
 * A failed write waits 1 s for TCP to name a cause.
 *
 * A zero-copy sender waits for the destination only if the receiver stores the message. Limit:
 * each transfer, and each message in a ring all_reduce's second half, waits a round trip for its
 * grant. A higher `HOCKET_SLOT_BYTES` amortizes that.
 *
 * Each connection has its own completion queue. Its size is then fixed, and teardown leaves no
 * stale entries. Limit: a progress pass polls every connection.
 *
 * A connection pins its slots: just under 1 MiB on each side, and proportionally more with
 * higher HOCKET_SLOTS and HOCKET_SLOT_BYTES. Above 960 ranks, slots grow by 64 bytes per rank. A
 * communicator has up to three connections per peer: two for collectives, and one for send and
 * receive.
 *
 * The HOCKET_IB_* variables are read with a process's first communicator. A change has no effect
 * while any communicator remains.
 *
 * Copied messages have at most 480 KiB in flight, which is 10 us at 400 Gbit/s; HOCKET_SLOTS
 * raises that. Azure's mana provider needs rdma-core 57, since hocket posts writes without
 * payload. With rdma-core before 35, or a kernel that does not report copy-on-fork, hocket calls
 * ibv_fork_init. Forked children then cannot access hk_mem_alloc memory that RDMA has used.
 *
 * Between buffers of hk_mem_alloc, sends are zero-copy above 64 KiB, or from 16 KiB if the
 * receive was posted first. So are blocks from 16 KiB that a collective only moves, one by one,
 * as in the last phase of an all_reduce. Operands of reductions, and all other memory, pass
 * through the receiver's ring buffer. */
#ifndef HKI_IB_H
#define HKI_IB_H

#include "net/board.h"
#include "net/ib/ib_fifo.h"
#include "net/ib/ib_sources.h"
#include "net/ib/ib_worker.h"

/* With 8 slots, both rings and the queues of a connection then pin less than 1 MiB. */
#define HKI_IB_SLOT_BYTES ((size_t)60 << 10)

typedef struct hki_ib_comm hki_ib_comm;

/* One allocation of hk_mem_alloc. */
typedef struct hki_ib_registration {
    struct hki_ib_registration *next;
    const uint8_t *start;
    size_t bytes;
    hki_ibv_mr *mr; /* NULL: it could not be registered */
} hki_ib_registration;

/* Per process. */
typedef struct hki_ib_device {
    hki_end end; /* first */
    const hki_verbs *verbs;
    uint32_t rank; /* in its first communicator */
    hki_ib_sources candidates;
    hki_ib_source source; /* as it was listed: connections look up what can change */
    bool source_fixed;
    uint8_t timeout, retry_count, service_level, traffic_class, max_mtu;
    bool relaxed_ordering;
    bool failed; /* it has reported a fatal event */
    uint64_t next_events_us;
    hki_ibv_context *context; /* NULL: the selected port could not be opened */
    hki_ibv_pd *pd;
    /* Every completion queue is armed, or has an unread event here. */
    hki_ibv_comp_channel *events;
    int epoll;
    hki_ib_worker worker;
    hki_ib_comm *comms;
    hki_segment *segment; /* NULL before the first communicator */
    hki_segment_observer observer;
    hki_ib_registration *registrations; /* most recently used first */
    bool warned;                        /* of a failed registration */
} hki_ib_device;

typedef enum hki_ib_state {
    HKI_IB_NEW,
    HKI_IB_CREATED, /* the queue pair waits for the peer's address */
    HKI_IB_CONNECTING,
    HKI_IB_CONNECTED,
    HKI_IB_CLOSED
} hki_ib_state;

typedef struct hki_ib_connection {
    hki_ib_fifo fifo;
    struct hki_ib_connection *next;
    hki_ib_comm *comm;
    uint32_t peer, channel;
    hki_ib_state state;
    uint8_t flags_sent, flags_received; /* of setup messages */
    bool peer_ended;
    uint64_t fault_us; /* when the fault was first seen */
    uint64_t activity; /* messages arrived and released, when that was last asked */
    hki_ib_address address;
    hki_ibv_mr *send_mr, *receive_mr;
    hki_ib_transition transition;
} hki_ib_connection;

typedef struct hki_ib_endpoint {
    hki_port port; /* first */
    hki_ib_comm *comm;
    uint32_t channel;
    const hki_ibv_mr *source_region; /* of the reserved message; NULL: it is in the send ring */
    uint64_t mark; /* of the last message that was sent from the caller's memory */
} hki_ib_endpoint;

/* Per communicator. */
struct hki_ib_comm {
    hki_ib_comm *next;
    hki_ib_device *device;
    hki_board *control;
    hki_shape shape;
    uint32_t remote_ranks;
    hki_ib_connection *connections;
    hki_ib_connection **table; /* [peer * channels + channel] */
    hki_ib_endpoint *endpoints;
    bool revoked, out_of_memory;
};

static inline hki_ib_connection **hki_ib_entry(const hki_ib_comm *c, uint32_t peer,
                                               uint32_t channel)
{
    return &c->table[(size_t)peer * c->shape.channels + channel];
}

extern const hki_transport hki_transport_ib;

/* ---- ib_device.c */
extern const hki_end_ops hki_ib_device_ops;
/* Keeps the current source until the device is closed, and logs it. */
void hki_ib_device_fix_source(hki_ib_device *);

/* ---- ib_events.c */
/* Records fatal asynchronous events in the device or their connection, and logs all. */
void hki_ib_events_read(hki_ib_device *, uint64_t now_us);

/* ---- ib_memory.c */
/* Registers memory as ibv_reg_mr does, with relaxed ordering if possible. */
hki_ibv_mr *hki_ib_register(const hki_ib_device *, void *memory, size_t bytes, int access);
/* Returns the region that covers this memory of hk_mem_alloc, and registers its whole allocation on
 * first use. NULL: it is other memory, or cannot be pinned. */
const hki_ibv_mr *hki_ib_region(hki_ib_device *, const void *memory, size_t bytes);
/* Deregisters allocations from now on, before the segment frees them. */
void hki_ib_memory_open(hki_ib_device *, hki_segment *);
void hki_ib_memory_close(hki_ib_device *);
/* Deregisters the allocations that are not in use if a new communicator needs their pinned pages.
 */
void hki_ib_memory_make_room(hki_ib_device *);
/* Returns 0 if so many more bytes can be pinned now, and otherwise an errno value. */
int hki_ib_try_pinning(const hki_ib_device *, size_t bytes);
/* Returns what the connections that a communicator has yet to create will pin, at most. */
size_t hki_ib_unconnected_bytes(const hki_ib_comm *);
/* Says why memory could not be pinned, and which limit would allow `bytes` more. */
void hki_ib_pin_error(const hki_ib_device *, int error, size_t bytes, char *out, size_t cap);

/* ---- ib_connection.c */
/* Returns the connection to a peer, which is added if there is none; NULL without memory. */
hki_ib_connection *hki_ib_connection_to(hki_ib_comm *, uint32_t peer, uint32_t channel);
/* Advances its setup and its data path. Returns true if anything happened. */
bool hki_ib_connection_progress(hki_ib_connection *);
/* Implements hki_transport.on_setup. */
bool hki_ib_on_setup(void *comm, uint32_t peer, const uint8_t message[HKI_SETUP_BYTES]);
/* Tells the peer how many messages have arrived, in case their acknowledgements get lost. */
void hki_ib_connection_confirm(hki_ib_connection *);
/* Destroys the queue pair, which ends all access to memory in both directions. Waits for no peer,
 * but for a transition that has begun. */
void hki_ib_connection_close(hki_ib_connection *);
void hki_ib_connection_free(hki_ib_connection *);

/* ---- ib_endpoint.c and ib_error.c: hki_transport.port and hki_transport.error */
hki_port *hki_ib_endpoint_open(void *comm, uint32_t channel);
bool hki_ib_error(void *comm, uint64_t now_us, hki_transport_error *);

#endif
