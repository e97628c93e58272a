/* SPDX-License-Identifier: Apache-2.0
 *
 * Calls that differ between ranks. Every rank must get an error: at the call, at the next one or at
 * destroy. All must report the same and name the rank that differs, and no call may return HK_OK
 * with a wrong result. {what differs} x operations x algorithms x transports x sizes x ranks x {a
 * call follows, the ranks leave}.
 *
 * Ranks are processes, and each trial has a communicator of its own. Several worlds of ranks work
 * at a time, since most of each trial is waiting. Some trials run with ranks that are threads.
 *
 *     mismatch_test              a sample, in which each operation meets each difference
 *     mismatch_test SEED         another sample
 *     mismatch_test all          everything
 *     mismatch_test all tcp      the same over one transport: shm, tcp, both, threads
 *
 * The sampled tier runs a part of the first two. */
#include "algo/algo.h"
#include "net/ib/verbs.h"
#include "os/os.h"
#include "values.h"
#include "collectives.h"
#include "launch_env.h"
#include "test.h"

#include <sys/mman.h>

enum { RANKS = 5, WORLDS = 16, SLOT_BYTES = 16384, SECONDS = 20 };

/* ---- What differs */

#define KINDS(KIND)                                                                                \
    KIND(OPERATION, "operation")                                                                   \
    KIND(TYPE, "type")                                                                             \
    KIND(COUNT, "count")                                                                           \
    KIND(NO_COUNT, "count 0")                                                                      \
    KIND(ONE_COUNT, "one of the counts")                                                           \
    KIND(REDUCTION, "reduction")                                                                   \
    KIND(FACTOR, "factor")                                                                         \
    KIND(FUNCTION, "function")                                                                     \
    KIND(ROOT, "root")                                                                             \
    KIND(TAG, "tag")                                                                               \
    KIND(ALGORITHM, "algorithm")                                                                   \
    KIND(ORDER, "order")                                                                           \
    KIND(SKIPPED, "a skipped call")                                                                \
    KIND(EXTRA, "a call too many")

#define NAME(kind, text) kind,
#define TEXT(kind, text) text,
typedef enum kind { KINDS(NAME) ALL_KINDS } kind;
static const char *const kinds[] = {KINDS(TEXT)};

typedef enum length { NONE, ONE, MESSAGE, MESSAGE_AND_ONE, MIB, SIZES } message_count;
static const char *const sizes[] = {"0 elements", "1 element", "a message", "a message and 1",
                                    "1 MiB"};

typedef struct trial {
    kind kind;
    hki_op op;
    const hki_algo *algo;
    message_count size;
    size_t count;   /* elements of the longest block, or of the vector */
    int ranks, odd; /* odd: the rank that differs */
    int before;     /* barriers that all ranks call before it */
    bool ends;      /* the ranks leave directly after it */
} trial;

/* One call, as a rank makes it. */
typedef struct shot {
    hki_op op;
    const char *algo;
    hk_dtype dtype;
    hk_redop redop, values; /* values: the constant that computes what redop does */
    double factor;
    size_t count;
    int root, tag;
    bool longer; /* one block has an element more */
    int sends;   /* HKI_SEND: to the next rank, so often */
    bool deaf;   /* HKI_SEND: receives nothing from the rank before */
} shot;

static const trial *list;
static size_t listed;

/* ---- One rank's part */

/* What a rank has met in a trial. */
typedef struct outcome {
    hk_status status; /* the first error */
    uint64_t began_us, told_us;
    char wrong[160], text[640]; /* a wrong result that was HK_OK; the error's sentence */
} outcome;

typedef struct member {
    const trial *t;
    hk_comm *comm;
    int rank;
    uint8_t *in, *out; /* of `room` bytes each */
    size_t room;
    hk_redop add, larger, quarter, half;
    outcome *said;
} member;

static void keep_larger(void *acc, const void *src, size_t count, hk_dtype dtype, void *arg)
{
    for (size_t i = 0; i < count; i++)
        if (((float *)acc)[i] < ((const float *)src)[i])
            ((float *)acc)[i] = ((const float *)src)[i];
}

/* The blocks that a rank has on one side of a call: [*from, *to). */
static void blocks_of(const shot *s, int rank, int ranks, hki_side side, int *from, int *to)
{
    if (s->op == HKI_SEND) side.is = HKI_VECTOR;
    const bool has = side.is != HKI_NOTHING && (!side.on_root || rank == s->root);
    *from = side.is == HKI_BLOCK ? rank : 0;
    *to = !has ? *from : side.is == HKI_BLOCKS ? ranks : *from + 1;
}

