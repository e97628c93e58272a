# SPDX-License-Identifier: Apache-2.0
"""`hocket why` shows where stacks differ, sees through a clean-up, and says which job it means."""

import json
import os
import re
import signal

import pytest
from job import Job, bootstrap_on, local, wait_until
from test_why_lines import PYTHON, ask, await_text, two_hosts

PROLOGUE = """import hocket, os, signal, sys, threading, time
signal.signal(signal.SIGINT, signal.default_int_handler); comm = hocket.init()
"""


def start(job, program, hosts=1, file="job.py"):
    (job.folder / file).write_text(PROLOGUE + program)
    job.placement = two_hosts()[:2] if hosts > 1 else [local] * 2
    job.variables |= bootstrap_on(0) if hosts > 1 else {}
    command = ["env", "-C", job.folder, *PYTHON, file]
    return job.start_ranks(
        command,
        job.placement,
        lambda r: {"HOCKET_FLIGHT_RECORDER": f"host{r % hosts}"},
    )


def verdict(job):
    (answer,) = json.loads(ask(job, "why", "--json"))["jobs"]
    return answer


def await_wait(job, seconds):
    await_text(job, "is late")
    wait_until(lambda: verdict(job)["ranks"][0]["waited_seconds"] > seconds, interval_s=0.1)


HANG = """signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
def read_batch():
    time.sleep(99)
def flush(seconds, lines=1):
    for line in range(lines): exec("\\n" * line + "time.sleep(seconds)")
try:
    comm.barrier()
    if comm.rank: read_batch()
    comm.barrier()
{clean_up}
"""


@pytest.mark.slow(after=1)
@pytest.mark.full(after=2)
@pytest.mark.parametrize(
    ("ending", "clean_up", "hosts"),
    [
        ("SIGINT", "except KeyboardInterrupt: sys.exit(1)", 1),
        ("SIGINT", "except KeyboardInterrupt: pass", 1),
        ("SIGINT", "finally: time.sleep(4)", 1),
        ("SIGINT", "finally: flush(0.7, lines=8)", 1),
        ("SIGINT", "finally: comm.rank and comm.barrier(); flush(1)", 1),
        ("SIGINT", "finally: comm.rank and comm.barrier(); flush(1)", 2),
        ("SIGINT", "finally: [comm.barrier() for _ in range(2000 + comm.rank)]", 1),
        (
            "SIGINT",
            "finally: comm.barrier() if comm.rank else flush(3); comm.barrier()",
            1,
        ),
        ("SIGINT", "finally: comm.broadcast(bytearray(1), 0)", 1),
        ("SIGINT", "finally: flush(1); raise OSError", 1),
        ("SIGTERM", "finally: flush(1)", 1),
        ("SIGTERM", "finally: flush(comm.rank); comm.destroy()", 1),
        ("SIGTERM", "finally: comm.rank and comm.barrier(); flush(1)", 1),
    ],
)
def test_a_hang_outlasts_the_clean_up(ending, clean_up, hosts):
    with Job() as job:
        ranks = start(job, HANG.format(clean_up=clean_up), hosts)
        await_wait(job, 2.5)
        for rank in ranks:
            rank.signal(signal.Signals[ending])
        job.wait()
        first, second, *_ = (answer := ask(job, "why")).splitlines()
        assert re.match(r"Rank 1 .* was late.* \(python\S* job.py, ended .* ago\)", first), answer
        assert "sleeping at job.py:5 in read_batch" in second, answer
        assert "rank 0: called at job.py:11" in answer


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("seconds", [3, 7])
@pytest.mark.parametrize("clean_up", ["finally: pass", "except KeyboardInterrupt: flush(1)"])
@pytest.mark.parametrize("ending", ["SIGINT", "SIGTERM"])
def test_the_host_of_the_late_rank_remembers_the_hang(ending, clean_up, seconds):
    with Job() as job:
        late, _ = start(job, HANG.format(clean_up=clean_up).replace("if comm", "if not comm"), 2)
        await_text(job, "is late")
        wait_until(lambda: verdict(job)["ranks"][1]["waited_seconds"] > seconds, interval_s=0.1)
        late.signal(signal.Signals[ending])
        job.wait()
        answer = ask(job, "why")
        assert re.match(r"Rank 0 .* was late.*\n.*job.py:5 in read_batch", answer), answer


