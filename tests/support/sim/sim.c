/* SPDX-License-Identifier: Apache-2.0 */
#include "sim/sim.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#define LINES 16 /* messages under way in a lane */
#define SHORT 56 /* payloads up to here carry half of the fingerprint, as in shared memory */
#define CELL 48  /* payloads up to here may travel with their line, without a slot */
#define NO_SLOT UINT32_MAX

typedef enum event { SENDS, TAKES, ENDS, BLOCKS, FAILS, DIES, TURNS } event;

/* A place that a rank posted for a message of another. */
typedef struct hki_sim_posted {
    void *at;
    size_t bytes;
    uint32_t chunk, ordinal;
} hki_sim_posted;

/* Message number k of a lane, k = 1, 2, ..., stands in line k % LINES until the source has seen its
 * release. */
typedef struct line {
    uint64_t seen; /* when the destination sees it */
    uint64_t free; /* when the source sees its release; NEVER before that */
    uint64_t fingerprint;
    uint32_t bytes, slot;
    const void *lent;      /* where its sender lends it */
    bool placed;           /* it was put at a place that its reader posted */
    hki_sim_posted posted; /* what it tells */
    uint8_t cell[CELL];    /* the payload, if it needs no slot */
} line;

#define LENDS 1024 /* marks remembered: more than a run has under way */

typedef struct lane {
    const struct rank *reader;
    uint32_t sent, taken, freed; /* numbers of the last message sent, released, seen released */
    uint64_t cut_us;             /* what would be seen later is lost */
    uint64_t last_seen, last_free;
    line *lines;
} lane;

typedef struct recipient {
    uint32_t rank, number;
} recipient;

/* A rank's end of a channel. */
typedef struct sim_port {
    hki_port port;
    struct rank *owner;
    uint32_t channel;
    /* Payload slots of this source. */
    uint8_t *slots;
    uint32_t slot, *slot_readers;
    recipient *readers; /* `ranks` a slot */
    /* Memory lent, and what the last reserve decided. */
    uint64_t mark;
    uint32_t *
        lent_readers; /* [mark % LENDS][destination]: number of the message that lent it, 0: none */
    struct expected {
        uint8_t *place;
        size_t bytes, ahead;
        uint64_t fingerprint;
        uint32_t number;
    } * expected; /* by rank */
    struct read_ahead {
        const uint8_t *from;
        uint8_t *place;
        size_t bytes;
        uint32_t number;    /* of the message that begins with it */
    } * read_ahead;         /* by rank: what was read with an earlier message */
    bool lending, *putting; /* putting: by position in the message's list of peers */
    uint8_t cell[CELL];
} sim_port;

typedef struct rank {
    hki_sim *sim;
    uint32_t number;
    sim_port *ports;   /* by channel */
    hki_run run;       /* on channel 0 */
    hki_sim_actor act; /* instead of the run, or NULL */
    void *act_arg;
    bool loaded, event;
    hki_sim_verdict verdict;
    uint64_t wake; /* when it runs next */
    /* What the last block was, to write it down once. */
    uint32_t steps_done, waiting_for;
    bool waits_to_send, hesitated;
    bool *lacks; /* by rank, of the last time it ran */
    bool left, withdrawn;
    /* Storage of the run. */
    uint8_t *temp, *done;
    size_t temp_bytes, done_bytes;
    /* Faults. */
    uint64_t stall_from, stall_to, kill_at;
    uint32_t kill_after, corrupt_message, messages, payloads;
    size_t corrupt_byte;
} rank;

struct hki_sim {
    hki_sim_params params;
    hki_prng prng;
    uint64_t now, hash;
    hki_sim_listener listen;
    void *listen_arg;
    rank *ranks;
    sim_port *ports;
    lane *lanes; /* [(channel * ranks + source) * ranks + destination] */
    line *lines;
    uint8_t *slots;
    uint32_t *slot_readers, *lent_readers;
    struct expected *expected;
    struct read_ahead *read_ahead;
    bool *putting;
    recipient *readers;
    const void **sources;
    void **places;
    uint32_t *marks;
    bool *lacks;
    char *text;
    size_t text_len;
    bool text_full;
};

/* ---- Writing down */

static void put(hki_sim *s, const char *format, ...) __attribute__((format(printf, 2, 3)));
static void put(hki_sim *s, const char *format, ...)
{
    const size_t room = s->params.transcript_bytes;
    if (s->text_full || room < 8) return;
    va_list args;
    va_start(args, format);
    const int n = vsnprintf(s->text + s->text_len, room - 4 - s->text_len, format, args);
    va_end(args);
    if (n >= 0 && (size_t)n < room - 4 - s->text_len) {
        s->text_len += (size_t)n;
    } else {
        memcpy(s->text + s->text_len, "...", 4);
        s->text_full = true;
    }
}

