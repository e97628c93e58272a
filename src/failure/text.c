/* SPDX-License-Identifier: Apache-2.0 */
#include "failure/text.h"

#include "task/payload.h"

#include "base/wire.h"
#include "diag/tag_names.h"

#include <stdio.h>
#include <string.h>

/* " sum", " premul_sum(0.25)", " user op 0x2 (in rank order)"; "" where nothing is reduced. */
static void reduction_text(const hki_signature *d, char *out, size_t cap)
{
    double factor;
    memcpy(&factor, &d->reduction, sizeof factor);
    *out = 0;
    if (d->redop < HK_REDOPS)
        snprintf(out, cap, " %s", hk_redop_name(HK_REDOP(d->redop)));
    else if (d->redop == HKI_PREMUL_SUM)
        snprintf(out, cap, " premul_sum(%.15g)", factor);
    else if (d->redop == HKI_USER_OP)
        snprintf(out, cap, " user op %#llx (%s)", (unsigned long long)d->reduction >> 1,
                 d->reduction & 1 ? "commutes" : "in rank order");
}

uint32_t hki_failure_reporter(const hki_failure_report *report)
{
    return hki_failure_detail_of(report).reporter;
}

hki_presence hki_failure_presence(const hki_failure_report *report)
{
    const hki_failure_detail detail = hki_failure_detail_of(report);
    if (report->status == HK_TIMEOUT) return (hki_presence)detail.late.presence;
    if (report->status != HK_PEER_LOST || hki_failure_reason(report, (char[HKI_REASON]){0}))
        return HKI_PRESENT;
    return (hki_presence)detail.lost.presence;
}

bool hki_failure_is_death(const hki_failure_report *report)
{
    const hki_presence presence = hki_failure_presence(report);
    return presence == HKI_DIED || presence == HKI_REFUSES || presence == HKI_EXITED;
}

bool hki_failure_is_stall(const hki_failure_report *report)
{
    const hki_presence presence = hki_failure_presence(report);
    return presence == HKI_STOPPED || (report->status == HK_TIMEOUT && presence == HKI_PRESENT);
}

void hki_signature_text(const hki_signature *d, uint64_t seq, char *out, size_t cap)
{
    hki_call_text(d, seq, NULL, out, cap);
}

void hki_call_text(const hki_signature *d, uint64_t seq, const hk_flight_site *site, char *out,
                   size_t cap)
{
    if (hki_tag_name_get(d->tag, out, cap)) return;
    char number[24] = "", redop[48] = "", root[24] = "", tag[24] = "", wire[24] = "";
    const char *dtype = hk_dtype_name((hk_dtype)d->dtype), *op = hki_op_name((hki_op)d->op);
    if (site && *site->function) op = site->function;
    if (seq) snprintf(number, sizeof number, " #%llu", (unsigned long long)seq);
    reduction_text(d, redop, sizeof redop);
    const int peer = d->root > 0 ? d->root & ~HK_FLIGHT_OTHER_HOST : d->root;
    if (d->op == HKI_SEND)
        snprintf(root, sizeof root, " to rank %d", peer);
    else if (d->op == HKI_RECV && d->root < 0)
        snprintf(root, sizeof root, " from any rank");
    else if (d->op == HKI_RECV)
        snprintf(root, sizeof root, " from rank %d", peer);
    else if (hki_op_is_collective(d->op) && hki_op_rooted((hki_op)d->op))
        snprintf(root, sizeof root, " root %d", peer);
    if (d->tag) snprintf(tag, sizeof tag, " tag %d", d->tag);
    if (HK_FLIGHT_IS_HANDSHAKE(d->tag)) snprintf(tag, sizeof tag, " (handshake)");
    const uint8_t codec = d->wire & ~HKI_ON_GPU;
    const char *place = d->wire & HKI_ON_GPU ? " on GPU" : "";
    if (codec) snprintf(wire, sizeof wire, " as %s", hki_codec_name(codec));
    if (hki_signature_leaves(d))
        snprintf(out, cap, "hk_comm_destroy");
    else if (strstr(op, "_group")) /* new_group, for example, whose messages are internal */
        snprintf(out, cap, "%s", op);
    else if (strstr(op, "_object"))
        snprintf(out, cap, "%s%s%s", op, number, root);
    else if (site && *site->data)
        snprintf(out, cap, "%s%s %s%s%s%s%s%s", op, number, site->data, redop, root, wire, tag,
                 place);
    else if (hki_op_is_collective(d->op) && !hki_op_moves((hki_op)d->op))
        snprintf(out, cap, "%s%s%s", op, number, tag);
    else if (hki_op_is_collective(d->op) && hki_op_own_counts((hki_op)d->op))
        snprintf(out, cap, "%s%s %s%s%s%s", op, number, dtype, root, tag, place);
    else if (hki_op_is_collective(d->op) && hki_op_has_counts((hki_op)d->op))
        snprintf(out, cap, "%s%s %s (hash of counts %08x)%s%s%s", op, number, dtype,
                 (unsigned)d->count, redop, tag, place);
    else
        snprintf(out, cap, "%s%s %s[%llu]%s%s%s%s%s", op, number, dtype,
                 (unsigned long long)d->count, redop, root, wire, tag, place);
}