@pytest.mark.slow
@pytest.mark.full
def test_the_late_rank_outlives_its_waiter():
    with Job() as job:
        _, waiter = start(job, HANG.format(clean_up="finally: pass").replace("if c", "if not c"), 2)
        await_text(job, "is late")
        wait_until(lambda: verdict(job)["ranks"][1]["waited_seconds"] > 3, interval_s=0.1)
        waiter.signal(signal.SIGKILL)
        answer = wait_until(lambda: verdict(job), lambda answer: answer["error"], interval_s=0.1)
        assert (answer["cause"], answer["culprits"]) == ("late", [0]), ask(job, "why")


RESETS = """import contextlib, os, socket, struct
def reset(*_):
    for descriptor in range(3, 200):
        with contextlib.suppress(OSError):
            own = socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM)
            own.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    os.kill(os.getpid(), signal.SIGKILL)
signal.signal(signal.SIGUSR1, reset)
"""


@pytest.mark.slow
def test_also_if_its_connections_end_with_a_reset():
    """As they do if a heartbeat is unread. That is no failure for a rank without a call."""
    with Job() as job:
        hang = HANG.format(clean_up="finally: pass").replace("if c", "if not c")
        _, waiter = start(job, RESETS + hang, 2)
        await_text(job, "is late")
        wait_until(lambda: verdict(job)["ranks"][1]["waited_seconds"] > 4, interval_s=0.1)
        wait_until(lambda: list((job.folder / "host0").glob("*-copy.hkflight")))
        waiter.signal(signal.SIGUSR1)
        waiter.wait()
        wait_until(lambda: verdict(job), lambda a: (a["cause"], a["culprits"]) == ("late", [0]))


HANDLED = """class Handler:
    def __call__(self, *_):
        {action}
import functools; stop = threading.Event()
signal.signal(signal.{ending}, {handler})
while comm.rank and not stop.is_set(): time.sleep({seconds})
comm.barrier()
comm.destroy()
"""


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("ending", ["SIGINT", "SIGTERM"])
@pytest.mark.parametrize(
    ("handler", "action", "seconds"),
    [
        ("Handler()", "comm.broadcast(bytearray(1), 0)", 99),
        ("Handler().__call__", "time.sleep(4 * comm.rank); sys.exit(comm.rank)", 99),
        ("functools.partial(Handler.__call__, 0)", "sys.exit(0)", 99),
        ("lambda *_: Handler()()", "stop.set(); time.sleep(1 - comm.rank)", 0.001),
    ],
)
def test_a_hang_outlasts_a_signal_handler(ending, handler, action, seconds):
    with Job() as job:
        program = HANDLED.format(ending=ending, handler=handler, action=action, seconds=seconds)
        ranks = start(job, program)
        await_wait(job, 2)
        for rank in ranks:
            rank.signal(signal.Signals[ending])
        job.wait()
        answer = verdict(job)
        assert (answer["cause"], answer["culprits"]) == ("late", [1]), ask(job, "why")
        assert answer["ranks"][1]["line"] == "job.py:8 in <module>"


# A handler that returns at once is noticed only if the signal arrives inside the library, and not
# between two slices of a wait. With this interval, a thread gets the GIL only in the library.
SENDER = """import os, signal, sys, threading, time
def send():
    while not os.access("send", os.F_OK): time.sleep(0.001)
    signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)
sys.setswitchinterval(1000)
if os.environ["HOCKET_RANK"] == "0": threading.Thread(target=send, daemon=True).start()
"""
STOPPED = """signal.signal(signal.SIGTERM, lambda *_: os.mkdir("stop")); import sender
while comm.rank and not os.access("stop", os.F_OK): time.sleep(0.001)
comm.barrier()
"""


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("delay_s", [0, 0.3, 0.6])
@pytest.mark.parametrize("end", ["comm.destroy()", "pass", "comm.rank or time.sleep(2)"])
@pytest.mark.parametrize("hosts", [1, 2])
def test_a_late_rank_that_exits_cleanly_after_a_signal(hosts, end, delay_s):
    """Only the waiter gets the signal, at any phase of its wait and of its monitor thread."""
    with Job() as job:
        (job.folder / "sender.py").write_text(SENDER)
        start(job, STOPPED + end, hosts)
        await_wait(job, 2 + delay_s)
        (job.folder / "send").touch()
        assert job.wait() == [0, 0]
        answer = ask(job, "why")
        assert re.match(r"Rank 1 .* was late", answer) and "job.py:4 in" in answer, answer