static void note(hki_sim *s, uint32_t r, event what, uint32_t peer, uint32_t number, size_t bytes)
{
    s->hash = hki_mix(hki_mix(s->hash, s->now), (uint64_t)r << 32 | what);
    s->hash = hki_mix(hki_mix(s->hash, (uint64_t)peer << 32 | number), bytes);
    if (s->params.transcript_bytes == 0) return;
    const rank *k = &s->ranks[r];
    put(s, "%6llu  %u ", (unsigned long long)s->now, r);
    switch (what) {
    case SENDS:
        put(s, "sends #%u to %u, %zu bytes\n", number, peer, bytes);
        break;
    case TAKES:
        put(s, "takes #%u from %u, %zu bytes\n", number, peer, bytes);
        break;
    case ENDS:
        put(s, "is done\n");
        break;
    case BLOCKS:
        put(s, k->waits_to_send ? "waits for %u to make room\n" : "waits for a message of %u\n",
            peer);
        break;
    case FAILS:
        put(s, "fails: %s, rank %u\n", hk_status_name(k->run.status), peer);
        break;
    case DIES:
        put(s, "is killed\n");
        break;
    case TURNS:
        put(s, "goes on event-driven\n");
        break;
    }
}

/* ---- Lanes */

static lane *lane_of(const hki_sim *s, uint32_t channel, uint32_t from, uint32_t to)
{
    return &s->lanes[((size_t)channel * s->params.ranks + from) * s->params.ranks + to];
}
static lane *lane_to(const sim_port *p, uint32_t peer)
{
    return lane_of(p->owner->sim, p->channel, p->port.rank, peer);
}
static lane *lane_from(const sim_port *p, uint32_t peer)
{
    return lane_of(p->owner->sim, p->channel, peer, p->port.rank);
}
static line *line_of(const lane *l, uint32_t number) { return &l->lines[number % LINES]; }

static uint64_t delay(hki_sim *s)
{
    return s->params.delay_us + hki_prng_below(&s->prng, s->params.jitter_us + 1);
}

static bool hesitates(rank *k)
{
    hki_sim *s = k->sim;
    if (!s->params.hesitate || hki_prng_below(&s->prng, s->params.hesitate)) return false;
    k->hesitated = true;
    return k->hesitated;
}

/* Has the source seen the release of message `number` of this lane? */
static bool passed(const hki_sim *s, lane *l, uint32_t number)
{
    if (l->reader->left) return true; /* it needed nothing more */
    while (l->freed < l->taken && line_of(l, l->freed + 1)->free <= hki_min(s->now, l->cut_us))
        l->freed++;
    return l->freed >= number;
}

static hki_go lacking(sim_port *p, uint32_t of)
{
    p->owner->lacks[of] = true;
    p->port.holder = of;
    return HKI_NOT_YET;
}

/* The reader that still holds the next slot, or UINT32_MAX. */
static uint32_t slot_holder(const sim_port *p)
{
    const recipient *r = p->readers + (size_t)p->slot * p->port.ranks;
    uint32_t *left = &p->slot_readers[p->slot];
    for (; *left; --*left)
        if (!passed(p->owner->sim, lane_to(p, r[*left - 1].rank), r[*left - 1].number))
            return r[*left - 1].rank;
    return UINT32_MAX;
}

static bool chance(hki_sim *s) { return s->params.lends && hki_prng_below(&s->prng, 4); }

static bool lendable(hki_port *port, const void *memory, size_t bytes, bool fetched)
{
    return chance(((sim_port *)port)->owner->sim);
}

/* The rules of net/lane.h: the message that told of the place was released, or is held by this very
 * step and lends nothing that overlaps. */
static void *posted_by(sim_port *p, uint32_t peer, const hki_outgoing *o, uint32_t ordinal)
{
    const hki_sim *s = p->owner->sim;
    const lane *l = lane_from(p, peer);
    if (s->ranks[peer].withdrawn) return NULL;
    for (uint32_t number = l->taken + 1, back = 0; back < LINES - 1 && number > 0;
         number--, back++) {
        const line *m = line_of(l, number);
        const hki_sim_posted *w = &m->posted;
        if (number > l->sent || !w->at || m->fingerprint != o->fingerprint ||
            w->chunk != o->chunk || w->ordinal != ordinal)
            continue;
        if (number == l->taken + 1 && (!o->holds || m->seen > s->now)) continue;
        const uint8_t *a = m->lent, *b = w->at;
        if (number == l->taken + 1 && a && a != b && a < b + w->bytes && b < a + m->bytes) continue;
        return w->bytes == o->bytes ? w->at : NULL;
    }
    return NULL;
}

