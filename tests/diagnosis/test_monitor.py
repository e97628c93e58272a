# SPDX-License-Identifier: Apache-2.0
"""The Python binding and its monitor thread do not change a program, on any Python.

HOCKET_TEST_PYTHONS names versions to install from conda-forge, and to use instead of this one.
"""

import contextlib
import os
import sys

import pytest
from common import virtualenv
from job import Job, local
from monitored_rank import ENDINGS
from monitored_rank import __file__ as monitored_rank
from sample import sample

JOBS = 300


@pytest.fixture(scope="module", params=os.environ.get("HOCKET_TEST_PYTHONS", "").split() or [""])
def python(request, build):
    if not (version := request.param):
        return sys.executable
    return virtualenv(build / f"python{version}", f"python={version}", conda=True) / "bin/python"


def start(job, *command):
    def variables(rank):
        return {"HOCKET_FLIGHT_RECORDER": job.folder / f"records{rank}"}

    return job.start_ranks(command, [local] * 2, variables)


@pytest.mark.parametrize("first_seed", sample(range(0, JOBS, len(ENDINGS)), 1))
def test_endings_while_stacks_are_taken(python, first_seed):
    with contextlib.ExitStack() as stack:
        jobs = {ending: stack.enter_context(Job({"PYTHONMALLOC": "debug"})) for ending in ENDINGS}
        for seed, (ending, job) in enumerate(jobs.items(), first_seed):
            start(job, python, monitored_rank, ending, seed)
        for ending, job in jobs.items():
            assert job.wait() == [ENDINGS[ending][1]] * 2, ending


PROGRAMS = {
    "profilers and audit hooks": """
import cProfile
events, profile = [], cProfile.Profile()
sys.addaudithook(lambda event, _: events.append(event))
profile.runcall(time.sleep, 0.8)
assert all(isinstance(entry.code, str) for entry in profile.getstats()), profile.getstats()
assert set(events) <= {"sys.setprofile", "sys.monitoring.register_callback", "time.sleep"}, events
""",
    "signal handlers and their attributes": """
import signal
class Handler:
    def __getattr__(self, name): os._exit(5)
    def __call__(self, number, frame): time.sleep(0.6); seen.append(number)
seen = []
signal.signal(signal.SIGTERM, Handler())
threading.Timer(0.6, os.kill, (os.getpid(), signal.SIGTERM)).start()
while not seen: time.sleep(0.7)
assert seen == [signal.SIGTERM] and signal.set_wakeup_fd(-1) == -1
for _ in range(20): comm.barrier()
""",
    "no thread stays": """
assert threading.active_count() == 1
comm.destroy()
while len(os.listdir("/proc/self/task")) > 1:
    time.sleep(0.01)
""",
    "exit functions": """
assert sys.exit is before[0]
functions = *before, os._exit, sys.excepthook
assert pickle.loads(pickle.dumps(functions)) == functions
type("Trainer", (), {"stop": os._exit})().stop(0)
""",
    "caught errors": """
import code
try:
    sys.exit(2)
except SystemExit:
    sys.excepthook(ValueError, ValueError("only logged"), None)
try:
    1 / 0
except ArithmeticError:
    sys.excepthook(*sys.exc_info())
code.InteractiveInterpreter(globals()).runsource("1 / 0")
""",
}
PROLOGUE = """import os, pickle, sys, threading, time
before = sys.exit, os._exit
import hocket
comm = hocket.init()
comm.barrier()
"""


@pytest.mark.parametrize("program", PROGRAMS)
def test_a_program_ends_well_and_leaves_only_its_history(python, program):
    with Job() as job:
        start(job, python, "-c", PROLOGUE + PROGRAMS[program])
        assert job.wait() == [0, 0]
        assert [file.suffix for file in job.folder.glob("records*/*")] == [".hkdone"] * 2


@pytest.mark.parametrize("arguments", ["job.py", "-m job"])
def test_peers_get_an_uncaught_exception_under_any_hook(python, arguments):
    with Job() as job:
        fault = "if comm.rank: sys.excepthook = print; {}['label']\ncomm.barrier()"
        (job.folder / "job.py").write_text(PROLOGUE + fault)
        first, _ = start(job, "env", "-C", job.folder, python, *arguments.split())
        assert job.wait() == [1, 1] and "KeyError: 'label' (job.py:6)" in first.output


RUNNER = """import sys
try:
    exec(compile(open("job.py").read(), "job.py", "exec"), {"__name__": "__main__"})
except Exception:
    sys.excepthook(*sys.exc_info())
    sys.exit(1)
"""


def test_peers_get_the_exception_that_a_runner_catches(python):
    with Job() as job:
        (job.folder / "job.py").write_text(PROLOGUE + "if comm.rank: {}['label']\ncomm.barrier()")
        first, _ = start(job, "env", "-C", job.folder, python, "-c", RUNNER)
        assert job.wait() == [1, 1]
        assert "PeerLost" in first.output and "KeyError: 'label' (job.py:6)" in first.output