hki_signature hki_with_job_rank(const hki_routes *routes, const hki_signature *call)
{
    hki_signature shown = *call;
    shown.root = (int32_t)hki_routes_job_rank(routes, (uint32_t)call->root);
    return shown;
}

static void job_call_text(const hki_routes *routes, const hki_signature *call, uint64_t seq,
                          char *out, size_t cap)
{
    const hki_signature shown = hki_with_job_rank(routes, call);
    hki_signature_text(&shown, seq, out, cap);
}

void hki_rank_text(const hki_routes *routes, uint32_t rank, char *out, size_t cap)
{
    if (rank >= routes->shape.ranks)
        snprintf(out, cap, "any rank");
    else
        snprintf(out, cap, "rank %u (host %.40s, pid %d)", hki_routes_job_rank(routes, rank),
                 routes->peers[rank]->host, routes->peers[rank]->pid);
}

/* The counts that two ranks gave for the elements between them. */
static void counts_text(const hki_failure_detail *c, uint32_t culprit, const hki_routes *routes,
                        hki_writer *out)
{
    const uint32_t from = c->to_culprit ? c->reporter : culprit,
                   to = c->to_culprit ? culprit : c->reporter;
    const uint32_t sender = hki_routes_job_rank(routes, from),
                   receiver = hki_routes_job_rank(routes, to);
    const hki_op op = (hki_op)c->mine.op;
    hki_append(out, "%s #%llu of %s: rank %u sends %llu elements to rank %u, which expects %llu. ",
               hki_op_name(op), (unsigned long long)c->seq, hk_dtype_name((hk_dtype)c->mine.dtype),
               sender, (unsigned long long)c->sent, receiver, (unsigned long long)c->expected);
    if (op == HKI_GATHER_V || op == HKI_SCATTER_V)
        hki_append(out, "Make count of rank %u and counts[%u] of rank %u, the root, equal",
                   op == HKI_GATHER_V ? sender : receiver, op == HKI_GATHER_V ? from : to,
                   op == HKI_GATHER_V ? receiver : sender);
    else
        hki_append(out, "Make sendcounts[%u] of rank %u and recvcounts[%u] of rank %u equal", to,
                   sender, from, receiver);
}

static uint32_t more_groups(const hki_failure_detail *c)
{
    return c->their_seq ? (uint32_t)hki_min(c->more_groups, HKI_COUNT(c->more)) : 0;
}

static size_t set_offset(const hki_failure_detail *c, uint32_t which, size_t *bytes)
{
    const size_t first = more_groups(c) * sizeof *c->more;
    *bytes = (sizeof c->sets - first) / (HKI_SET_MORE + more_groups(c));
    return first + which * *bytes;
}

void hki_failure_put_set(hki_failure_detail *c, uint32_t which, const hki_rank_set *set)
{
    size_t bytes;
    const size_t at = set_offset(c, which, &bytes);
    hki_rank_set_pack(set, c->sets + at, bytes);
}