static uint32_t find_posted(sim_port *p, const hki_outgoing *o, void **at)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < o->n; i++) {
        void *place = o->ordinal && o->bytes && chance(p->owner->sim)
                          ? posted_by(p, o->peers[i], o, o->ordinal[i])
                          : NULL;
        p->putting[i] = place != NULL;
        if (place) at[n++] = place;
    }
    return n;
}

static bool fits_cell(const sim_port *p, const hki_outgoing *o)
{
    return p->owner->sim->params.cells && o->bytes <= CELL;
}

/* Where the payload of the message is that is being sent. */
static uint8_t *payload_of(sim_port *p, const hki_outgoing *o)
{
    if (p->lending) return (uint8_t *)(uintptr_t)o->lent;
    return fits_cell(p, o) ? p->cell : p->slots + (size_t)p->slot * p->port.slot_bytes;
}

static hki_go reserve(hki_port *port, const hki_outgoing *o, hki_places *places)
{
    sim_port *p = (sim_port *)port;
    rank *k = p->owner;
    HKI_ASSERT(o->bytes <= port->slot_bytes);
    if (k->messages >= k->kill_after) k->kill_at = k->sim->now;
    port->holder = o->peers[0];
    if (k->kill_at <= k->sim->now || hesitates(k)) return HKI_NOT_YET;
    for (uint32_t i = 0; i < o->n; i++) {
        lane *l = lane_to(p, o->peers[i]);
        if (l->sent >= LINES && !passed(k->sim, l, l->sent + 1 - LINES))
            return lacking(p, o->peers[i]);
    }
    places->cached = places->n = 1;
    p->lending = false;
    if (fits_cell(p, o)) {
        memset(p->putting, 0, o->n * sizeof *p->putting);
        places->at[0] = p->cell;
        return HKI_GO;
    }
    p->lending = o->lent && o->bytes && chance(k->sim);
    const uint32_t put = find_posted(p, o, places->at + 1),
                   holder = o->bytes && !p->lending && put < o->n ? slot_holder(p) : UINT32_MAX;
    if (holder != UINT32_MAX) return lacking(p, holder);
    places->n = 1 + put;
    places->at[0] = p->slots + (size_t)p->slot * port->slot_bytes;
    if (p->lending || (put && put == o->n)) {
        memmove(places->at, places->at + 1, put * sizeof *places->at);
        places->cached = 0;
        places->n = put;
    }
    if (!o->ordinal || !o->bypasses) places->cached = places->n;
    return HKI_GO;
}

/* A message that its reader expects may be stored there from now on, long before it is seen, and if
 * it is lent, later ones with it. Those are not read again. */
static bool store_expected(sim_port *p, uint32_t peer, const hki_outgoing *o, uint32_t number)
{
    hki_sim *s = p->owner->sim;
    const rank *reader = &s->ranks[peer];
    const struct expected *e = &reader->ports[p->channel].expected[p->port.rank];
    if (!e->place || e->number != number || e->bytes != o->bytes ||
        e->fingerprint != o->fingerprint || reader->withdrawn || !chance(s))
        return false;
    struct read_ahead *a = &reader->ports[p->channel].read_ahead[p->port.rank];
    if (!p->lending || a->number != number || a->from != o->lent || a->place != e->place ||
        a->bytes < o->bytes) {
        const size_t ahead = p->lending ? hki_min(o->ahead, e->ahead) : 0;
        memcpy(e->place, payload_of(p, o), o->bytes + ahead);
        *a = (struct read_ahead){o->lent, e->place, o->bytes + ahead, number};
    }
    *a = (struct read_ahead){a->from ? a->from + o->bytes : NULL, a->place + o->bytes,
                             a->bytes - o->bytes, number + 1};
    return true;
}

static void expect(hki_port *port, uint32_t peer, void *place, size_t bytes, size_t ahead,
                   uint64_t fingerprint)
{
    sim_port *p = (sim_port *)port;
    const lane *l = lane_from(p, peer);
    if (l->sent <= l->taken)
        p->expected[peer] = (struct expected){place, bytes, ahead, fingerprint, l->taken + 1};
}

static bool unexpect(hki_port *port, uint32_t peer, uint64_t fingerprint)
{
    struct expected *e = &((sim_port *)port)->expected[peer];
    if (e->fingerprint == fingerprint) *e = (struct expected){0};
    return true;
}