/* Elements of block b on one side of a call. Where ranks give their own counts, it is what `rank`
 * exchanges with b; in gather_v and scatter_v a rank's one block is exchanged with the root. */
static size_t length(const shot *s, int rank, int ranks, int b, bool output)
{
    if (!hki_op_has_counts(s->op)) return s->count;
    const bool own = hki_op_own_counts(s->op), to_root = hki_op_rooted(s->op) && rank != s->root;
    const int other = to_root ? s->root : b, next = (rank + 1) % ranks;
    const bool uneven = own ? (rank + other) % 2 : b % 2,
               longer = to_root ? b == rank : b == next && !(s->op == HKI_ALL_TO_ALL_V && output);
    return s->count + (uneven && s->count) + (s->longer && longer);
}

static void fill(const member *m, const shot *s)
{
    const size_t e = hk_dtype_size(s->dtype);
    int from, to;
    size_t at = 0;
    blocks_of(s, m->rank, m->t->ranks, hki_ops[s->op].in, &from, &to);
    for (int b = from; b < to; b++)
        for (size_t i = 0, n = length(s, m->rank, m->t->ranks, b, false); i < n; i++, at++)
            store(m->in + at * e, s->dtype, given_at(m->rank, b, i, 0, s->values), 0);
}

/* The call has returned HK_OK. Is the result what it is if all ranks have made that call? */
static void check(const member *m, const shot *s)
{
    const int ranks = m->t->ranks;
    const size_t e = hk_dtype_size(s->dtype);
    int from, to;
    size_t at = 0;
    blocks_of(s, m->rank, ranks, hki_ops[s->op].out, &from, &to);
    if (!has_result(s->op, m->rank, s->root)) return;
    for (int b = from; b < to; b++)
        for (size_t i = 0, n = length(s, m->rank, ranks, b, true); i < n; i++, at++) {
            uint8_t want[8];
            const int64_t v = s->op == HKI_SEND
                                  ? given_at((m->rank + ranks - 1) % ranks, b, i, 0, s->values)
                                  : expected_at(s->op, ranks, m->rank, s->root, b, i, 0, s->values);
            store(want, s->dtype, v, 0);
            if (s->factor) memcpy(want, &(float){(float)v * (float)s->factor}, sizeof(float));
            if (!memcmp(m->out + at * e, want, e) || *m->said->wrong) continue;
            snprintf(m->said->wrong, sizeof m->said->wrong,
                     "%s returned HK_OK, but element %zu of block %d is wrong", hki_op_name(s->op),
                     i, b);
        }
}

/* Each rank sends to the next one. Nobody waits for a send that nobody receives. */
static hk_status shift(const member *m, const shot *s, const hk_options *o)
{
    const int ranks = m->t->ranks, next = (m->rank + 1) % ranks,
              before = (m->rank + ranks - 1) % ranks;
    hk_request *sent = NULL, *received = NULL;
    hk_status status = HK_OK;
    for (int k = 0; k < s->sends && !status; k++) {
        if (!status && k) status = hk_wait(&sent);
        if (!status) status = hk_send(m->in, s->count, s->dtype, next, m->comm, o, &sent);
        if (!k && !status && !s->deaf)
            status = hk_recv(m->out, m->t->count, HK_F32, before, m->comm, o, &received);
    }
    const hk_status got = hk_wait(&received);
    if (s->sends > 1 || (m->t->kind == SKIPPED && next == m->t->odd)) hk_request_free(&sent);
    const hk_status gone = hk_wait(&sent);
    return status ? status : got ? got : gone;
}

static hk_status call(const member *m, const shot *s)
{
    size_t in[RANKS], out[RANKS];
    hk_options o = HK_OPTIONS_INIT;
    o.algorithm = s->algo;
    o.tag = s->tag;
    if (s->op == HKI_SEND) return shift(m, s, &o);
    for (int b = 0; b < m->t->ranks; b++) {
        in[b] = length(s, m->rank, m->t->ranks, b, false);
        out[b] = length(s, m->rank, m->t->ranks, b, true);
    }
    const hki_call c = {.op = s->op,
                        .root = (uint32_t)s->root,
                        .dtype = s->dtype,
                        .redop = s->redop,
                        .count = s->op == HKI_SCATTER_V ? out[m->rank] : in[m->rank],
                        .in_counts = in,
                        .out_counts = out};
    return call_collective(&c, m->in, m->out, m->comm, &o, NULL);
}

