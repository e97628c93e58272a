/* SPDX-License-Identifier: Apache-2.0
 * The asking side of status queries. It asks all ranks at once, each at all its addresses. */
#include "control/query.h"

#include "base/wire.h"
#include "net/tcp/tcp_dialer.h"
#include "os/os.h"
#include "os/record_file.h"
#include "os/tcp_info.h"

#define ROUND_TRIPS 6 /* beyond the timeout: to connect, to ask, and for slow start */
#define MAX_PEER_FILE_BYTES (16 << 20)
#define MAX_REPLY_BYTES (sizeof(hki_flight_record) + sizeof(hki_flight_record) / 8)

typedef struct query_socket {
    int fd;
    hki_dialer dialer;
    hki_seal *seal;
    uint8_t *reply;
    uint32_t received, capacity;
} query_socket;

typedef struct peer_query {
    hki_peer_file_header header;
    hki_peer_file_entry entry;
    query_socket sockets[HKI_QUERY_ADDRESSES];
    uint32_t open;
    bool reported;
} peer_query;

typedef struct query_client {
    peer_query *queries;
    uint32_t n, capacity, pending;
    const hki_query *query;
    uint64_t extra_us;
    int epoll;
    hki_query_reply_fn *report;
    void *arg;
} query_client;

size_t hki_peer_file_parse(const void *bytes, size_t len, hki_peer_file_header *header)
{
    if (len < sizeof *header) return 0;
    memcpy(header, bytes, sizeof *header);
    if (memcmp(header->magic, HKI_PEER_FILE_MAGIC, sizeof header->magic) != 0) return 0;
    return (len - sizeof *header) / sizeof(hki_peer_file_entry);
}

void hki_peer_file_entry_at(const void *bytes, size_t i, hki_peer_file_entry *entry)
{
    const uint8_t *at = (const uint8_t *)bytes + sizeof(hki_peer_file_header) + i * sizeof *entry;
    memcpy(entry, at, sizeof *entry);
    hki_get_text(at + offsetof(hki_peer_file_entry, peer.host), entry->peer.host,
                 sizeof entry->peer.host);
    entry->peer.state = HK_FLIGHT_UNKNOWN;
}

static bool is_listed(const query_client *c, uint32_t n, uint64_t token)
{
    for (uint32_t i = 0; i < n; i++)
        if (c->queries[i].entry.peer.token == token) return true;
    return false;
}

static bool is_wanted(const hki_query *query, uint64_t token)
{
    for (size_t i = 0; i < query->ntokens; i++)
        if (query->tokens[i] == token) return true;
    return !query->tokens;
}

/* A copied or stale file never causes a connection. */
static void read_peer_file(const hki_record_file *file, void *arg)
{
    query_client *c = arg;
    if (!file->own || file->bytes > MAX_PEER_FILE_BYTES || !hki_record_file_in_use(file->path))
        return;
    void *bytes = hki_alloc(file->bytes);
    const ssize_t len = bytes ? hki_file_read(file->path, bytes, file->bytes, &(hki_file_facts){0})
                              : 0;
    peer_query query = {0};
    const size_t n = len > 0 ? hki_peer_file_parse(bytes, (size_t)len, &query.header) : 0;
    const uint32_t earlier = c->n;
    for (size_t i = 0; i < n && HKI_RESERVE(c->queries, c->n, 1, c->capacity); i++) {
        hki_peer_file_entry_at(bytes, i, &query.entry);
        if (!is_wanted(c->query, query.entry.peer.token)) continue;
        if (!is_listed(c, earlier, query.entry.peer.token)) c->queries[c->n++] = query;
    }
    hki_free(bytes);
}

static void close_socket(peer_query *q, query_socket *s)
{
    if (s->fd < 0) return;
    hki_close(s->fd);
    hki_dialer_cancel(&s->dialer);
    hki_seal_free(s->seal);
    hki_free(s->reply);
    *s = (query_socket){.fd = -1};
    q->open--;
}

static void report(query_client *c, peer_query *q, const void *reply, size_t len)
{
    if (q->reported) return;
    q->reported = true;
    c->pending--;
    c->report(&q->entry.peer, reply, len, c->arg);
    for (size_t k = 0; k < HKI_QUERY_ADDRESSES; k++)
        close_socket(q, &q->sockets[k]);
}

/* Other machines may have the peer's later addresses too, so only the first one tells its state. */
static void note_state(peer_query *q, const query_socket *s, hk_flight_state state)
{
    if (s == q->sockets) q->entry.peer.state = state;
}

static void dial(query_client *c, uint32_t i)
{
    peer_query *q = &c->queries[i];
    hki_address_list one = {.n = 1, .port = (uint16_t)q->entry.port};
    for (size_t k = 0; k < HKI_QUERY_ADDRESSES; k++) {
        query_socket *s = &q->sockets[k];
        hki_address_unpack(q->entry.address[k], *one.ip);
        s->fd = -1;
        if (!**one.ip || (q->header.key_name && !hki_crypto_load())) continue;
        const int fd = hki_dialer_next(&s->dialer, &one);
        if (hki_no_descriptor(fd)) continue;
        note_state(q, s, fd == -ECONNREFUSED ? HK_FLIGHT_DEAD : HK_FLIGHT_UNREACHABLE);
        if (fd < 0) continue;
        s->fd = fd;
        q->open++;
        if (hki_epoll_add(c->epoll, fd, false, true, (uint64_t)i * HKI_QUERY_ADDRESSES + k))
            close_socket(q, s);
    }
    if (!q->open) report(c, q, NULL, 0);
}