/* Puts the message on its lane to the i-th destination. */
static void send_to(sim_port *p, const hki_outgoing *o, uint32_t i)
{
    hki_sim *s = p->owner->sim;
    const uint32_t peer = o->peers[i];
    lane *l = lane_to(p, peer);
    const uint32_t number = ++l->sent;
    line *m = line_of(l, number);
    const bool in_slot = o->bytes && !p->lending && !p->putting[i] && !fits_cell(p, o);
    *m = (line){.seen = s->now + delay(s),
                .free = HKI_SIM_NEVER,
                .fingerprint = o->fingerprint,
                .bytes = (uint32_t)o->bytes,
                .slot = in_slot ? p->slot : NO_SLOT,
                .placed = p->putting[i],
                .lent = p->lending && !p->putting[i] ? o->lent : NULL};
    if (fits_cell(p, o)) memcpy(m->cell, p->cell, o->bytes);
    if (!m->placed && store_expected(p, peer, o, number)) m->placed = true;
    if (o->n == 1)
        m->posted = (hki_sim_posted){o->posted, o->posted_bytes, o->chunk, o->posted_ordinal};
    m->seen = l->last_seen = hki_max(m->seen, l->last_seen);
    if (number == l->taken + 1) s->ranks[peer].wake = hki_min(s->ranks[peer].wake, m->seen);
    note(s, p->port.rank, SENDS, peer, number, o->bytes);
}

static uint64_t commit(hki_port *port, const hki_outgoing *o)
{
    sim_port *p = (sim_port *)port;
    rank *k = p->owner;
    hki_sim *s = k->sim;
    uint32_t *lent = p->lent_readers + (p->mark + 1) % LENDS * port->ranks, readers = 0;
    if (p->lending) memset(lent, 0, port->ranks * sizeof *lent);
    for (uint32_t i = 0; i < o->n; i++) {
        send_to(p, o, i);
        const recipient reader = {o->peers[i], lane_to(p, o->peers[i])->sent};
        const line *m = line_of(lane_to(p, reader.rank), reader.number);
        if (m->slot != NO_SLOT) p->readers[(size_t)p->slot * port->ranks + readers++] = reader;
        if (m->lent) lent[reader.rank] = reader.number;
    }
    if (o->bytes && k->payloads++ == k->corrupt_message && readers)
        payload_of(p, o)[k->corrupt_byte % o->bytes] ^= 0x10;
    for (uint32_t i = 0; s->listen && i < o->n; i++)
        s->listen(s->listen_arg, &(hki_sim_message){p->channel, port->rank, o->peers[i],
                                                    payload_of(p, o), o->bytes, o->fingerprint});
    if (readers) {
        p->slot_readers[p->slot] = readers;
        p->slot = (p->slot + 1) % s->params.slots;
    }
    k->messages++;
    port->stats.messages_sent += o->n;
    port->stats.bytes_sent += o->n * o->bytes;
    return p->lending ? ++p->mark : 0;
}

static bool settled(hki_port *port, uint64_t mark, bool up_to)
{
    sim_port *p = (sim_port *)port;
    HKI_ASSERT(p->mark - mark < LENDS);
    for (uint64_t m = up_to && p->mark >= LENDS ? p->mark - LENDS + 1
                      : up_to                   ? 1
                                                : mark;
         m <= mark; m++)
        for (uint32_t r = 0; r < port->ranks; r++) {
            const uint32_t number = p->lent_readers[m % LENDS * port->ranks + r];
            if (number && !passed(p->owner->sim, lane_to(p, r), number)) {
                lacking(p, r);
                return false;
            }
        }
    return true;
}

static hki_go peek(hki_port *port, uint32_t peer, hki_msg *m)
{
    sim_port *p = (sim_port *)port;
    rank *k = p->owner;
    const lane *l = lane_from(p, peer);
    const line *at = line_of(l, l->taken + 1);
    if (k->kill_at <= k->sim->now || hesitates(k)) return HKI_NOT_YET;
    if (l->taken == l->sent || at->seen > hki_min(k->sim->now, l->cut_us)) return lacking(p, peer);
    const uint64_t mask = at->bytes <= SHORT ? UINT32_MAX : UINT64_MAX;
    const uint8_t *slots = k->sim->ranks[peer].ports[p->channel].slots;
    const void *data = at->lent              ? at->lent
                       : at->slot == NO_SLOT ? at->cell
                                             : slots + at->slot * port->slot_bytes;
    *m = (hki_msg){data, at->bytes, at->fingerprint & mask, mask, at->placed};
    return HKI_GO;
}

static void release(hki_port *port, uint32_t peer)
{
    sim_port *p = (sim_port *)port;
    hki_sim *s = p->owner->sim;
    lane *l = lane_from(p, peer);
    line *m = line_of(l, ++l->taken);
    p->expected[peer].place = NULL;
    if (m->lent && s->ranks[peer].withdrawn) hki_port_break(port, HK_ABORTED, peer);
    m->free = l->last_free = hki_max(s->now + delay(s), l->last_free);
    s->ranks[peer].wake = hki_min(s->ranks[peer].wake, m->free);
    port->stats.messages_received++;
    port->stats.bytes_received += m->bytes;
    note(s, port->rank, TAKES, peer, l->taken, m->bytes);
}