static const char *other_algorithm(const trial *t)
{
    return strcmp(t->algo->name, "direct") ? "direct" : hki_op_scans(t->op) ? "chain" : "ring";
}

static shot usual_call(const member *m)
{
    const trial *t = m->t;
    shot s = {.op = t->op,
              .algo = t->algo->name,
              .dtype = HK_F32,
              .redop = HK_SUM,
              .values = HK_SUM,
              .count = t->count,
              .sends = 1};
    if (t->kind == FACTOR) {
        s.redop = m->quarter;
        s.factor = 0.25;
    }
    if (t->kind == FUNCTION) s.redop = m->add;
    return s;
}

/* What the odd rank calls instead. */
static shot other_call(const member *m)
{
    const trial *t = m->t;
    shot s = usual_call(m);
    switch (t->kind) {
    case OPERATION:
        for (int i = 0; i < HKI_COLLECTIVES; i++)
            if (hki_collectives[i] == t->op)
                s.op = hki_collectives[(i + 1 + t->ranks % 3) % HKI_COLLECTIVES];
        s.algo = NULL;
        break;
    case TYPE:
        s.dtype = HK_I32;
        break;
    case COUNT:
        s.count++;
        break;
    case NO_COUNT:
        s.count = 0;
        break;
    case ONE_COUNT:
        s.longer = true;
        break;
    case REDUCTION:
        s.redop = s.values = HK_MAX;
        break;
    case FACTOR:
        s.redop = m->half;
        s.factor = 0.5;
        break;
    case FUNCTION:
        s.redop = m->larger;
        s.values = HK_MAX;
        break;
    case ROOT:
        s.root = 1;
        break;
    case TAG:
        s.tag = 3;
        break;
    case SKIPPED:
        s.deaf = true;
        break;
    case EXTRA:
        s.sends = 2;
        break;
    default:
        s.algo = other_algorithm(t);
        break;
    }
    return s;
}

/* All calls of a rank, in order; returns how many. */
static int calls_of(const member *m, shot calls[3])
{
    const trial *t = m->t;
    const bool odd = m->rank == t->odd, sends = t->op == HKI_SEND;
    const shot usual = usual_call(m), last = {.op = HKI_ALL_REDUCE,
                                              .dtype = HK_U8,
                                              .redop = HK_MIN,
                                              .values = HK_MIN,
                                              .count = 2};
    int n = 0;
    if (t->kind == ORDER && odd) calls[n++] = last;
    calls[n++] = odd && (t->kind < ORDER || sends) ? other_call(m) : usual;
    if (t->kind == (odd ? EXTRA : SKIPPED) && !sends) calls[n++] = usual;
    if (t->kind == ORDER ? !odd : !t->ends) calls[n++] = last;
    return n;
}

/* All that a rank does in a trial. */
static void take_part(const member *m)
{
    shot calls[3];
    outcome *o = m->said;
    const int n = calls_of(m, calls);
    memset(o, 0, sizeof *o);
    for (int k = 0; k < m->t->before && !o->status; k++)
        o->status = hk_barrier(m->comm, NULL, NULL);
    for (int k = 0; k < n && !o->status; k++) {
        fill(m, &calls[k]);
        o->began_us = hki_now_us();
        o->status = call(m, &calls[k]);
        o->told_us = hki_now_us();
        if (!o->status && !calls[k].deaf) check(m, &calls[k]);
    }
    snprintf(o->text, sizeof o->text, "%s", o->status ? hk_last_error(m->comm) : "");
    if (!o->status) o->began_us = hki_now_us();
    const hk_status end = hk_comm_destroy(m->comm);
    if (o->status) return;
    o->told_us = hki_now_us();
    o->status = end;
    snprintf(o->text, sizeof o->text, "%s", end ? hk_last_error(NULL) : "");
}

/* What a rank needs in all of its trials. Each makes the same reductions in the same order. */
static void equip(member *m)
{
    for (size_t k = 0; k < listed; k++)
        m->room = hki_max(m->room, (list[k].count + 2) * 4 * RANKS);
    m->in = calloc(1, m->room);
    m->out = calloc(1, m->room);
    if (!m->in || !m->out || hk_op_create(add_floats, NULL, 1, &m->add) ||
        hk_op_create(keep_larger, NULL, 1, &m->larger) || hk_op_premul_sum(0.25, &m->quarter) ||
        hk_op_premul_sum(0.5, &m->half))
        abort();
}

/* ---- What all ranks together have met */