/* Returns false if the socket is of no further use. */
static bool send_query(query_client *c, peer_query *q, query_socket *s, uint64_t which)
{
    hki_connect_request request = {.plain_bytes = HKI_HELLO,
                                   .key = q->header.key_name ? q->header.key : NULL,
                                   .omits_confirmation = true};
    hki_hello_pack(&(hki_hello){.token = q->entry.peer.token,
                                .channel = HKI_QUERY_CHANNEL,
                                .index = c->query->index,
                                .uid = c->query->trace_request,
                                .key = q->header.key_name},
                   request.hello);
    const hki_connect_state state = hki_dialer_advance(&s->dialer, s->fd, &request, &s->seal);
    if (state == HKI_CONNECT_PENDING) return true;
    if (state == HKI_CONNECT_UNREACHABLE) {
        if (s->dialer.error == ECONNREFUSED) note_state(q, s, HK_FLIGHT_DEAD);
        return false;
    }
    const bool is_open = state != HKI_CONNECT_REJECTED;
    note_state(q, s, is_open ? HK_FLIGHT_STOPPED : HK_FLIGHT_UNKNOWN); /* until it answers */
    c->extra_us = hki_max(c->extra_us, (uint64_t)ROUND_TRIPS * hki_tcp_least_rtt_us(s->fd));
    return is_open && !hki_epoll_mod(c->epoll, s->fd, true, false, which);
}

/* Reports the reply if it has any authentic bytes, and closes the socket. */
static void finish(query_client *c, peer_query *q, query_socket *s)
{
    if (s->received) {
        q->entry.peer.state = HK_FLIGHT_RUNNING;
        report(c, q, s->reply, s->received);
    }
    close_socket(q, s);
}

/* Returns false at the end of the reply, or before a record that was modified. */
static bool receive(query_socket *s)
{
    while (s->received < MAX_REPLY_BYTES &&
           HKI_RESERVE(s->reply, s->received, HKI_SMALL_RECORD, s->capacity)) {
        const ssize_t n = hki_seal_read_any(s->seal, s->fd, s->reply + s->received,
                                            s->capacity - s->received);
        if (n <= 0) return n == 0;
        s->received += (uint32_t)n;
    }
    return false;
}

static void advance(query_client *c, uint64_t which)
{
    peer_query *q = &c->queries[which / HKI_QUERY_ADDRESSES];
    query_socket *s = &q->sockets[which % HKI_QUERY_ADDRESSES];
    if (s->fd < 0) return;
    if (s->dialer.state != HKI_CONNECT_DONE) {
        if (!send_query(c, q, s, which)) close_socket(q, s);
    } else if (!receive(s)) {
        note_state(q, s, HK_FLIGHT_UNKNOWN); /* it runs, but may have no recorder */
        finish(c, q, s);
    }
    if (!q->open) report(c, q, NULL, 0);
}

static void read_peer_files(query_client *c, const char *record_path)
{
    const char *slash = strrchr(record_path, '/'), *suffix = strrchr(record_path, '.');
    if (!slash || !suffix || suffix < slash) return;
    char folder[PATH_MAX], pattern[NAME_MAX + 16];
    snprintf(folder, sizeof folder, "%.*s", (int)(slash - record_path), record_path);
    snprintf(pattern, sizeof pattern, "%.*s-*" HKI_FLIGHT_PEERS, (int)(suffix - slash - 1),
             slash + 1);
    hki_record_file_list(folder, pattern, read_peer_file, c);
}

bool hki_query_peers(const char *record_path, const hki_query *query, uint64_t timeout_us,
                     hki_query_reply_fn *on_reply, void *arg)
{
    const uint64_t deadline_us = hki_now_us() + timeout_us;
    query_client c = {.query = query, .report = on_reply, .arg = arg};
    read_peer_files(&c, record_path);
    if (!c.n) {
        hki_free(c.queries);
        return true;
    }
    const bool can_ask = !c.queries->header.key_name || hki_crypto_load();
    if (query->ntokens != 1) hki_allow_descriptors();
    c.epoll = hki_epoll();
    c.pending = c.n;
    for (uint32_t i = 0; i < c.n; i++)
        dial(&c, i);
    for (uint64_t now_us; c.pending && (now_us = hki_now_us()) < deadline_us + c.extra_us;) {
        uint64_t ready[64];
        const int ms = (int)hki_min((deadline_us + c.extra_us - now_us) / 1000 + 1, 100);
        for (int n = hki_epoll_wait(c.epoll, ready, HKI_COUNT(ready), ms); n-- > 0;)
            advance(&c, ready[n]);
    }
    for (peer_query *q = c.queries; q < c.queries + c.n; q++) {
        /* A query or reply that is stuck in the network does not show a stopped process. */
        const query_socket *s = q->sockets;
        if (s->dialer.state != HKI_CONNECT_PENDING &&
            (s->received || s->dialer.reply_bytes || hki_tcp_has_received(s->fd) ||
             hki_tcp_unsent(s->fd)))
            note_state(q, s, HK_FLIGHT_UNKNOWN);
        for (size_t k = 0; k < HKI_QUERY_ADDRESSES; k++)
            if (q->sockets[k].received) finish(&c, q, &q->sockets[k]);
        report(&c, q, NULL, 0);
    }
    hki_close(c.epoll);
    hki_free(c.queries);
    return can_ask;
}