static uint32_t unread(hki_port *port, uint32_t peer)
{
    const sim_port *p = (const sim_port *)port;
    lane *l = lane_to(p, peer);
    return passed(p->owner->sim, l, l->sent) ? 0 : l->sent - l->freed;
}

static void close_port(hki_port *port) {}

static const hki_port_ops ops = {reserve, NULL,   commit,  settled, lendable,   peek,
                                 NULL,    expect, release, unread,  close_port, NULL,
                                 NULL,    NULL,   NULL,    NULL,    NULL,       unexpect};

/* When something on its way reaches rank r next. Only the first untaken message of a lane can make
 * a difference. */
static uint64_t next_change(hki_sim *s, uint32_t r)
{
    uint64_t t = HKI_SIM_NEVER;
    for (uint32_t i = 0; i < s->params.channels * s->params.ranks; i++) {
        const uint32_t channel = i / s->params.ranks, q = i % s->params.ranks;
        const lane *from = lane_of(s, channel, q, r);
        lane *to = lane_of(s, channel, r, q);
        const uint64_t seen = from->taken < from->sent ? line_of(from, from->taken + 1)->seen
                                                       : HKI_SIM_NEVER;
        if (seen > s->now && seen <= from->cut_us) t = hki_min(t, seen);
        if (!passed(s, to, to->sent) && to->freed < to->taken &&
            line_of(to, to->freed + 1)->free <= to->cut_us)
            t = hki_min(t, line_of(to, to->freed + 1)->free);
    }
    return t;
}

/* ---- Running */

static void hand_over(hki_sim *s, rank *k)
{
    hki_run_hand_over(&k->run);
    if (k->steps_done || k->waiting_for != UINT32_MAX) note(s, k->number, TURNS, 0, k->run.step, 0);
}

static void die(hki_sim *s, rank *k)
{
    k->verdict.state = HKI_SIM_KILLED;
    note(s, k->number, DIES, 0, 0, 0);
}

/* When a rank that can do nothing now may go on. */
static uint64_t next_chance(hki_sim *s, const rank *k)
{
    return k->hesitated ? s->now + 1 + hki_prng_below(&s->prng, s->params.jitter_us + 1)
                        : next_change(s, k->number);
}

static void blocked(hki_sim *s, rank *k, uint32_t before)
{
    const hki_run *r = &k->run;
    const bool news = r->steps_done != k->steps_done || r->waiting_for != k->waiting_for ||
                      r->waits_to_send != k->waits_to_send;
    k->verdict.waiting_for = k->waiting_for = r->waiting_for;
    k->verdict.waits_to_send = k->waits_to_send = r->waits_to_send;
    k->steps_done = r->steps_done;
    if (k->kill_at <= s->now) {
        die(s, k);
        return;
    }
    k->verdict.state = HKI_SIM_BLOCKED;
    k->wake = next_chance(s, k);
    if (news && !k->hesitated) note(s, k->number, BLOCKS, r->waiting_for, 0, 0);
    const bool lasting = !r->event && r->steps_done == before &&
                         s->params.executor != HKI_SIM_INLINE;
    if (lasting && hki_prng_below(&s->prng, 2) == 0) {
        hand_over(s, k);
        k->wake = s->now;
    }
}

static void run_actor(hki_sim *s, rank *k)
{
    const uint64_t at_the_latest = k->act(k->act_arg, s->now);
    if (k->kill_at <= s->now)
        die(s, k);
    else
        k->wake = hki_min(next_chance(s, k), at_the_latest);
}

static void step(hki_sim *s, rank *k)
{
    const uint32_t before = k->run.steps_done;
    k->wake = HKI_SIM_NEVER;
    k->hesitated = false;
    memset(k->lacks, 0, s->params.ranks * sizeof *k->lacks);
    k->verdict.at_us = s->now;
    if (k->act) {
        run_actor(s, k);
        return;
    }
    switch (k->run.event ? hki_run_event(&k->run) : hki_run_inline(&k->run)) {
    case HKI_RUN_DONE:
        k->verdict.state = HKI_SIM_DONE;
        note(s, k->number, ENDS, 0, 0, 0);
        break;
    case HKI_RUN_FAILED:
        k->verdict.state = HKI_SIM_FAILED;
        k->verdict.status = k->run.status;
        k->verdict.culprit = k->run.culprit;
        note(s, k->number, FAILS, k->run.culprit, 0, 0);
        break;
    case HKI_RUN_BLOCKED:
        blocked(s, k, before);
        break;
    }
}

