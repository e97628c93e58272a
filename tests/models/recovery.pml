/* SPDX-License-Identifier: Apache-2.0
 *
 * hk_comm_shrink and hk_comm_grow (src/comm/recovery) in a
 * training loop. Ranks keep their first numbers, and a set of ranks is a bit mask. Checks that
 *   - two sides of a partition never both complete a step, and no step is lost;
 *   - all members enter a step with the same history;
 *   - the survivors end in one communicator with one state, without a deadlock;
 *   - a surviving majority continues.
 *
 * A collective may succeed on a rank once all have entered it, and may fail on a rank once a member
 * is unreachable or has aborted. A message may be lost if its sender is unreachable. Any rank that
 * waits for a paused one may time out, while the others see it resume. recovery.py lists the
 * configurations, and the planted errors that the #ifdef lines select. */
#ifndef MEMBERS
#define MEMBERS 3
#endif
#ifndef NEWCOMERS
#define NEWCOMERS 0
#endif
#ifndef CRASHES
#define CRASHES 0
#endif
#ifndef CUTS /* broken links or partitions */
#define CUTS 0
#endif
#ifndef ABORTS /* operations that fail although all ranks are reachable */
#define ABORTS 0
#endif
#ifndef PAUSES /* ranks that are stopped or late during a shrink */
#define PAUSES 0
#endif
#ifndef ONE_HOST /* the kernel, or a goodbye, confirms that a process has ended */
#define ONE_HOST 0
#endif
#ifndef STEPS /* members start with one step done, and run this many more; at most 2 */
#define STEPS 1
#endif
#ifndef GROW_STEP /* steps done when the grow begins */
#define GROW_STEP 1
#endif

#define N (MEMBERS + NEWCOMERS) /* at most 5 */
#define COMMS 7
#define NONE 255
#define ALL ((1 << N) - 1)
#define FIRST ((1 << MEMBERS) - 1)
#define NEW (ALL & ~FIRST)
#define bit(r) (1 << (r))
#define has(set, r) ((set) >> (r) & 1)
#define count(set) (has(set, 0) + has(set, 1) + has(set, 2) + has(set, 3) + has(set, 4))
#define lowest(set) ((set) & -(set))
#define majority(some, set) (2 * count((some) & (set)) > count(set))
#define each(r) for (r : 0 .. N - 1)

typedef record { byte step, attempt, epoch, committed, trusted, joining };
record rec[5];
short history[N]; /* the members of each completed step; stands for the program's state */

/* The channel between a coordinator and a higher rank holds one message. */
mtype = { REPORT, PROPOSAL, READY, COMMIT, RETRY };
typedef proposal { byte members, attempt, newest; bool transfer, revert };
typedef channel { mtype kind; record report; proposal offer };
channel pairs[N * (N - 1) / 2];
#define pair(low, high) pairs[(high) * ((high) - 1) / 2 + (low)]

/* A communicator is named by its members and its attempt. */
typedef communicator {
    byte members, attempt, created, entered[STEPS], sent_step;
    short input[STEPS], sent_history;
    bool aborted
};
communicator comms[COMMS];

/* The grow: its two communicators, and the ranks that have entered each of its collectives. */
byte smaller = NONE, larger = NONE;
byte in_bootstrap, in_vote, in_share, in_confirm, in_commit;
bool vetoed;

byte crashes, cuts, aborts;
byte ended, paused, cut[N];
byte accusers[N]; /* have excluded this rank after a timeout, or by a proposal */

/* For the assertions only. */
byte faulty;                /* crashed, paused, in a partition's minority, or at a broken link */
byte finished[N];           /* 1 + the communicator in which a rank has done its last step */
byte latest, latest_step;   /* the communicator with the highest attempt that ran a step */