void hki_failure_get_set(const hki_failure_detail *c, uint32_t which, hki_rank_set *set)
{
    size_t bytes;
    const size_t at = set_offset(c, which, &bytes);
    hki_rank_set_unpack(c->sets + at, bytes, set);
}

/* Writes "rank 5 (host b, pid 77)" or "ranks 0-4, 6, 7", and returns the size of the set.
 * `single`, if it is a rank, is named in place of a set with fewer than two members. */
static uint32_t group_text(const hki_failure_detail *c, uint32_t which, uint32_t single,
                           const hki_routes *routes, char out[200])
{
    hki_rank_set set, shown = {0};
    const size_t k = (size_t)snprintf(out, 200, "ranks ");
    hki_failure_get_set(c, which, &set);
    for (uint32_t r = 0; (r = hki_rank_set_next(&set, r)) < HKI_MAX_RANKS; r++)
        hki_rank_set_add(&shown, hki_routes_job_rank(routes, r));
    shown.count = set.count;
    if (set.count > 1)
        hki_rank_set_text(&shown, &(hki_writer){out, 200, k});
    else
        hki_rank_text(routes, single < routes->shape.ranks ? single : hki_rank_set_next(&set, 0),
                      out, 200);
    return set.count;
}

/* In what calls differ: a bit for each. */
static const char *const fields[] = {"operation",
                                     "type",
                                     "count",
                                     "reduction",
                                     "factor",
                                     "function of the reduction",
                                     "root",
                                     "tag",
                                     "wire format",
                                     "algorithm",
                                     "memory (GPU or host)",
                                     "HK_SYNC_ROOTED"};

static uint32_t differences(const hki_signature *a, const hki_signature *b)
{
    const bool p2p = !hki_op_is_collective(a->op), scales = a->redop == HKI_PREMUL_SUM,
               made_other = a->redop == b->redop && a->reduction != b->reduction;
    const bool other_memory = (a->wire ^ b->wire) & HKI_ON_GPU; /* windows choose by their size */
    if (!p2p && a->op != b->op) return 1;
    const bool differs[] = {false,
                            a->dtype != b->dtype,
                            a->count != b->count,
                            a->redop != b->redop,
                            made_other && scales,
                            made_other && !scales,
                            !p2p && a->root != b->root,
                            a->tag != b->tag,
                            (a->wire ^ b->wire) & ~HKI_ON_GPU,
                            (a->algorithm ^ b->algorithm) > 1 && !other_memory,
                            other_memory && !a->count == !b->count, /* no data is in neither */
                            (a->algorithm ^ b->algorithm) == 1};
    uint32_t bits = 0;
    for (unsigned i = 0; i < HKI_COUNT(fields); i++)
        bits |= (uint32_t)differs[i] << i;
    return bits;
}

/* "type and count" */
static void append_differences(hki_writer *out, uint32_t bits)
{
    if (!bits) hki_append(out, "earlier calls");
    for (; bits; bits &= bits - 1) {
        const int left = __builtin_popcount(bits) - 1;
        hki_append(out, "%s%s", fields[__builtin_ctz(bits)], left > 1 ? ", " : left ? " and " : "");
    }
}

static bool is_named(const hki_signature *call) { return hki_tag_name_get(call->tag, NULL, 0); }

/* "; rank 1 (host b, pid 71): f64[1000] sum". like: a call that was named before. */
static void append_callers(const hki_routes *routes, hki_writer *out, const char *who,
                           const hki_signature *called, uint64_t seq, const hki_signature *like)
{
    char call[112] = "something else";
    if (called->op < HKI_OPS) job_call_text(routes, called, seq, call, sizeof call);
    /* The same operation is not named again, if more is to be said. */
    const char *number = like && called->op == like->op ? strchr(call, ' ') : NULL,
               *rest = number && !is_named(called) ? strchr(number + 1, ' ') : NULL;
    hki_append(out, "%s%s: %s", like ? "; " : "", who, rest ? rest + 1 : call);
}