static bool can_run(const rank *k)
{
    return k->verdict.state == HKI_SIM_RUNNING || k->verdict.state == HKI_SIM_BLOCKED;
}

/* When rank k runs next, faults considered. */
static uint64_t due(const rank *k)
{
    if (!k->loaded || !can_run(k) || k->wake == HKI_SIM_NEVER) return HKI_SIM_NEVER;
    return k->wake >= k->stall_from && k->wake < k->stall_to ? k->stall_to : k->wake;
}

/* One of those that run first, or NULL. */
static rank *pick(hki_sim *s, uint64_t *at)
{
    rank *best = NULL;
    uint64_t ties = 0;
    *at = HKI_SIM_NEVER;
    for (uint32_t r = 0; r < s->params.ranks; r++) {
        const uint64_t t = due(&s->ranks[r]);
        if (t == HKI_SIM_NEVER || t > *at) continue;
        ties = t < *at ? 1 : ties + 1;
        *at = t;
        if (ties == 1 || hki_prng_below(&s->prng, ties) == 0) best = &s->ranks[r];
    }
    return best;
}

/* Nothing is on its way. Runs still in line wait in vain for one step although another may be
 * possible: they are handed over. */
static bool break_standstill(hki_sim *s)
{
    bool any = false;
    for (uint32_t r = 0; r < s->params.ranks && s->params.executor != HKI_SIM_INLINE; r++) {
        rank *k = &s->ranks[r];
        if (!k->loaded || k->act || !can_run(k) || k->run.event || k->kill_at <= s->now) continue;
        hand_over(s, k);
        k->wake = s->now;
        any = true;
    }
    return any;
}

void hki_sim_run(hki_sim *s, uint64_t until_us)
{
    uint64_t at;
    for (;;) {
        const hki_prng before = s->prng;
        rank *k = pick(s, &at);
        if (!k && break_standstill(s)) continue;
        if (!k || at > until_us) {
            s->prng = before; /* a limit changes nothing of the history */
            break;
        }
        s->now = hki_max(s->now, at);
        if (k->kill_at <= at)
            die(s, k);
        else
            step(s, k);
    }
    if (until_us != HKI_SIM_NEVER) s->now = hki_max(s->now, until_us);
    for (uint32_t r = 0; r < s->params.ranks;
         r++) { /* a rank that nothing wakes is killed all the same */
        rank *k = &s->ranks[r];
        if (!can_run(k)) continue;
        if (k->kill_at <= until_us && k->kill_at != HKI_SIM_NEVER && due(k) == HKI_SIM_NEVER)
            k->verdict.state = HKI_SIM_KILLED;
        else
            k->verdict.state = due(k) == HKI_SIM_NEVER ? HKI_SIM_BLOCKED : HKI_SIM_RUNNING;
    }
}

/* ---- Life */

static void reset_port(sim_port *p)
{
    const hki_sim_params *w = &p->owner->sim->params;
    p->port = (hki_port){.ops = &ops,
                         .ranks = w->ranks,
                         .rank = p->owner->number,
                         .slot_bytes = w->slot_bytes,
                         .per_peer_bytes = CELL};
    p->mark = p->slot = 0;
    memset(p->expected, 0, w->ranks * sizeof *p->expected);
    memset(p->read_ahead, 0, w->ranks * sizeof *p->read_ahead);
    memset(p->lent_readers, 0, (w->lends ? LENDS : 1) * w->ranks * sizeof *p->lent_readers);
    memset(p->slot_readers, 0, w->slots * sizeof *p->slot_readers);
}

void hki_sim_reset(hki_sim *s, uint64_t seed, hki_sim_executor executor)
{
    const uint32_t P = s->params.ranks;
    s->params.seed = seed;
    s->params.executor = executor;
    s->prng.state = hki_mix(seed, P);
    s->now = s->hash = 0;
    s->text_len = 0;
    s->text_full = false;
    if (s->text) s->text[0] = 0;
    for (size_t i = 0; i < (size_t)s->params.channels * P * P; i++)
        s->lanes[i] = (lane){.reader = &s->ranks[i % P],
                             .lines = s->lines + i * LINES,
                             .cut_us = HKI_SIM_NEVER};
    for (uint32_t i = 0; i < s->params.channels * P; i++)
        reset_port(&s->ports[i]);
    for (uint32_t r = 0; r < P; r++) {
        rank *k = &s->ranks[r];
        k->left = k->withdrawn = k->loaded = k->waits_to_send = k->hesitated = false;
        k->act = NULL;
        k->event = executor == HKI_SIM_EVENT ||
                   (executor == HKI_SIM_MIXED && hki_prng_below(&s->prng, 2));
        k->verdict = (hki_sim_verdict){.waiting_for = UINT32_MAX, .culprit = UINT32_MAX};
        k->wake = hki_prng_below(&s->prng, s->params.jitter_us + 1);
        k->steps_done = k->messages = k->payloads = 0;
        k->stall_from = k->stall_to = 0;
        k->kill_at = HKI_SIM_NEVER;
        k->waiting_for = k->kill_after = k->corrupt_message = UINT32_MAX;
        memset(k->lacks, 0, P * sizeof *k->lacks);
    }
}