#define excludes(q) (!has(rec[q].trusted, me) << (q))
#define EXCLUDE_ME (excludes(0) | excludes(1) | excludes(2) | excludes(3) | excludes(4))
#define UNREACHABLE (ended | cut[me])
#define GONE (UNREACHABLE | EXCLUDE_ME) /* as seen when waiting on a pair */
#define self rec[me]
#define comm comms[at]

#define CRASH :: atomic { crashes < CRASHES -> crashes++; faulty = faulty | bit(me); goto crash }
/* The ways in which a collective on communicator c does not succeed. */
#define FAIL(c, label) \
    :: atomic { comms[c].aborted || (UNREACHABLE & comms[c].members) -> \
           comms[c].aborted = true; goto label } \
    :: atomic { aborts < ABORTS -> aborts++; comms[c].aborted = true; goto label } \
    CRASH

inline copy_record(to, from)
{
    to.step = from.step; to.attempt = from.attempt; to.epoch = from.epoch;
    to.committed = from.committed; to.trusted = from.trusted; to.joining = from.joining
}

inline copy_proposal(to, from)
{
    to.members = from.members; to.attempt = from.attempt; to.newest = from.newest;
    to.transfer = from.transfer; to.revert = from.revert
}

/* Dead values are cleared, so that they do not multiply the states. */
hidden record no_record;
hidden proposal no_proposal;
inline clear(ch)
{
    ch.kind = 0; copy_record(ch.report, no_record); copy_proposal(ch.offer, no_proposal)
}

/* Scratch variables, used within one d_step. */
hidden byte i, j, votes, most, worst, base, others;

inline find_comm(index, set, number)
{
    index = 0;
    do
    :: comms[index].members == 0 -> comms[index].members = set; comms[index].attempt = number; break
    :: comms[index].members == set && comms[index].attempt == number -> break
    :: else -> index++; assert(index < COMMS)
    od;
    assert(!has(comms[index].created, me)); /* it would receive messages of its predecessor */
    comms[index].created = comms[index].created | bit(me)
}

#define report_of(r, field) ((r) == me -> self.field : pair(me, r).report.field)
#define voters(some, set) (set & (some | ~(ONE_HOST -> ended & ~EXCLUDE_ME : 0)))
#define quorum(some, set) (majority(some, voters(some, set)) || !voters(some, set) || \
    2 * count(some & set) == count(voters(some, set)) && (some & lowest(voters(some, set))))

/* hki_members_propose and hki_members_must_resign. A proposal without a quorum has no members. */
inline propose()
{
    p.members = self.trusted;
    do
    :: most = 1; worst = NONE;
        each(i) {
            votes = 0;
            each(j) {
                votes = votes + (has(p.members, j) && !has(report_of(j, trusted), i))
            }
            if :: has(p.members, i) && votes >= most -> most = votes; worst = i :: else fi
        }
        if :: worst == NONE -> break :: else -> p.members = p.members & ~bit(worst) fi
    od;
    assert(has(p.members, me));
    base = me; p.newest = me;
    each(i) {
        if
        :: has(p.members, i) ->
            p.transfer = p.transfer || report_of(i, step) != self.step;
            if :: report_of(i, step) > report_of(p.newest, step) -> p.newest = i :: else fi;
            if :: report_of(i, attempt) > p.attempt -> p.attempt = report_of(i, attempt) :: else fi;
            if
            :: report_of(i, epoch) > report_of(base, epoch) ||
               report_of(i, epoch) == report_of(base, epoch) && !report_of(i, joining) -> base = i
            :: else
            fi
        :: else
        fi
    }
#ifndef REUSED_ATTEMPT
    p.attempt++;
#endif
    p.revert = !report_of(base, joining) && smaller != NONE &&
               report_of(base, epoch) == comms[smaller].attempt;
    i = report_of(base, committed); j = report_of(base, joining);
#ifdef NO_JOINT_QUORUM
    j = 0;
#endif
#ifndef NO_RESIGNATION
    others = accusers[me] & ~self.trusted & ~(bit(me) - 1) & ~(ONE_HOST -> ended : 0);
    others = (others -> others | p.members & ~bit(me) : 0);
    resigns = others && quorum(others, i) && quorum(others, j);
#endif
#ifndef NO_QUORUM
    if :: !quorum(p.members, i) || !quorum(p.members, j) -> p.members = 0 :: else fi;
#endif
#ifndef NO_STATE_HOLDER
    if :: report_of(p.newest, step) == 0 -> p.members = 0 :: else fi; /* only newcomers are left */
#endif
}