HEALTHY = """signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
time.sleep(1.3 * comm.rank)
try:
    for step in range(10**6):
        comm.barrier()
        if step == 20: print(flush=True)
        time.sleep(0.04 * comm.rank)
except KeyboardInterrupt:
    time.sleep({seconds} * comm.rank)
    sys.exit(1)
"""


@pytest.mark.slow
@pytest.mark.full(after=1)
@pytest.mark.parametrize(("ending", "seconds"), [("SIGINT", 0), ("SIGINT", 3), ("SIGTERM", 0)])
def test_a_handled_signal_is_no_death(ending, seconds):
    with Job() as job:
        ranks = start(job, HEALTHY.format(seconds=seconds))
        wait_until(lambda: ranks[0].output)
        for rank in ranks:
            rank.signal(signal.Signals[ending])
        assert job.wait() == [1, 1]
        assert verdict(job)["cause"] == "none", ask(job, "why")


RESUMED = """signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
from array import array
comm.all_gather(array("i", [os.getpid()]), out=(pids := array("i", [0, 0])))
time.sleep(2 * comm.rank)
{wait}
for step in range(10): comm.barrier()
if comm.rank:
    time.sleep({seconds})
    for rank in {targets}: os.kill(pids[rank], signal.{ending})
comm.barrier()
"""


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("seconds", [0, 0.3])
@pytest.mark.parametrize(
    ("ending", "targets"), [("SIGINT", [0, 1]), ("SIGINT", [1]), ("SIGTERM", [0, 1])]
)
@pytest.mark.parametrize(
    "wait", ["comm.barrier()", "comm.send(b'x', 0) if comm.rank else comm.recv(bytearray(1), 1)"]
)
def test_a_wait_that_ended_just_before_the_signal(wait, ending, targets, seconds):
    with Job() as job:
        start(job, RESUMED.format(wait=wait, ending=ending, targets=targets, seconds=seconds))
        job.wait()
        assert verdict(job)["cause"] == "none", ask(job, "why")


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    "program",
    [
        "try: sys.exit(1) if comm.rank else comm.barrier()\nexcept hocket.Error: sys.exit(1)",
        "try: signal.raise_signal(2)\nexcept KeyboardInterrupt: comm.barrier()\n"
        "for step in range(99): comm.barrier(); assert (comm.rank, step) != (1, 50)",
        "def clean_up(*_): time.sleep(1)\nsignal.signal(2, clean_up)\n"
        "try: assert not comm.rank; comm.barrier()\nfinally: clean_up(2, None)",
    ],
    ids=["the peer exits alike", "it continues after Ctrl-C", "it calls its own handler"],
)
def test_a_death_is_no_interrupt(program):
    with Job() as job:
        start(job, program)
        assert job.wait() == [1, 1]
        assert (verdict(job)["cause"], verdict(job)["culprits"]) == ("died", [1]), ask(job, "why")


def test_an_exit_code_without_exit_handlers():
    with Job() as job:
        first, second = start(job, "comm.barrier(); comm.rank or signal.pause(); os._exit(3)")
        second.wait()
        first.signal(signal.SIGTERM)
        job.wait()
        os.remove(verdict(job)["ranks"][0]["record"])  # a launcher may leave no witness
        assert "it exited with code 3" in verdict(job)["summary"]