static void left_text(const hki_failure_detail *c, uint32_t culprit, const hki_routes *routes,
                      hki_writer *out)
{
    char us[200], them[200], call[112];
    const uint32_t staying = group_text(c, HKI_SET_MINE, c->reporter, routes, us);
    const bool one = group_text(c, HKI_SET_THEIRS, culprit, routes, them) <= 1;
    hki_append(out, "%s %s (destroyed %s)", them, one ? "has left" : "have left",
               one ? "its communicator" : "their communicators");
    if (!c->seq) return hki_append(out, " without receiving all that %s sent", us);
    job_call_text(routes, &c->mine, c->seq, call, sizeof call);
    hki_append(out, "; %s still need%s %s in %s", us, staying > 1 ? "" : "s", one ? "it" : "them",
               call);
    if (c->mine.op == HKI_RECV && c->mine.root == HK_ANY_SOURCE)
        hki_append(out, ". Look for a rank that skips a send, or for a receive too many");
}

static unsigned long long bytes_of(const hki_signature *call)
{
    return call->count * hk_dtype_size((hk_dtype)call->dtype);
}

static void mismatch_text(const hki_failure_detail *c, uint32_t culprit, const hki_routes *routes,
                          hki_writer *out)
{
    const bool p2p = !hki_op_is_collective(c->mine.op) && c->mine.op < HKI_OPS;
    char who[200];
    uint32_t differ = differences(&c->mine, &c->theirs);
    hki_append(out, "ranks called different operations: ");
    group_text(c, HKI_SET_MINE, c->reporter, routes, who);
    append_callers(routes, out, who, &c->mine, c->seq, NULL);
    group_text(c, HKI_SET_THEIRS, culprit, routes, who);
    append_callers(routes, out, who, &c->theirs, c->their_seq, &c->mine);
    for (uint32_t i = 0; i < more_groups(c); i++) {
        group_text(c, HKI_SET_MORE + i, UINT32_MAX, routes, who);
        append_callers(routes, out, who, &c->more[i], c->their_seq, &c->mine);
        if (c->more[i].op < HKI_OPS) differ |= differences(&c->mine, &c->more[i]);
    }
    if (p2p && c->their_seq && c->is_recv_max)
        return hki_append(out, ". The message has %llu bytes, but the receive has room for %llu",
                          bytes_of(&c->theirs), bytes_of(&c->mine));
    if (c->mine.op < HKI_OPS && c->theirs.op < HKI_OPS && c->their_seq && !is_named(&c->mine)) {
        hki_append(out, ". They differ in ");
        append_differences(out, differ);
    }
    hki_append(out, ". %s",
               p2p ? "A send and its receive must agree in type and count"
                   : "Make every rank call the same operations in the same order");
}

bool hki_failure_reason(const hki_failure_report *n, char out[HKI_REASON])
{
    hki_failure_farewell farewell;
    memcpy(&farewell, n->body, sizeof farewell);
    if (n->status != HK_PEER_LOST || farewell.reporter != n->culprit) return false;
    hki_get_text((const uint8_t *)farewell.reason, out, HKI_REASON);
    return *out;
}

/* What has become of a rank that is lost. */
static void loss_text(const hki_failure_detail *c, const char *who, const hki_routes *routes,
                      hki_writer *out)
{
    static const char *const fates[] = {
        [HKI_DIED] = "died",
        [HKI_EXITED] = "has exited",
        [HKI_REFUSES] = "died, or a firewall refuses connections to it",
        [HKI_DISCONNECTED] = "broke, but its process lives",
        [HKI_STOPPED] = "is stopped (by a signal or a debugger: HOCKET_HEARTBEAT_TIMEOUT=off "
                        "waits for it)",
        [HKI_UNREACHABLE] = "is not reachable"};
    const uint8_t presence = c->lost.presence;
    char from[200];
    if (c->lost.end > 0) return hki_append(out, "%s was killed by signal %d", who, c->lost.end);
    if (c->lost.end < 0) return hki_append(out, "%s exited with code %d", who, -1 - c->lost.end);
    const char *fate = presence < HKI_COUNT(fates) ? fates[presence] : NULL;
    hki_append(out, "%s%s %s", presence == HKI_DISCONNECTED ? "the connection to " : "", who,
               fate ? fate : "died or its link broke");
    if (presence != HKI_UNREACHABLE || c->reporter >= routes->shape.ranks) return;
    group_text(c, HKI_SET_WITNESSES, c->reporter, routes, from);
    hki_append(out, " from %s", from);
}