/* Only a higher rank's accusation counts. */
inline accuse(r)
{
    accusers[r] = accusers[r] | ((r) < me) << me
}

inline revert_failed_grow()
{
    if :: p.revert -> self.joining = 0 :: else fi
}

inline accept_proposal()
{
    assert((p.members & ~self.trusted) == 0);
    self.attempt = p.attempt;
    d_step { each(i) { if :: has(self.trusted & ~p.members, i) -> accuse(i) :: else fi }; skip }
#ifndef STALE_LINKS
    self.trusted = p.members;
#endif
    revert_failed_grow()
}

inline commit(set)
{
    self.committed = set; self.epoch = self.attempt; self.joining = 0
}

/* The trusted peers whose channel does not hold a message of this kind. */
#define lacks(r, k) ((r < N && r > me && has(self.trusted, r) && pair(me, r).kind != k) << r)
#define AWAITED(k) (lacks(1, k) | lacks(2, k) | lacks(3, k) | lacks(4, k))
#define EXCLUDE(r) :: d_step { r < N && has(self.trusted & (GONE | paused), r) && r != me -> \
    self.trusted = self.trusted & ~bit(r) }
#define EXCLUDE_ANY EXCLUDE(1) EXCLUDE(2) EXCLUDE(3) EXCLUDE(4)

inline send_to_all(k)
{
    each(i) {
        if
        :: i > me && has(self.trusted, i) ->
            clear(pair(me, i)); pair(me, i).kind = k;
            if :: k == PROPOSAL -> copy_proposal(pair(me, i).offer, p) :: else fi
        :: else
        fi
    }
}

inline enter_step()
{
    assert(self.step > 0);
    i = self.step - 1;
    each(j) { assert(j >= STEPS || j == i || j + 1 == i && comm.entered[j] == comm.members ||
                     comm.entered[j] == 0) }
    assert(comm.entered[i] == 0 || comm.input[i] == history[me]);
    comm.input[i] = history[me];
    comm.entered[i] = comm.entered[i] | bit(me);
    if
    :: comm.entered[i] != comm.members
    :: else ->
        if
        :: at == latest || comm.attempt > comms[latest].attempt ->
            assert(self.step >= latest_step);
            latest = at; latest_step = self.step
        :: else -> assert(comm.aborted) /* a straggler completes a step that the others have left */
        fi
    fi
}