/* Rank by rank and, within a rank, channel by channel. */
static void connect_ports(hki_sim *s)
{
    const size_t P = s->params.ranks, S = s->params.slots, C = s->params.channels;
    for (size_t i = 0; i < P * C; i++) {
        sim_port *p = &s->ports[i];
        p->owner = &s->ranks[i / C];
        p->channel = (uint32_t)(i % C);
        p->slots = s->slots + i * S * s->params.slot_bytes;
        p->slot_readers = s->slot_readers + i * S;
        p->readers = s->readers + i * S * P;
        p->lent_readers = s->lent_readers + i * (s->params.lends ? LENDS : 1) * P;
        p->putting = s->putting + i * P;
        p->expected = s->expected + i * P;
        p->read_ahead = s->read_ahead + i * P;
    }
    for (size_t r = 0; r < P; r++) {
        s->ranks[r].sim = s;
        s->ranks[r].number = (uint32_t)r;
        s->ranks[r].ports = s->ports + r * C;
        s->ranks[r].lacks = s->lacks + r * P;
    }
}

hki_sim *hki_sim_create(const hki_sim_params *p)
{
    hki_sim *s = hki_alloc(sizeof *s);
    if (!s) return NULL;
    s->params = *p;
    s->params.channels = (uint32_t)hki_max(p->channels, 1);
    s->params.slot_bytes = hki_round_up(p->slot_bytes, HKI_LINE);
    const size_t P = p->ranks, S = p->slots, ports = P * s->params.channels;
    s->ranks = hki_alloc(P * sizeof *s->ranks);
    s->ports = hki_alloc(ports * sizeof *s->ports);
    s->lanes = hki_alloc(ports * P * sizeof *s->lanes);
    s->lines = hki_alloc(ports * P * LINES * sizeof *s->lines);
    s->slots = hki_alloc(ports * S * s->params.slot_bytes);
    s->slot_readers = hki_alloc(ports * S * sizeof *s->slot_readers);
    s->lent_readers = hki_alloc(ports * (p->lends ? LENDS : 1) * P * sizeof *s->lent_readers);
    s->putting = hki_alloc(ports * P * sizeof *s->putting);
    s->expected = hki_alloc(ports * P * sizeof *s->expected);
    s->read_ahead = hki_alloc(ports * P * sizeof *s->read_ahead);
    s->readers = hki_alloc(ports * S * P * sizeof *s->readers);
    s->sources = hki_alloc(2 * P * sizeof *s->sources);
    s->places = hki_alloc((P + 1) * sizeof *s->places);
    s->marks = hki_alloc((P + 1) * sizeof *s->marks);
    s->lacks = hki_alloc(P * P * sizeof *s->lacks);
    s->text = p->transcript_bytes ? hki_alloc(p->transcript_bytes) : NULL;
    if (!s->ranks || !s->ports || !s->lanes || !s->lines || !s->slots || !s->slot_readers ||
        !s->lent_readers || !s->putting || !s->expected || !s->read_ahead || !s->readers ||
        !s->sources || !s->places || !s->marks || !s->lacks || (p->transcript_bytes && !s->text)) {
        hki_sim_destroy(s);
        return NULL;
    }
    connect_ports(s);
    hki_sim_reset(s, p->seed, p->executor);
    return s;
}

void hki_sim_destroy(hki_sim *s)
{
    if (!s) return;
    for (uint32_t r = 0; s->ranks && r < s->params.ranks; r++) {
        hki_free(s->ranks[r].temp);
        hki_free(s->ranks[r].done);
    }
    hki_free(s->ranks);
    hki_free(s->ports);
    hki_free(s->lanes);
    hki_free(s->lines);
    hki_free(s->slots);
    hki_free(s->slot_readers);
    hki_free(s->lent_readers);
    hki_free(s->putting);
    hki_free(s->expected);
    hki_free(s->read_ahead);
    hki_free(s->readers);
    hki_free(s->sources);
    hki_free(s->places);
    hki_free(s->marks);
    hki_free(s->lacks);
    hki_free(s->text);
    hki_free(s);
}