enum { WRONG_DATA, HUNG, BLAMED, SILENT, FAULTS };
static const char *const faults[] = {"wrong results", "hung", "wrong reports", "silent"};

/* Shared by all processes. */
typedef struct tally {
    _Atomic long trials, bad[FAULTS];
    _Atomic long slow; /* told 250 ms after the last rank had called, or later */
    _Atomic uint64_t slowest_us;
    _Atomic int complaints;
    char first[8][1400];
} tally;
static tally *total;

static void complain(const trial *t, const char *transport, int fault, int rank, const outcome *o)
{
    total->bad[fault]++;
    const int k = total->complaints++;
    if (k >= (int)HKI_COUNT(total->first)) return;
    snprintf(total->first[k], sizeof total->first[k],
             "%s: %s differs on rank %d of %d: %s by %s, %s (%zu), call %d, over %s%s: rank %d: %s "
             "after %.3f s: %s%s",
             faults[fault], kinds[t->kind], t->odd, t->ranks, hki_op_name(t->op), t->algo->name,
             sizes[t->size], t->count, t->before + 1, transport, t->ends ? ", then they leave" : "",
             rank, hk_status_name(o->status), (double)(o->told_us - o->began_us) / 1e6, o->wrong,
             o->text);
}

/* Is the report about a message between two ranks? */
static bool is_pair(const char *text)
{
    return strstr(text, ", which expects ") || strstr(text, " send #");
}

/* Does the report name the odd rank, alone on its side, and the call? */
static bool is_right(const trial *t, const char *text)
{
    char odd[32], alone[40], call[16];
    snprintf(odd, sizeof odd, "rank %d", t->odd);
    snprintf(alone, sizeof alone, "%s (", odd);
    snprintf(call, sizeof call, " #%d", t->before + 1);
    if (t->kind < ORDER && t->op != HKI_SEND && !strstr(text, call)) return false;
    if (is_pair(text)) return strstr(text, odd);
    const char *second = strchr(text, ';');
    if (t->ranks == 2 || strstr(text, " left ")) return strstr(text, alone);
    return second && strstr(second, alone);
}

/* Counts of all_to_all_v can differ in several pairs of ranks, and so can sends and receives. Then
 * two ranks can report two pairs at the same time. */
static bool says_the_same(const char *a, const char *b)
{
    return is_pair(a) ? is_pair(b) : !strcmp(a, b);
}

static void judge(const trial *t, const char *transport, const outcome *said)
{
    uint64_t last_us = 0;
    const char *text = NULL;
    total->trials++;
    for (int r = 0; r < t->ranks; r++)
        last_us = hki_max(last_us, said[r].began_us);
    for (int r = 0; r < t->ranks; r++) {
        const outcome *o = &said[r];
        const char *says = strchr(o->text, ':'); /* after "rank 0" */
        if (*o->wrong) complain(t, transport, WRONG_DATA, r, o);
        if (o->status == HK_TIMEOUT) complain(t, transport, HUNG, r, o);
        if (!o->status) complain(t, transport, SILENT, r, o);
        if (!o->status || o->status == HK_TIMEOUT) continue;
        if (!says || (text && !says_the_same(text, says)) || !is_right(t, says))
            complain(t, transport, BLAMED, r, o);
        text = says;
        const uint64_t took = o->told_us > last_us ? o->told_us - last_us : 0;
        if (took > 250000) total->slow++;
        if (took > total->slowest_us) total->slowest_us = took;
    }
}

/* ---- Worlds of processes */

typedef struct world {
    pthread_barrier_t gate[RANKS + 1]; /* by ranks of a trial */
    outcome said[RANKS];
    _Atomic size_t now; /* the trial */
} world;

static void in_world(world *w, int number, int rank, const char *transport)
{
    static const int ranks[RANKS] = {0, 1, 2, 3, 4};
    char job[64];
    hk_comm *all;
    member m = {.rank = rank, .said = &w->said[rank]};
    snprintf(job, sizeof job, "mismatch-%d-%s-%d", (int)getppid(), transport, number);
    setenv("HOCKET_JOB", job, 1);
    set("HOCKET_RANK", rank);
    set("HOCKET_RANKS", RANKS);
    if (!strcmp(transport, "both")) set("HOCKET_HOST_KEY", rank % 2);
    if (hk_comm_create_env(&all, NULL)) abort();
    equip(&m);
    for (size_t k = (size_t)number; k < listed; k += WORLDS) {
        m.t = &list[k];
        if (rank >= m.t->ranks) continue;
        alarm(3 * SECONDS);
        if (hk_comm_create_group(all, ranks, m.t->ranks, (int)k, &m.comm)) abort();
        pthread_barrier_wait(&w->gate[m.t->ranks]);
        w->now = k;
        take_part(&m);
        pthread_barrier_wait(&w->gate[m.t->ranks]);
        if (!rank) judge(m.t, transport, w->said);
    }
    _exit(hk_comm_destroy(all) != HK_OK);
}

