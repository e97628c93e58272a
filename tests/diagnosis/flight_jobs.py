# SPDX-License-Identifier: Apache-2.0
"""Runs hang_rank without a launcher, for the tests of `hocket why` and `hocket top`."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "support"))
import testbed

BIN = Path(sys.argv[1]).resolve()
PATIENCE_S = 60


def eventually(get, accept):
    """Returns the first value of get() that is accepted."""
    deadline = time.monotonic() + PATIENCE_S
    while not accept(value := get()):
        assert time.monotonic() < deadline, value
        time.sleep(0.2)
    return value


class Job:
    """With `hosts`, rank r runs on the emulated host hosts[r]. Each host has its own records."""

    def __init__(self, fault, victim=2, ranks=4, hosts=None, started=None, **variables):
        self.work = Path(tempfile.mkdtemp(prefix="hocket-why-"))
        self.hosts = hosts or [None] * ranks
        self.first_host = self.hosts[0]
        variables |= {"HOCKET_JOB": self.work.name, "HOCKET_RANKS": str(len(self.hosts))}
        if hosts:
            variables |= {"HOCKET_ADDR": testbed.address(hosts[0]), "HOCKET_PORT": "29400"}
        self.ranks = [
            subprocess.Popen(
                self.command(host, "hang_rank", fault, victim),
                env=self.environment(host) | variables | {"HOCKET_RANK": str(rank)},
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
            )
            for rank, host in enumerate(self.hosts[:started])
        ]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()
        shutil.rmtree(self.work)

    def folder(self, host=None):
        return self.work / f"records{host}"

    def environment(self, host=None):
        return {**os.environ, "HOCKET_FLIGHT_RECORDER": str(self.folder(host))}

    def command(self, host, program, *arguments):
        command = [str(BIN / program), *map(str, arguments)]
        if host is None:
            return command
        rename = ["unshare", "--uts", "sh", "-c", f'hostname host{host} && exec "$@"', "sh"]
        return testbed.on(host, *rename, *command)

    def await_ready(self):
        for rank in self.ranks:
            assert rank.stdout.readline().startswith(b"ready"), "a rank did not start"

    def await_end(self):
        return [rank.wait(PATIENCE_S) for rank in self.ranks]

    def kill(self):
        for rank in self.ranks:
            rank.kill()
        self.await_end()

    def hocket(self, *arguments, code=0):
        """Runs the command on the first host, and returns its output."""
        done = subprocess.run(
            self.command(self.first_host, "hocket", *arguments),
            env=self.environment(self.first_host),
            capture_output=True,
            text=True,
            timeout=PATIENCE_S,
            check=False,
        )
        assert code in (None, done.returncode), done
        return done.stderr if code else done.stdout

    def ask(self, *arguments):
        """Returns the only job in the JSON output, or None."""
        jobs = json.loads(self.hocket(*arguments, "--json", code=None) or '{"jobs": []}')["jobs"]
        assert len(jobs) <= 1, jobs
        return jobs[0] if jobs else None


def run_cases(cases, at_once=4):
    """Runs the functions, which mostly wait. Returns the exit code."""

    def run(case):
        try:
            case()
        except Exception:  # noqa: BLE001
            print(f"FAIL: {getattr(case, '__name__', case)}\n{traceback.format_exc()}", flush=True)
            return False
        return True

    with ThreadPoolExecutor(at_once) as pool:
        passed = list(pool.map(run, cases))
    print(f"{sum(passed)} of {len(passed)} cases passed")
    return int(not all(passed))
