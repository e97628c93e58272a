# SPDX-License-Identifier: Apache-2.0
"""A training loop with one faulty rank, for the tests of `hocket why` and `hocket top`."""

import json
import os
import subprocess
from pathlib import Path

import job

BUILD = Path(os.environ["HOCKET_LIBRARY"]).parent
HOCKET, SCRIPTED_RANK = BUILD / "bin/hocket", BUILD / "tests/scripted_rank"
FAULTY_STEP = 20
LOOP_BYTES = 1 << 20
HEALTHY_STATES = ("computing", "in a call", "waiting")
# The faults that are one more line at the start of a step.
FIRST_LINES = {
    "die": "sigkill",
    "stop": "sigstop",
    "late": "sleep",
    "fail": "exception",
    "exit": "return code=0",
    "error": "return code=5",
    "order": "barrier comm=1",
}


def step(rank, ranks, fault):
    receive = [f"recv size=4 peer={(rank - 1) % ranks}"]
    send = [f"send size=4 peer={(rank + 1) % ranks} tag={7 if fault == 'tag' else 0}"]
    send *= fault != "no_send"
    return [
        *([FIRST_LINES[fault]] if fault in FIRST_LINES else []),
        f"all_reduce size={99 if fault == 'count' else 100}",
        *(["broadcast size=10"] if fault != "skip" else []),
        "all_reduce size=1 reduction=1",
        *(receive + send if rank else send + receive),
        "barrier",
        "barrier comm=1",
    ]


def repeated(lines, count):
    return [*lines, f"repeat size={len(lines)} times={count - 1}"]


def rank_script(rank, ranks, fault, victim):
    lines = ["clean_up", f"group comm=1 size={(1 << ranks) - 1}"]
    # A receive that stays pending must not hide the call that blocks.
    lines.append(f"recv size=1 peer={(rank - 1) % ranks} tag=99 mode=2")
    lines += [*repeated(step(rank, ranks, None), FAULTY_STEP), "print ready"]
    if fault == "loop":  # rank r computes for (r + 1) * 10 ms per step
        loop = [f"compute size={(rank + 1) * 10}", f"all_reduce size={LOOP_BYTES // 4}"]
        return [*lines, *repeated(loop, 140), "print steady", *loop, "repeat size=2"]
    if fault == "straggler":  # far more than a busy machine delays a call
        loop = [*(["compute size=200"] if rank == victim else []), "all_reduce size=1"]
        return [*lines, *loop, f"repeat size={len(loop)}"]
    if fault == "scan":  # the odd ranks are late; rank 2 needs rank 1, but not rank 3
        return [*lines, *([] if rank % 2 else ["scan size=5"]), "sleep"]
    lines += repeated(step(rank, ranks, fault if rank == victim else None), 100)
    return [*lines, f"send size=1 peer={(rank + 1) % ranks} tag=99"]


def program(fault, victim=2, ranks=4):
    """Returns the command of all ranks. Each prints "ready" just before the faulty step."""
    lines = (f"{r}:{line}" for r in range(ranks) for line in rank_script(r, ranks, fault, victim))
    return [SCRIPTED_RANK, *lines]


def ask_until(ask, is_right, is_unknown):
    """Returns the first right answer. Only answers that claim nothing yet may precede it."""

    def accept(answer):
        assert is_right(answer) or is_unknown(answer), f"a wrong answer: {answer}"
        return is_right(answer)

    return job.wait_until(ask, accept, what="the right answer", interval_s=0.1)


def await_cause(ask, cause, culprits, words="", previous="none"):
    """Returns the right answer. `previous` is the cause that was true before the latest fault."""

    def names_cause(answer):
        return answer and (answer["cause"], set(answer["culprits"])) == (cause, set(culprits))

    def is_unknown(answer):
        if not answer or (answer["cause"] in ("none", previous) and not answer["culprits"]):
            return True
        return answer["cause"] in (cause, previous) and set(answer["culprits"]) == set(culprits)

    return ask_until(ask, lambda a: names_cause(a) and words in a["summary"], is_unknown)


class Job(job.Job):
    """With `hosts`, rank r runs on the emulated host hosts[r]. Each host has its own records."""

    def __init__(self, fault=None, victim=2, ranks=4, hosts=None, started=None, **variables):
        super().__init__(variables | (job.bootstrap_on(hosts[0]) if hosts else {}))
        self.hosts = hosts or [None] * ranks
        size = len(self.hosts)
        for rank, host in enumerate(self.hosts[:started] if fault else []):
            own = self.environment(host) | self.rank_variables(rank, size)
            self.start(program(fault, victim, size), own, self._place(host))

    @staticmethod
    def _place(host):
        return job.local if host is None else job.emulated(host)

    def records(self, host=None):
        return self.folder / f"records{host}"

    def environment(self, host=None):
        name = "HOCKET_FLIGHT_RECORDER"
        return {name: str(self.variables.get(name) or self.records(host))}

    def launch(self, fault, victim=2):
        """Starts four ranks under `hocket run`."""
        command = [HOCKET, "run", "-n", 4, "--", *program(fault, victim)]
        return self.start(command, self.environment())

    def await_output(self, word="ready"):
        for rank in self.processes:
            job.wait_until(lambda p=rank: p.code is not None or word in p.output, what=word)
            assert word in rank.output, "a rank has ended early"

    def hocket(self, *arguments, code=0):
        """Runs the command on the first host, and returns its output."""
        host = self.hosts[0]
        command = self._place(host)([str(HOCKET), *map(str, arguments)], self.environment(host))
        done = subprocess.run(command, capture_output=True, text=True, timeout=job.TIMEOUT_S)
        assert done.returncode in ((0, 2) if code is None else (code,)), done
        return done.stderr if code else done.stdout

    def ask(self, *arguments):
        """Returns the only job in the JSON output, or None."""
        jobs = json.loads(self.hocket(*arguments, "--json", code=None) or '{"jobs": []}')["jobs"]
        assert len(jobs) <= 1, jobs
        return jobs[0] if jobs else None

    def await_cause(self, cause, culprits, words="", *arguments):
        return await_cause(lambda: self.ask("why", *arguments), cause, culprits, words)

    def await_states(self, states):
        """Returns the ranks of `hocket top`. Until a rank is in its state, it must look healthy."""

        def found(ranks):
            return [rank["state"] for rank in ranks]

        return ask_until(
            lambda: self.ask("top")["ranks"],
            lambda ranks: found(ranks) == states,
            lambda ranks: all(a in (b, *HEALTHY_STATES) for a, b in zip(found(ranks), states)),
        )