static void run_worlds(const char *transport)
{
    pid_t pids[WORLDS][RANKS];
    world *worlds = map_shared(WORLDS * sizeof *worlds);
    pthread_barrierattr_t between;
    pthread_barrierattr_init(&between);
    pthread_barrierattr_setpshared(&between, PTHREAD_PROCESS_SHARED);
    for (int w = 0; w < WORLDS; w++) {
        for (unsigned n = 2; n <= RANKS; n++)
            pthread_barrier_init(&worlds[w].gate[n], &between, n);
        for (int r = 0; r < RANKS; r++)
            if (!(pids[w][r] = fork())) in_world(&worlds[w], w, r, transport);
    }
    for (int w = 0; w < WORLDS; w++)
        for (int r = 0; r < RANKS; r++) {
            int status;
            waitpid(pids[w][r], &status, 0);
            if (!status) continue;
            outcome o = {.status = HK_SYSTEM};
            snprintf(o.text, sizeof o.text, "the process ended with status %#x", (unsigned)status);
            complain(&list[worlds[w].now], transport, HUNG, r, &o);
        }
    munmap(worlds, WORLDS * sizeof *worlds);
}

/* ---- Ranks that are threads */

static void *thread_rank(void *arg)
{
    take_part(arg);
    return NULL;
}

static void *worker(void *arg)
{
    _Atomic size_t *taken = arg;
    outcome said[RANKS];
    member m[RANKS] = {0};
    for (int r = 0; r < RANKS; r++)
        equip(&m[r]);
    for (size_t k; (k = (*taken)++) < listed;) {
        const trial *t = &list[k];
        hk_comm *comms[RANKS];
        hk_config config = HK_CONFIG_INIT;
        config.transport = k % 2 ? test_network() : "auto";
        if (hk_comm_create_local_config(comms, t->ranks, &config)) abort();
        for (int r = 0; r < t->ranks; r++) {
            m[r].t = t;
            m[r].comm = comms[r];
            m[r].rank = r;
            m[r].said = &said[r];
        }
        run_in_threads(thread_rank, m, sizeof *m, t->ranks);
        judge(t, config.transport, said);
    }
    for (int r = 0; r < RANKS; r++) {
        free(m[r].in);
        free(m[r].out);
    }
    return NULL;
}

/* ---- The trials */

static uint64_t seed = 1;
static bool everything;

static bool makes_sense(const trial *t)
{
    const bool sends = t->op == HKI_SEND, moves = hki_op_moves(t->op) || sends;
    switch (t->kind) {
    case REDUCTION:
    case FUNCTION:
        return hki_op_reduces(t->op);
    case FACTOR:
        return hki_op_reduces(t->op) && !hki_op_scans(t->op);
    case ROOT:
        return hki_op_rooted(t->op);
    case TYPE:
    case COUNT:
        return moves;
    case NO_COUNT:
        return moves && t->count;
    case ONE_COUNT:
        return hki_op_has_counts(t->op);
    case ALGORITHM:
        return !sends && hki_algo_find(t->op, other_algorithm(t));
    case SKIPPED:
    case EXTRA:
        return true;
    default: /* other tags are other messages */
        return !sends;
    }
}

/* Send and recv have no algorithms: an entry that says so. */
static const hki_algo none = {.name = "itself"};

static size_t elements(const trial *t)
{
    const bool vector = hki_ops[t->op].in.is == HKI_VECTOR, sends = t->op == HKI_SEND;
    const size_t ranks = (size_t)t->ranks,
                 span = sends ? 1
                              : hki_algo_span(t->algo, &(hki_call){.ranks = (uint32_t)t->ranks}),
                 block = SLOT_BYTES / span / HKI_LINE * HKI_LINE / sizeof(float),
                 message = sends    ? (SLOT_BYTES - 24) / sizeof(float) /* behind its head */
                           : vector ? block * ranks
                                    : block;
    const size_t counts[] = {0, 1, message, message + 1, (1 << 18) / (vector ? 1 : ranks)};
    return counts[t->size];
}

