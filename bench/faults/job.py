# SPDX-License-Identifier: Apache-2.0
"""A job that bench/faults/run hurts: starts its ranks, hears what they say, and ends them."""

import collections, ctypes, json, os, select, shutil, signal, sys, tempfile, time

import rank as rank_program
import testbed

PR_SET_PDEATHSIG, PR_SET_CHILD_SUBREAPER = 1, 36
libc = ctypes.CDLL(None, use_errno=True)

# What a rank does while it is hurt, by the first letter of its call.
DOING = {
    "a": "all_reduce",
    "b": "barrier",
    "c": "creating, from the start",
    "d": "creating, from another",
    "g": "creating a group",
    "f": "destroying",
    "p": "sending and receiving",
    "-": "between two calls",
}

Line = collections.namedtuple("Line", "rank at word text")


class Job:
    """All that the ranks and their children are is gone when the context ends."""

    def __init__(self, round):
        """What the round is asked for: rounds.Killed."""
        self.round, self.ranks = round, round.task["ranks"]
        self.lines, self.rest, self.pids, self.alive = [], b"", {}, {}

    def __enter__(self):
        libc.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)  # orphans are ours to end
        self.folder = tempfile.mkdtemp(prefix="hocket-faults-")
        os.mkfifo(self.folder + "/said")
        self.pipe = os.open(self.folder + "/said", os.O_RDWR | os.O_NONBLOCK)
        with open(self.folder + "/doing", "wb") as file:
            file.write(b"-" * self.ranks)
        launcher = self.round.launcher()
        if launcher:
            fork(lambda: self.live(0, launcher))
        else:
            for r in range(self.ranks):
                self.watch(r, fork(lambda r=r: self.live(r)))
        for _ in range(self.round.hogs):
            fork(spin)
        return self

    def live(self, rank, launcher=()):
        """The process of a rank, or the launcher of all."""
        task = {**self.round.task, "folder": self.folder, "rank": rank}
        python = self.round.library.python
        try:
            log = os.open(f"{self.folder}/log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
            os.dup2(log, 1)
            os.dup2(log, 2)
            if launcher:
                testbed.mount_private_tmpfs("/dev/shm")  # a killed MPI job leaves files there
            self.round.enter(rank)
            variables = {"TMPDIR": self.folder, **self.round.environment(rank)}
            os.environ.update({name: str(value) for name, value in variables.items()})
            if python:
                command = [*launcher, python, rank_program.__file__, json.dumps(task)]
                os.execv(command[0], command)
            rank_program.live(task)
        except BaseException as e:
            print(f"rank {rank}: {e!r}", file=sys.stderr, flush=True)

    def __exit__(self, *_):
        end_children()
        for file in (self.pipe, *self.alive):
            os.close(file)
        shutil.rmtree(self.folder)

    def watch(self, rank, pid):
        """Notices when the process of a rank ends."""
        if rank not in self.pids:
            self.pids[rank] = pid
            self.alive[os.pidfd_open(pid)] = rank

    def listen(self, seconds, enough):
        """Hears the ranks until enough() or the time is over. Returns whether it was enough."""
        until = time.monotonic() + seconds
        while not enough():
            left = until - time.monotonic()
            if left <= 0:
                return False
            ready, _, _ = select.select([self.pipe, *self.alive], [], [], min(left, 0.1))
            if self.pipe in ready:
                self.hear()
            for ended in set(ready) - {self.pipe}:
                self.lines.append(Line(self.alive.pop(ended), time.monotonic(), "ended", ""))
                os.close(ended)
        return True

    def hear(self):
        *whole, self.rest = (self.rest + os.read(self.pipe, 65536)).split(b"\n")
        for text in whole:
            rank, at, word, *more = text.decode().split(" ", 3)
            line = Line(int(rank), float(at), word, more[0] if more else "")
            self.lines.append(line)
            if word == "up":
                self.watch(line.rank, int(line.text))

    def said(self, word, ranks=None):
        """{rank: line} of the first such line of each."""
        found = {}
        for line in self.lines:
            if line.word == word and (ranks is None or line.rank in ranks):
                found.setdefault(line.rank, line)
        return found

    def wait_for(self, word, ranks, seconds):
        return self.listen(seconds, lambda: len(self.said(word, ranks)) == len(ranks))

    def doing(self, rank):
        with open(self.folder + "/doing", "rb") as file:
            return DOING[chr(file.read()[rank])]

    def log(self):
        try:
            return open(self.folder + "/log", errors="replace").read()
        except FileNotFoundError:
            return ""


def fork(function):
    """A process that does that, and ends with this one."""
    pid = os.fork()
    if pid:
        return pid
    end_with_parent()
    function()
    os._exit(0)


def end_with_parent():
    libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)


def spin():
    signal.alarm(rank_program.PATIENCE)
    while True:
        pass


def end_children():
    """Ends all descendants of this process: those whose parents end become its own."""
    while True:
        with open(f"/proc/self/task/{os.getpid()}/children") as file:
            children = [int(pid) for pid in file.read().split()]
        if not children:
            return
        for pid in children:
            os.kill(pid, signal.SIGKILL)
        for pid in children:
            os.waitpid(pid, 0)