static void blocked_text(const hki_routes *routes, uint32_t from, uint32_t to, const char *why,
                         hki_writer *out)
{
    hki_append(out, "rank %u (host %.40s) cannot connect to rank %u (host %.40s) at %s",
               hki_routes_job_rank(routes, from), routes->peers[from]->host,
               hki_routes_job_rank(routes, to), routes->peers[to]->host, why);
}

bool hki_dial_text(const hki_routes *routes, uint32_t rank, char text[HKI_TEXT])
{
    char why[HKI_DIAL_TEXT];
    if (rank >= routes->shape.ranks || hki_routes_local(routes, rank) ||
        !routes->remote->ops->explain_unconnected ||
        !routes->remote->ops->explain_unconnected(routes->remote, rank, why))
        return false;
    blocked_text(routes, routes->shape.rank, rank, why, &(hki_writer){text, HKI_TEXT, 0});
    return true;
}

static void data_path_text(const hki_failure_detail *c, uint32_t culprit, const char *who,
                           const hki_routes *routes, hki_writer *out)
{
    char from[160] = "a rank of another communicator", cause[sizeof c->cause];
    if (c->reporter < routes->shape.ranks) hki_rank_text(routes, c->reporter, from, sizeof from);
    hki_get_text((const uint8_t *)c->cause, cause, sizeof cause);
    if (c->lost.is_blocked && hki_max(c->reporter, culprit) < routes->shape.ranks)
        blocked_text(routes, c->reporter, culprit, cause, out);
    else
        hki_append(out, "%s is not reachable from %s: %s", who, from, cause);
}

static void lost_text(const hki_failure_detail *c, uint32_t culprit, const char *who,
                      const char *what, const hki_routes *routes, hki_writer *out)
{
    char others[200], reporter[32] = "another communicator";
    if (c->lost.presence == HKI_NO_DATA_PATH) return data_path_text(c, culprit, who, routes, out);
    loss_text(c, who, routes, out);
    if (c->reporter < routes->shape.ranks)
        snprintf(reporter, sizeof reporter, "rank %u", hki_routes_job_rank(routes, c->reporter));
    hki_append(out, "; noticed by %s%s%s", reporter, c->seq ? " in " : "", c->seq ? what : "");
    if (group_text(c, HKI_SET_LOST, UINT32_MAX, routes, others))
        hki_append(out, ". Lost in the same way: %s", others);
    if (c->lost.presence == HKI_DISCONNECTED)
        hki_append(out, ". Look for a firewall, NAT or proxy that ends connections");
}

void hki_late_text(const hki_failure_detail *c, char *out, size_t cap)
{
    const unsigned long long entered = c->late.entered, finished = c->late.finished;
    *out = 0;
    if (c->late.presence == HKI_STOPPED)
        snprintf(out, cap, ", which is stopped");
    else if (c->late.presence == HKI_UNREACHABLE)
        snprintf(out, cap, ", which is not reachable");
    else if (!hki_op_is_collective(c->mine.op) || entered >= c->seq)
        return;
    else if (!entered)
        snprintf(out, cap, ", which is alive, but has not called a collective yet");
    else
        snprintf(out, cap, ", which is alive, but has not called it: it %s #%llu",
                 finished < entered ? "is in" : "finished", entered);
}

const char *hki_wait_reason_text(unsigned reason)
{
    return reason == HKI_STREAM_WAIT ? "earlier work on its CUDA stream"
                                     : "a copy to or from its GPU";
}