proctype rank(byte me)
{
    byte at, coordinator;
    bool resigns;
    proposal p;

    if :: me < MEMBERS -> goto train :: else fi;
end_newcomer:
    atomic { larger != NONE -> at = larger; self.trusted = comm.members;
             in_bootstrap = in_bootstrap | bit(me) }
    if
    :: atomic { in_bootstrap == comm.members -> in_share = in_share | bit(me) }
    FAIL(at, stop)
    fi;
    if
    :: d_step { in_share == comm.members ->
           self.attempt = comm.attempt; self.epoch = comm.attempt - 1;
           self.committed = comms[smaller].members; self.joining = comm.members;
           in_confirm = in_confirm | bit(me) }
    FAIL(at, stop)
    fi;
#ifndef EARLY_JOINING
    if :: in_confirm == comm.members FAIL(at, shrink) fi;
#endif
    goto commit_grow;

grow:
    if
    :: atomic { in_bootstrap == comms[larger].members -> in_vote = in_vote | bit(me) }
    FAIL(larger, veto)
    fi;
vote:
    if
    :: atomic { in_vote == comm.members && vetoed ->
           comms[larger].aborted = true; self.trusted = self.trusted & ~NEW; goto train }
    :: atomic { in_vote == comm.members && !vetoed -> in_share = in_share | bit(me) }
    FAIL(at, abandon)
    fi;
#ifdef EARLY_JOINING
    d_step { at = larger; self.attempt++; self.joining = comm.members }
    if :: in_share == comm.members FAIL(at, shrink) fi;
#else
    if
    :: atomic { in_share == comms[larger].members -> in_confirm = in_confirm | bit(me) }
    FAIL(larger, abandon)
    fi;
    if /* all newcomers are now able to take part in a shrink */
    :: d_step { in_confirm == comms[larger].members ->
           at = larger; self.attempt++; self.joining = comm.members }
    FAIL(larger, abandon)
    fi;
#endif
commit_grow:
    in_commit = in_commit | bit(me);
    if
    :: atomic { in_commit == comm.members -> commit(comm.members); p.transfer = true;
           do :: has(comm.members, p.newest) -> break :: else -> p.newest++ od;
           goto transfer }
    FAIL(at, shrink)
    fi;
veto:
    atomic { vetoed = true; in_vote = in_vote | bit(me); goto vote }
abandon:
    atomic { comms[larger].aborted = true; comm.aborted = true;
             self.trusted = self.trusted & ~NEW; goto shrink }

transfer:
    atomic {
        if
#ifndef NO_TRANSFER
        :: p.transfer && p.newest == me ->
            comm.sent_step = self.step; comm.sent_history = history[me];
            copy_proposal(p, no_proposal); goto train
        :: p.transfer && p.newest != me -> copy_proposal(p, no_proposal)
#endif
        :: else -> copy_proposal(p, no_proposal); goto train
        fi
    }
    if
    :: d_step { comm.sent_step -> self.step = comm.sent_step; history[me] = comm.sent_history }
    FAIL(at, shrink)
    fi;

train:
    atomic {
        if
        :: self.step > STEPS -> finished[me] = at + 1; goto end_finished
        :: NEWCOMERS && self.step == GROW_STEP && !has(in_bootstrap, me) &&
           (smaller == NONE || smaller == at) ->
            d_step { smaller = at; find_comm(larger, (comm.members | NEW), comm.attempt + 1);
                     self.trusted = self.trusted | NEW; in_bootstrap = in_bootstrap | bit(me) }
            goto grow
        :: else -> d_step { enter_step(); skip }
        fi
    }
    if
    :: atomic { comm.entered[self.step - 1] == comm.members ->
           history[me] = history[me] << 5 | comm.members; self.step++; goto train }
    FAIL(at, shrink)
    fi;
end_finished: /* the final barrier: others may still need its state */
    if FAIL(at, shrink) fi;

shrink:
    atomic { finished[me] = 0; self.trusted = self.trusted & ~(UNREACHABLE & comm.members); at = 0;
             if /* this rank has seen the timeout itself */
             :: paused & self.trusted & ~bit(me) ->
                 d_step { each(i) {
                     if :: has(paused & self.trusted, i) && i != me -> accuse(i) :: else fi }; skip }
                 self.trusted = self.trusted & ~(paused & ~bit(me))
             :: true
             fi;
             goto round }
round:
    atomic {
        copy_proposal(p, no_proposal);
        coordinator = 0;
        do :: has(self.trusted, coordinator) -> break :: else -> coordinator++ od;
        if
        :: coordinator == me -> goto coordinate
        :: else -> pair(coordinator, me).kind = REPORT;
            copy_record(pair(coordinator, me).report, self)
        fi
    }
#define link pair(coordinator, me)
#define LOSE_COORDINATOR has(GONE | paused, coordinator) -> \
    if :: has(paused, coordinator) -> accuse(coordinator) :: has(GONE, coordinator) fi; \
    self.trusted = self.trusted & ~bit(coordinator)
    if
    :: atomic { link.kind == PROPOSAL -> copy_proposal(p, link.offer); clear(link);
           if :: has(p.members, me) -> accept_proposal(); link.kind = READY :: else -> goto stop fi }
    :: atomic { LOSE_COORDINATOR; goto round }
    CRASH
    fi;
    if
    :: atomic { link.kind == COMMIT -> link.kind = 0; goto committed }
    :: atomic { link.kind == RETRY -> link.kind = 0; goto round }
    :: atomic { LOSE_COORDINATOR;
           find_comm(at, p.members, p.attempt); comm.aborted = true; at = 0; goto round }
    CRASH
    fi;

coordinate:
    do
    EXCLUDE_ANY
    :: atomic { !AWAITED(REPORT) -> d_step { propose(); skip }
           if :: resigns -> resigns = false; goto stop :: else fi;
           d_step { send_to_all(PROPOSAL); skip }
           if
           :: !p.members -> goto stop
           :: p.members -> accept_proposal()
           :: p.members & GONE -> /* a send has failed */
               revert_failed_grow();
               self.trusted = self.trusted & ~lowest(p.members & GONE); p.members = 0
           fi;
           break }
    CRASH
    od;
    do
    EXCLUDE_ANY
    :: atomic { !AWAITED(READY) ->
           if
           :: p.members && !(p.members & ~self.trusted) ->
               d_step { send_to_all(COMMIT); skip }
               goto committed
           :: else -> d_step { send_to_all(RETRY); skip }
               goto round
           fi }
    CRASH
    od;
committed:
    atomic { coordinator = 0; find_comm(at, p.members, p.attempt); commit(p.members); goto transfer }

stop: /* HK_NO_QUORUM, or a newcomer whose grow has failed */
    atomic { self.trusted = 0; goto crash }
crash:
    atomic { ended = ended | bit(me); finished[me] = 0; history[me] = 0; at = 0; coordinator = 0;
             self.step = 0; self.attempt = 0; self.epoch = 0; self.committed = 0; self.joining = 0;
             accusers[me] = 0;
             copy_proposal(p, no_proposal) }
}