static bool have(uint8_t **p, size_t *bytes, size_t want)
{
    if (want <= *bytes) return true;
    uint8_t *fresh = hki_alloc(want);
    if (!fresh) return false;
    hki_free(*p);
    *p = fresh;
    *bytes = want;
    return true;
}

hk_status hki_sim_load(hki_sim *s, uint32_t r, const hki_program *g, const void *in, void *out,
                       uint64_t fingerprint)
{
    rank *k = &s->ranks[r];
    if (!have(&k->temp, &k->temp_bytes, hki_max(1, hki_program_temp_bytes(g))) ||
        !have(&k->done, &k->done_bytes, hki_max(1, hki_program_done_bytes(g))))
        return HK_NO_MEMORY;
    hki_run_start(&k->run, g, &k->ports->port, in, out, k->temp, k->done, fingerprint);
    k->run.sources = s->sources; /* working storage of one call: ranks run one after the other */
    k->run.places = s->places;
    k->run.marks = s->marks;
    if (s->params.lends) {
        hki_run_lend(&k->run, 1, 1, false);
        if (!g->plan->call.in_place && hki_prng_below(&s->prng, 2))
            k->run.streams_from = (uint32_t)hki_prng_below(&s->prng, g->chunks + 1);
        k->run.fast_path &= k->run.streams_from > 0;
    }
    if (k->event) hki_run_hand_over(&k->run);
    k->loaded = true;
    return HK_OK;
}

void hki_sim_act(hki_sim *s, uint32_t r, hki_sim_actor act, void *arg)
{
    s->ranks[r].act = act;
    s->ranks[r].act_arg = arg;
    s->ranks[r].loaded = true;
}

void hki_sim_listen(hki_sim *s, hki_sim_listener listen, void *arg)
{
    s->listen = listen;
    s->listen_arg = arg;
}

hki_port *hki_sim_port(hki_sim *s, uint32_t r, uint32_t channel)
{
    HKI_ASSERT(channel < s->params.channels);
    return &s->ranks[r].ports[channel].port;
}
void hki_sim_wake(hki_sim *s, uint32_t r) { s->ranks[r].wake = s->now; }
void hki_sim_leave(hki_sim *s, uint32_t r) { s->ranks[r].left = true; }
void hki_sim_withdraw(hki_sim *s, uint32_t r) { s->ranks[r].withdrawn = true; }

void hki_sim_stall(hki_sim *s, uint32_t r, uint64_t from_us, uint64_t to_us)
{
    s->ranks[r].stall_from = from_us;
    s->ranks[r].stall_to = to_us;
}

void hki_sim_kill(hki_sim *s, uint32_t r, uint64_t at_us) { s->ranks[r].kill_at = at_us; }
void hki_sim_cut(hki_sim *s, uint32_t a, uint32_t b)
{
    for (uint32_t c = 0; c < s->params.channels; c++)
        lane_of(s, c, a, b)->cut_us = lane_of(s, c, b, a)->cut_us = s->now;
}
void hki_sim_kill_after(hki_sim *s, uint32_t r, uint32_t messages)
{
    s->ranks[r].kill_after = messages;
}

void hki_sim_corrupt(hki_sim *s, uint32_t r, uint32_t message, size_t byte)
{
    s->ranks[r].corrupt_message = message;
    s->ranks[r].corrupt_byte = byte;
}

hki_sim_verdict hki_sim_verdict_of(const hki_sim *s, uint32_t r) { return s->ranks[r].verdict; }
bool hki_sim_killed(const hki_sim *s, uint32_t r) { return s->ranks[r].kill_at <= s->now; }
bool hki_sim_stalled(const hki_sim *s, uint32_t r, uint64_t *since_us)
{
    *since_us = s->ranks[r].stall_from;
    return s->ranks[r].stall_from <= s->now && s->now < s->ranks[r].stall_to;
}
uint32_t hki_sim_taken(const hki_sim *s, uint32_t from, uint32_t to)
{
    uint32_t n = 0;
    for (uint32_t c = 0; c < s->params.channels; c++)
        n += lane_of(s, c, from, to)->taken;
    return n;
}
uint32_t hki_sim_sent_payloads(const hki_sim *s, uint32_t r) { return s->ranks[r].payloads; }
bool hki_sim_lacks(const hki_sim *s, uint32_t r, uint32_t of) { return s->ranks[r].lacks[of]; }
uint64_t hki_sim_now(const hki_sim *s) { return s->now; }
uint64_t hki_sim_hash(const hki_sim *s) { return s->hash; }
const char *hki_sim_transcript(const hki_sim *s) { return s->text ? s->text : ""; }