void hki_hold_text(hki_writer *out, hk_flight_hold_reason reason, uint32_t rank,
                   const char *earlier, const char *later)
{
    hki_append(out, "On rank %u, %s ", rank, earlier);
    if (reason == HK_FLIGHT_ANY_SOURCE)
        hki_append(out,
                   "took the message that %s waits for, because it was posted earlier. Give the "
                   "two different tags",
                   later);
    else
        hki_append(out, "holds back %s, because they use the same %s", later,
                   reason == HK_FLIGHT_SAME_CHANNEL
                       ? "channel. If the first must stay pending, give it a group of its own"
                       : "memory. If they are independent, give one of them a copy");
}

static void timeout_text(const hki_failure_detail *c, uint32_t culprit, const char *who,
                         const char *what, const char *reporter, hki_writer *out)
{
    const bool is_own = culprit == c->reporter;
    char late[112], hold[sizeof c->cause];
    hki_late_text(c, late, sizeof late);
    hki_get_text((const uint8_t *)c->cause, hold, sizeof hold);
    hki_append(out, "time limit passed: %s: ", c->late.wait_reason ? who : reporter);
    if (!c->late.wait_reason && !c->seq)
        return hki_append(out, "hk_comm_destroy has waited in vain for %s%s%s", who, late, hold);
    hki_append(out, "%s has waited %.1f s ", what, c->waited_ms / 1e3);
    if (c->late.wait_reason)
        hki_append(out, "for %s. Look for a kernel that hangs",
                   hki_wait_reason_text(c->late.wait_reason));
    else if ((c->mine.op == HKI_SEND || c->mine.op == HKI_RECV) &&
             !HK_FLIGHT_IS_HANDSHAKE(c->mine.tag))
        hki_append(out, "for %s%s. %s", c->mine.root == HK_ANY_SOURCE && is_own ? "a message" : who,
                   late,
                   c->mine.op == HKI_RECV ? "A receive needs a send with its tag"
                   : HK_FLIGHT_IS_WATCHED(&c->mine)
                       ? "A send needs a receive with its tag"
                       : "A send waits for a receive with its tag, unless it is "
                         "within HOCKET_EAGER_LIMIT and the receiver has room");
    else if (HK_FLIGHT_IS_WATCHED(&c->mine))
        hki_append(out, "for %s%s", *late ? who : "its backend", late);
    else if (*hold && is_own && !c->steps)
        hki_append(out, "to start");
    else
        hki_append(out, "for %s%s, %u of %u steps done", who, late, c->step, c->steps);
    hki_append(out, "%s", hold);
}

void hki_failure_text(const hki_failure_report *n, const hki_routes *routes, char out[HKI_TEXT])
{
    const hki_failure_detail c = hki_failure_detail_of(n);
    hki_writer text = {out, HKI_TEXT, 0};
    char who[160], what[112] = "no operation", reporter[32], reason[HKI_REASON];
    hki_rank_text(routes, n->culprit, who, sizeof who);
    if (c.seq) job_call_text(routes, &c.mine, c.seq, what, sizeof what);
    snprintf(reporter, sizeof reporter, "rank %u", hki_routes_job_rank(routes, c.reporter));
    if (n->status == HK_TIMEOUT)
        timeout_text(&c, n->culprit, who, what, reporter, &text);
    else if (n->status == HK_MISMATCH && !c.their_seq && c.sent != c.expected)
        counts_text(&c, n->culprit, routes, &text);
    else if (n->status == HK_MISMATCH)
        mismatch_text(&c, n->culprit, routes, &text);
    else if (hki_failure_reason(n, reason))
        hki_append(&text, "%s %s", who, reason);
    else if (n->status == HK_PEER_LOST)
        lost_text(&c, n->culprit, who, what, routes, &text);
    else if (n->status == HK_PEER_LEFT)
        left_text(&c, n->culprit, routes, &text);
    else if (n->status == HK_ABORTED)
        hki_append(&text, "aborted by %s", who);
    else if (n->status == HK_CORRUPT)
        hki_append(&text, "%s sent invalid data; noticed by %s", who, reporter);
    else
        hki_append(&text, "%s: %s", hk_status_name((hk_status)n->status), who);
}
