# SPDX-License-Identifier: Apache-2.0
"""The rounds of ./run: in each a job runs, something happens to it at a random moment, and
what its ranks report is judged.
"""

import collections, os, random, re, signal, time

import round_job, testbed

ACTS = ["all_reduce", "barrier", "pass_on", "pause", "communicators", "meet"]
JOINED = ["shared memory", "TCP", "both"]
HOSTS = 3
MEETING = 2.0  # how long ranks wait for one that never comes
LIMIT = 3.0  # the heartbeat timeout of the rounds that test fail-fast
SLACK = 0.5
PATIENCE = 15.0  # for all reports
FAIL_FAST = {"HOCKET_INIT_TIMEOUT": MEETING, "HOCKET_HEARTBEAT_TIMEOUT": LIMIT}

BEFORE = " before it met the others"
DESTROY = " while destroy delivers"

Report = collections.namedtuple("Report", "fault joined doing seconds right")


class Killed:
    """A rank is killed. What happens in a round follows from its name and the seed alone."""

    bounds = 0.5, 1.0  # seconds from the fault to 99 % of all reports, and to the last
    has_bounds = False  # they hold only on an idle machine

    hogs = 0  # processes that only take CPU time
    timeouts = {"HOCKET_INIT_TIMEOUT": MEETING}

    def __init__(self, number, seed, library, **fixed):
        """fixed: what is not left to chance."""
        self.name, self.library = f"{self.kind()}:{number}", library
        r = random.Random(f"{seed} {self.name}")
        self.joined = JOINED[(number + number // len(ACTS)) % len(JOINED)]
        chance = {
            "ranks": r.randint(3, 8),
            "act": ACTS[number % len(ACTS)],
            "count": r.choice([1, 1000, 100000, 1000000]),
            "communicators": r.randint(1, 3),
            "compute_seconds": 5,
            "has_child": r.random() < 0.3,
            "one_computes": r.random() < 0.2,
        }
        self.task = {**chance, **fixed, "library": library.adapter, "path": library.path}
        self.victim, computes = r.sample(range(self.task["ranks"]), 2)
        self.task["parent"] = self.victim if self.task.pop("has_child") else -1
        # While ranks meet, nobody knows a rank that has not come because it computes.
        one_computes = self.task.pop("one_computes") and self.task["act"] != "meet"
        self.task["computes"] = computes if one_computes else -1
        self.delay = r.uniform(0, 0.1)
        self.eager_limit = r.choice([0, 65536])  # with it, the sends of pass_on are buffered
        self.doing = ""  # what the victim did when it happened

    @classmethod
    def kind(cls):
        return cls.__name__.lower()

    def host(self, rank):
        return rank * HOSTS // self.task["ranks"]

    def environment(self, rank):
        """The variables of a rank."""
        found = {
            "HOCKET_RANK": rank,
            "HOCKET_RANKS": self.task["ranks"],
            **self.timeouts,
            "HOCKET_TRANSPORT": "tcp" if self.joined == "TCP" else "auto",
            "HOCKET_EAGER_LIMIT": self.eager_limit,
            "GLOO_SOCKET_IFNAME": "lo",
            "OMP_NUM_THREADS": 1,
            "OMPI_ALLOW_RUN_AS_ROOT": 1,
            "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM": 1,
        }
        if self.joined == "both":
            found["HOCKET_HOST_KEY"] = self.host(rank)
        return found

    def launcher(self):
        """The command that starts all ranks, if the library needs one."""
        return self.library.launcher and self.library.launcher(self.task["ranks"], self.places())

    def places(self):
        """{address: ranks} of simulated hosts."""
        return {}

    def enter(self, rank):
        """Called in the process of a rank, before all else."""

    def run(self):
        """Reports, and complaints about what must not be."""
        with round_job.Job(self) as j:
            everyone = set(range(self.task["ranks"]))
            if not j.wait_for("up", everyone, 20) or j.said("told"):
                return [], ["the job did not start", *self.lines(j, 0)]
            time.sleep(self.delay)
            begin = time.monotonic()
            self.strike(j)
            self.doing = j.doing(self.victim)
            j.wait_for("ended", everyone - self.silent(), PATIENCE)
            reports, complaints = self.judge(j, begin, everyone - self.silent())
            self.undo(j)
            complaints += self.aftermath(j)
            complaints += [f"rank {line.rank}: {line.text}" for line in j.said("wrong").values()]
            return reports, complaints + (self.lines(j, begin) if complaints else [])

    def strike(self, j):
        os.kill(j.pids[self.victim], signal.SIGKILL)

    def silent(self):
        """The ranks that cannot report anything."""
        return {self.victim}

    def undo(self, j):
        """The fault is over, if it can be."""

    def aftermath(self, j):
        """Complaints about what happens then."""
        return []

    def right(self, culprit, noticed_by):
        """Do the ranks in a report tell what has happened?"""
        return culprit == self.victim

    def judge(self, j, begin, others):
        reports, complaints = [], []
        calls, told, left = j.said("calls"), j.said("told"), j.said("left")
        for r in sorted(others):
            if r not in told:
                complaints.append(f"rank {r} reported nothing")
                continue
            since = max(begin, calls[r].at if r in calls else 0)
            first = told[r]
            if self.timeouts is FAIL_FAST:
                first = min(first, j.said("not_freed").get(r, first), key=lambda line: line.at)
            one = self.report(first, first.at - since)
            reports.append(one)
            if one.seconds < 0:
                complaints.append(f"rank {r} reported before the fault")
            if self.has_bounds and one.seconds > BOUNDS[one.fault][1]:
                complaints.append(f"rank {r} reported after {one.seconds:.2f} s")
            if not one.right:
                complaints.append(f"rank {r} did not name the culprit: {first.text}")
            if r not in left:
                complaints.append(f"rank {r} did not free its communicators")
            elif self.has_bounds and left[r].at - told[r].at > 1 + self.task["communicators"]:
                complaints.append(f"rank {r} took longer than 1 s to free a communicator")
        return reports, complaints

    def report(self, line, seconds):
        fault = self.kind()
        if re.search("did not arrive in time|no answer from", line.text):
            fault += BEFORE
        if line.word == "not_freed":
            fault += DESTROY
        culprit = re.search(r"(?<!^)rank (\d+)", line.text)  # the first one is who speaks
        noticed_by = re.search(r"noticed by rank (\d+)", line.text)
        ranks = [int(m[1]) if m else line.rank for m in (culprit, noticed_by)]
        if "arrived, but does not respond" in line.text:
            ranks[1] = 0  # all ranks repeat what the bootstrap's root has noticed
        right = bool(culprit) and self.right(*ranks)
        return Report(fault, self.joined, self.doing, seconds, right)

    def lines(self, j, begin):
        """All that was said, for people."""
        what = {k: v for k, v in self.task.items() if k != "path"}
        return [
            f"  {self}{self.doing and ', in ' + self.doing}; {self.joined}; {what}",
            *(f"  rank {x.rank} {x.at - begin:+.3f} s: {x.word} {x.text}" for x in j.lines),
        ]

    def __str__(self):
        return f"rank {self.victim} killed"


class Stopped(Killed):
    """A rank is stopped, as by a debugger or a machine that hangs."""

    timeouts = FAIL_FAST
    bounds = LIMIT + SLACK, LIMIT + SLACK

    def strike(self, j):
        os.kill(j.pids[self.victim], signal.SIGSTOP)

    def undo(self, j):
        os.kill(j.pids[self.victim], signal.SIGCONT)

    def aftermath(self, j):
        """The others have given the rank up. It must hear of that when it continues."""
        if j.wait_for("told", {self.victim}, self.task["compute_seconds"] + 1):
            return []
        return [f"rank {self.victim} was given up, continued, and reported nothing"]

    def __str__(self):
        return f"rank {self.victim} stopped"


class Cut(Killed):
    """One of three simulated hosts is cut off."""

    timeouts = FAIL_FAST
    bounds = LIMIT + SLACK, LIMIT + SLACK

    def __init__(self, number, *others, **fixed):
        super().__init__(number, *others, **fixed)
        self.joined = "both"
        self.how = list(testbed.CUTS)[number % len(testbed.CUTS)]

    def environment(self, rank):
        found = super().environment(rank)
        del found["HOCKET_HOST_KEY"]
        found |= {"HOCKET_ADDR": testbed.address(0), "HOCKET_PORT": 6000}
        return {**found, "GLOO_SOCKET_IFNAME": "eth0"}

    def places(self):
        ranks = collections.Counter(self.host(rank) for rank in range(self.task["ranks"]))
        return {testbed.address(host): n for host, n in ranks.items()}

    def enter(self, rank):
        testbed.enter(self.host(rank))

    def strike(self, j):
        testbed.cut(self.host(self.victim), self.how)

    def silent(self):
        return set()

    def undo(self, j):
        testbed.restore(self.host(self.victim))

    def right(self, culprit, noticed_by):
        """The ranks on both sides have lost each other."""
        return self.is_off(culprit) != self.is_off(noticed_by)

    def is_off(self, rank):
        return self.host(rank) == self.host(self.victim)

    def __str__(self):
        return f"host of rank {self.victim} cut off ({self.how})"


class Crashed(Cut):
    """A rank on one of three emulated hosts is killed. The other hosts see no exit status."""

    bounds, timeouts = Killed.bounds, Killed.timeouts
    strike, silent, undo, right = Killed.strike, Killed.silent, Killed.undo, Killed.right
    __str__ = Killed.__str__

    def report(self, line, seconds):
        """The victim's neighbors learn of its death at once, so the bootstrap misses them too."""
        one, missing = super().report(line, seconds), re.search(r"time: rank ([\d ]+)", line.text)
        return one._replace(right=str(self.victim) in missing[1].split()) if missing else one


class Calm(Killed):
    """Nothing happens, but there are far too few CPUs, and a rank computes for long."""

    SECONDS = 15
    hogs = 16
    timeouts = FAIL_FAST

    def __init__(self, number, *others):
        ranks = 4 * len(os.sched_getaffinity(0))
        fixed = {"ranks": ranks, "one_computes": True, "compute_seconds": 4 * LIMIT}
        super().__init__(number, *others, **fixed)

    def run(self):
        with round_job.Job(self) as j:
            begin, everyone = time.monotonic(), set(range(self.task["ranks"]))
            false = lambda: j.said("told") or j.said("wrong") or j.said("not_freed")
            j.wait_for("up", everyone, 2 * self.SECONDS)
            j.listen(self.SECONDS, false)
            moves = lambda: false() or len(j.said("goes_on", everyone)) == len(everyone)
            if j.listen(self.SECONDS, moves) and not false():
                return [], []
            return [], ["a false alarm" if false() else "it stands still", *self.lines(j, begin)]

    def __str__(self):
        return "nothing happened"


FAULTS = {kind.kind(): kind for kind in (Killed, Stopped, Cut, Crashed, Calm)}
BOUNDS = {name: kind.bounds for name, kind in FAULTS.items()}
BOUNDS |= {name + BEFORE: bounds for name, bounds in BOUNDS.items()}
# Destroy then takes up to 1 s to tell the other ranks, before it returns the error.
BOUNDS |= {name + DESTROY: (LIMIT + SLACK + 1,) * 2 for name in ("stopped", "cut")}
BOUNDS["killed" + BEFORE] = tuple(MEETING + bound for bound in Killed.bounds)
BOUNDS["crashed" + BEFORE] = BOUNDS["killed" + BEFORE]