/* Breaks one link, or all links between two sides. */
proctype network()
{
    byte a, b;
end_idle:
    do
    :: atomic { cuts < CUTS -> cuts++;
           select (a : 1 .. ALL - 1);
           if
           :: a < (ALL & ~a) ->
               b = ALL & ~a; faulty = faulty | (count(a) < count(b) -> a : b)
           :: count(a) == 2 -> faulty = faulty | a; b = lowest(a); a = a & ~b
           :: else -> a = 0
           fi;
           d_step { each(i) { cut[i] = cut[i] | (has(a, i) -> b : (has(b, i) -> a : 0)) }; skip }
           a = 0; b = 0 }
    od
}

init
{
    byte r, first = NONE;
    atomic {
        comms[0].members = FIRST;
        each(r) {
            if
            :: r < MEMBERS -> rec[r].step = 1; rec[r].committed = FIRST; rec[r].trusted = FIRST
            :: else
            fi;
            run rank(r)
        }
        /* A run may have fewer faults than the limit. */
        select (crashes : 0 .. CRASHES); select (cuts : 0 .. CUTS); select (aborts : 0 .. ABORTS);
        select (paused : 0 .. (PAUSES -> ALL : 0));
        paused = (count(paused) <= PAUSES -> paused : 0); faulty = paused;
        run network()
    }
    timeout;
    d_step {
        each(r) {
            if
            :: has(ended, r) || r >= MEMBERS && larger == NONE
            :: else ->
                first = (first == NONE -> r : first);
                assert(finished[r] && finished[r] == finished[first] && history[r] == history[first])
            fi
        }
        if
        :: ONE_HOST && !CUTS && !paused || majority(~faulty, FIRST) && majority(~faulty, ALL) ->
            assert((FIRST & ended & ~faulty) == 0)
        :: else
        fi
    }
}