/* Of the trials of one operation by one algorithm with one difference, a sample has one in
 * `one_in`. */
static void add_trials(hki_op op, const hki_algo *algo, kind k, unsigned one_in, trial *to)
{
    const uint64_t turn = hki_mix(hki_hash_bytes(seed, algo->name, strlen(algo->name)),
                                  (uint64_t)k << 8 | op);
    for (unsigned v = 0; v < SIZES * (RANKS - 1) * 2; v++) {
        trial t = {.kind = k,
                   .op = op,
                   .algo = algo,
                   .size = (message_count)(v % SIZES),
                   .ranks = 2 + (int)(v / SIZES % (RANKS - 1)),
                   .ends = v >= SIZES * (RANKS - 1)};
        t.count = elements(&t);
        t.before = (int)(hki_mix(v, turn) % 3);
        t.odd = (int)(hki_mix(turn, v) % (unsigned)t.ranks);
        if (!makes_sense(&t) || (op == HKI_BARRIER && t.size)) continue;
        if (everything || (turn + v) % one_in == 0) to[listed++] = t;
    }
}

static void list_trials(unsigned one_in)
{
    trial *to = calloc(100000, sizeof *to);
    list = to;
    listed = 0;
    for (int k = 0; k < ALL_KINDS; k++) {
        HKI_EACH_COLLECTIVE (op)
            for (const hki_algo *const *a = hki_algos; *a; a++)
                if ((*a)->ops & HKI_OP_BIT(op)) add_trials((hki_op)op, *a, (kind)k, one_in, to);
        add_trials(HKI_SEND, &none, (kind)k, one_in, to);
    }
    if (everything) return;
    const size_t population = listed;
    listed = 0;
    for (size_t i = 0; i < population; i++)
        if (in_sample(i, INSTRUMENTED ? 3 : 11, one_in)) to[listed++] = to[i];
}

static void report(const char *transport)
{
    print_message("%s: %ld trials: %ld %s, %ld %s, %ld %s, %ld %s. "
                  "%ld ranks were told after more than 250 ms, the last one after %.0f ms\n",
                  transport, (long)total->trials, (long)total->bad[0], faults[0],
                  (long)total->bad[1], faults[1], (long)total->bad[2], faults[2],
                  (long)total->bad[3], faults[3], (long)total->slow,
                  (double)total->slowest_us / 1e3);
    for (int k = 0; k < total->complaints && k < (int)HKI_COUNT(total->first); k++)
        print_message("  %s\n", total->first[k]);
    assert_int_equal(total->complaints, 0);
    assert_true(total->trials);
}

static void matrix(const char *transport, unsigned one_in)
{
    SKIP_IF(INSTRUMENTED, "sanitized or emulated build");
    setenv("HOCKET_TRANSPORT", strcmp(transport, "tcp") ? "auto" : test_network(), 1);
    memset(total, 0, sizeof *total);
    list_trials(one_in);
    run_worlds(transport);
    report(transport);
    unsetenv("HOCKET_TRANSPORT");
}

static void shm(void **state) { matrix("shm", 8); }
static void tcp(void **state) { matrix("tcp", 24); }
static void both(void **state) { matrix("both", 24); }

static void threads(void **state)
{
    memset(total, 0, sizeof *total);
    list_trials(INSTRUMENTED ? 160 : 40);
    _Atomic size_t taken = 0;
    /* ThreadSanitizer does not see the lock that orders dlopen and dl_iterate_phdr. */
    if (!strcmp(test_network(), "ib")) hki_verbs_load();
    run_in_threads(worker, (void *)&taken, 0, INSTRUMENTED ? WORLDS / 4 : WORLDS);
    report("threads");
}

int main(int argc, char **argv)
{
    everything = argc > 1 && !strcmp(argv[1], "all");
    if (argc > 1 && !everything) seed = strtoull(argv[1], NULL, 0);
    if (argc > 2) cmocka_set_test_filter(argv[2]);
    total = map_shared(sizeof *total);
    setenv("HOCKET_DEBUG", "VERSION", 1); /* quiet: hundreds of expected WARN lines */
    setenv("HOCKET_DEBUG_FILE", "/dev/null", 1);
    set("HOCKET_SLOT_BYTES", SLOT_BYTES);
    set("HOCKET_TIMEOUT", SECONDS);
    const struct CMUnitTest tests[] = {cmocka_unit_test(shm), cmocka_unit_test(tcp),
                                       cmocka_unit_test(both), cmocka_unit_test(threads)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