def test_a_long_exception_is_not_cut():
    with Job() as job:
        start(job, "assert not comm.rank, 'word ' * 40 + 'cause'\ncomm.barrier()")
        job.wait()
        assert verdict(job)["summary"].endswith(f"Error: {'word ' * 40}cause (job.py:3).")


def test_a_very_long_exception_keeps_its_start_and_its_end():
    with Job() as job:
        start(job, r"assert not comm.rank, 'keys:\n\t' + 'word ' * 99 + 'cause'" "\ncomm.barrier()")
        job.wait()
        answer = verdict(job)
        for text in answer["summary"], answer["error"]:
            assert re.search(r"Error: keys: word [^.]*\.\.\.[^.]*word cause \(job.py:3\)", text), (
                text
            )


WRAPPED = """def average(n, depth={depth}):
    average(n, depth - 1) if depth else comm.all_reduce(x := bytearray(n), out=x)
def validate():
    average({size})
def main():
    for step in range(20):
        exec("\\n" * step + "comm.barrier()")
    for step in range(4):
        average(1)
        if (comm.rank, step) == (0, 1): validate()
"""


@pytest.mark.parametrize(("size", "depth"), [(2, 0), (2, 500), (1, 0)])
def test_the_callers_of_a_common_function(size, depth):
    with Job() as job:
        start(job, WRAPPED.format(size=size, depth=depth) + "main()")
        job.wait()
        head = "\n".join(ask(job, "why").splitlines()[:10])
        assert head.startswith("Ranks 0-1 ") and "via main (job.py:11)" in head, head
        assert "via main (job.py:12) > validate (job.py:6)" in head, head


@pytest.mark.parametrize("arguments", ["-m app.train", "bin/train", "train-cli"])
def test_an_installed_program(arguments):
    with Job() as job:
        for folder in "site-packages/app", "bin":
            (job.folder / folder).mkdir(parents=True)
        (job.folder / "site-packages/trainer.py").write_text("def wait(comm): comm.barrier()")
        (job.folder / "bin/train").write_text("from app.train import main\nif __name__: main()")
        script = "import sys\nfrom app.train import main\nsys.exit(main())"
        (job.folder / "train-cli").write_text(script)
        program = "def main(): import trainer; comm.rank or trainer.wait(comm)\n"
        (job.folder / "site-packages/app/train.py").write_text(
            PROLOGUE + program + "if __name__ == '__main__': main()"
        )
        job.variables["HOCKET_FLIGHT_RECORDER"] = job.folder / "host0"
        python = ["env", "-C", job.folder, f"{PYTHON[1]}:{job.folder}/site-packages", PYTHON[2]]
        job.start_ranks([*python, *arguments.split()], [local] * 2)
        job.wait()
        assert verdict(job)["ranks"][0]["line"] == "trainer.py:1 in wait, from train.py:3 in main"


@pytest.mark.parametrize("ending", ["SIGTERM", "SIGKILL"])
def test_a_process_that_outlives_its_communicators(ending):
    with Job() as job:
        start(job, "assert comm.rank; comm.barrier()", file="old.py")
        job.wait()
        program = "comm.destroy(); hocket.init().destroy(); comm.rank or time.sleep(99)"
        first, second = start(job, "signal.signal(15, lambda *_: sys.exit(3))\n" + program)
        second.wait()
        answer = await_text(job, f"pid {first.pid}) is still running")
        titles = re.findall(r"^Job \w+ \(python\S* (\S+), (\w+)", answer, re.MULTILINE)
        assert titles == [("job.py", "running"), ("old.py", "ended")], answer
        assert answer.endswith("has the details of this earlier job.\n"), answer
        first.signal(signal.Signals[ending])
        first.wait()
        last, old = json.loads(ask(job, "why", "--json"))["jobs"]
        assert old["program"].endswith("old.py")
        if ending == "SIGKILL":
            assert last["state"] == "finished"
        else:
            assert last["state"] == "failed" and "code 3 after its last call" in last["summary"]
        # A copy is a link.
        files = {file.stat().st_ino for file in job.folder.glob("host0/*.hkflight")}
        assert ending == "SIGKILL" or len(files) == 2
