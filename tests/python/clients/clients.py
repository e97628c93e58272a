# SPDX-License-Identifier: Apache-2.0
"""Programs that know gloo only: each runs on gloo, and then unchanged on hocket in its place.

    python clients.py BUILD [--quick] [--only lightning_digits,ignite_tests] [--write] [--install]

A client is a file beside this one with a block `# /// script`, written in TOML:

    dependencies         packages, the program first. They get an environment of their own
    [tool.client]
    no-deps              those to install without their requirements, to avoid CUDA builds
    source               a package whose source distribution is the folder of the commands
    download             a command that fetches what the others need, since they have no network
    but                  tests that may fail on hocket
    [tool.client.run]    names and commands. $FILE is the client's own file
    [tool.client.quick]  the same for --quick, if it differs; {} leaves the client out

A command that runs pytest has the results of its tests, any other has one, its exit code. Exit code
1 if something that passes on gloo fails on hocket, or if hocket served no operation in a run.
HOCKET_OPTIMIZE applies only to the runs on hocket.

Commands run with telemetry off, in a network namespace that has only loopback. If the system allows
no namespace, the runner warns and uses the host's network.
"""

from __future__ import annotations

import argparse
import functools
import os
import re
import shutil
import signal
import struct
import subprocess
import sys
import sysconfig
import tomllib
from collections import Counter
from importlib.metadata import version
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

HERE = Path(__file__).parent
ROOT = HERE.parents[2]
sys.path += [f"{ROOT}/tests/support", f"{ROOT}/bench"]

from common import virtualenv  # noqa: E402
from sample import sample, shard  # noqa: E402

SAMPLED_CLIENTS = 2  # with --quick
PAGE = ROOT / "bench/frameworks.md"
TORCH = f"torch=={version('torch')}"
BLOCK = r"^# /// script\n((?:#.*\n)+?)# ///\n"
LIMIT_S = 3600  # of one command
SETUP_BYTES = 1024  # sends up to this size are not counted: hocket makes some to create a group
NO_TELEMETRY = {
    "DO_NOT_TRACK": "1",
    "HF_HUB_DISABLE_TELEMETRY": "1",
    "HF_HUB_DISABLE_UPDATE_CHECK": "1",
    "OTEL_SDK_DISABLED": "true",
    "WANDB_MODE": "disabled",
}


class Client:
    """A file and its block."""

    def __init__(self, file: Path, block: str, build: Path) -> None:
        told = tomllib.loads(re.sub("^# ?", "", block, flags=re.MULTILINE))
        client = told["tool"]["client"]
        self.file, self.place = file, build / "clients" / file.stem
        self.packages: list[str] = told["dependencies"]
        self.no_deps: list[str] = client.get("no-deps", [])
        self.source: str = client.get("source", "")
        self.download: str = client.get("download", "")
        self.but: list[str] = client.get("but", [])
        self.run: dict[str, str] = client["run"]
        self.quick: dict[str, str] = client.get("quick", self.run)
        self.program = (self.packages or [TORCH])[0].replace("==", " ")

    def install(self) -> None:
        """Makes the environment, unless it is there as the block wants it.

        It shares our torch, and has the sources of hocket: programs may well change PYTHONPATH.
        """
        wanted = "\n".join([TORCH, self.source, *self.packages, *self.no_deps])
        done = self.place / "installed.txt"
        if done.exists() and done.read_text() == wanted:
            return
        shutil.rmtree(self.place, ignore_errors=True)
        shared = ROOT / "python", ROOT / "examples", sysconfig.get_path("purelib")
        resolved = [package for package in self.packages if package not in self.no_deps]
        env = virtualenv(self.place / "venv", TORCH, *resolved, shared=shared)
        virtualenv(env, "--no-deps", *self.no_deps)
        for command, module in ("torchrun", "torch.distributed.run"), ("pytest", "pytest"):
            script = env / "bin" / command
            script.write_text(f'#!/bin/sh\nexec {env}/bin/python -m {module} "$@"\n')
            script.chmod(0o755)
        if self.source:
            pip = [sys.executable, "-m", "pip", "-qq", "--disable-pip-version-check"]
            as_source = ["--no-deps", "--no-binary", ":all:", "--dest", self.place, self.source]
            subprocess.run([*pip, "download", *as_source], check=True)
            shutil.unpack_archive(next(self.place.glob("*.tar.gz")), self.place / "source")
        done.write_text(wanted)

    def environment(self) -> dict[str, str]:
        """Returns the variables of all its commands."""
        path = f"{self.place}/venv/bin:{os.environ['PATH']}"
        own = {"FILE": str(self.file), "PATH": path, "SLURM_CONF": str(HERE / "slurm.conf")}
        return {**os.environ, **NO_TELEMETRY, **own}

    def fetch(self) -> None:
        """Runs the download command on the host's network."""
        if self.download:
            command = ["bash", "-c", self.download]
            subprocess.run(command, cwd=self.place, env=self.environment(), check=True)


def find(build: Path) -> dict[str, Client]:
    return {
        file.stem: Client(file, block[1], build)
        for file in sorted(HERE.glob("*.py"))
        if (block := re.search(BLOCK, file.read_text(), re.MULTILINE))
    }


# ---- One command


class Result(NamedTuple):
    """What became of it."""

    passed: Counter[str]  # by name: a test that several processes run has several results
    failed: Counter[str]
    collectives: int  # served by hocket, summed over ranks
    sends: int  # likewise

    def __str__(self) -> str:
        many = self.passed.total() + self.failed.total()
        return f"{self.passed.total()} of {many}"


@functools.cache
def isolation() -> list[str]:
    """Returns the prefix that confines a command to loopback, or warns and returns none."""
    user = ["--map-root-user"] if os.geteuid() else []
    # torchrun and Gloo connect to the host's name, whose usual address is unreachable in there.
    setup = 'PATH=$PATH:/usr/sbin:/sbin ip link set lo up && hostname localhost && exec "$@"'
    prefix = ["unshare", *user, "--net", "--uts", "sh", "-c", setup, "sh"]
    probe = subprocess.run(["env", *prefix, "true"], capture_output=True, text=True)
    if probe.returncode == 0:
        return prefix
    cause = probe.stderr.strip()
    print(f"WARNING: no network namespace, so clients can reach the network: {cause}", flush=True)
    return []


def log_of(client: Client, name: str, backend: str) -> Path:
    return client.place / f"{re.sub('[^a-z0-9]+', '-', name.lower())}-{backend}.log"


def run(client: Client, name: str, backend: str, command: str) -> Result:
    """On "gloo" or "hocket". What ranks on hocket do is traced."""
    log = log_of(client, name, backend)
    report, trace = log.with_suffix(".xml"), log.with_suffix(".trace")
    report.unlink(missing_ok=True)
    shutil.rmtree(trace, ignore_errors=True)
    env = {
        # The extension of our own environment, whose torch the client shares.
        "HOCKET_TORCH_CACHE": f"{sysconfig.get_path('platlib')}/hocket.extension",
        **client.environment(),
        "HF_HUB_OFFLINE": "1",
        "PYTEST_ADDOPTS": f"--color=no --junitxml={report}",
        "HOCKET_REPLACE": "gloo" if backend == "hocket" else "",
        "HOCKET_OPTIMIZE": os.environ.get("HOCKET_OPTIMIZE", "") if backend == "hocket" else "",
        "HOCKET_TRACE": str(trace),
    }
    folder = next((client.place / "source").iterdir()) if client.source else client.place
    with log.open("w") as out:
        process = subprocess.Popen(
            [*isolation(), "bash", "-c", command],
            cwd=folder,
            env=env,
            stdout=out,
            stderr=out,
            stdin=subprocess.DEVNULL,
            start_new_session=True,
        )
        try:
            good = process.wait(LIMIT_S) == 0
        except subprocess.TimeoutExpired:
            good = False
            out.write(f"\nended after {LIMIT_S} s\n")
        finally:
            end_group(process)
    if report.exists():
        passed, failed = tests(report)
    else:
        passed, failed = Counter([name] * good), Counter([name] * (not good))
    return Result(passed, failed, *operations(trace))


def end_group(process: subprocess.Popen[bytes]) -> None:
    """Ends the command and what it has left behind."""
    try:
        os.killpg(process.pid, signal.SIGKILL)
    except ProcessLookupError:
        pass
    process.wait()


def tests(report: Path) -> tuple[Counter[str], Counter[str]]:
    """Those that passed and those that failed, by pytest's report."""
    passed: Counter[str] = Counter()
    failed: Counter[str] = Counter()
    for test in ElementTree.parse(report).iter("testcase"):
        outcome = {child.tag for child in test}
        if outcome & {"failure", "error"}:
            failed[f"{test.get('classname')}.{test.get('name')}"] += 1
        elif "skipped" not in outcome:
            passed[f"{test.get('classname')}.{test.get('name')}"] += 1
    return passed, failed


def operations(trace: Path) -> tuple[int, int]:
    """Counts the collectives and the sends in the ranks' traces (src/diag/trace_form.h)."""
    operation, send = 1, 14  # an event's kind; HKI_SEND, after the collectives
    collectives = sends = 0
    for file in trace.glob("*.hktrace"):
        data = file.read_bytes()
        head, event, ranks = struct.unpack_from("<8x2I36xI", data)
        if ranks > 1:
            for at in range(head, len(data) - event + 1, event):
                kind, op, size = struct.unpack_from("<2B46xQ", data, at)
                collectives += kind == operation and op < send
                sends += kind == operation and op == send and size > SETUP_BYTES
    return collectives, sends


# ---- All of them


def compare(client: Client, name: str, command: str, quick: bool) -> tuple[bool, str]:
    """Runs it, if ``quick`` on hocket alone. Returns if all is well, and a row of the table."""
    gloo = None if quick else run(client, name, "gloo", command)
    hocket = run(client, name, "hocket", command)
    bad = hocket.failed if gloo is None else gloo.passed - hocket.passed
    faults = [f"FAILED {test}" for test in sorted(bad) if test.split(".")[-1] not in client.but]
    if not hocket.passed:
        faults.append("FAILED: nothing passed")
    if not hocket.collectives and not hocket.sends:
        faults.append("FAILED: hocket served no collective and no large send")
    served = f"{hocket.collectives} collectives, {hocket.sends} large sends"
    print(f"{client.program}, {name}: {hocket}, {served}", flush=True)
    if faults:
        log = log_of(client, name, "hocket")
        print(*faults, f"The end of {log}:", log.read_text()[-4000:], sep="\n", flush=True)
    count = hocket.collectives or f"none; {hocket.sends} large sends"
    row = f"| {client.program} | {name} | {gloo} | {hocket} | {count} |"
    return not faults, row


def write(rows: list[str]) -> None:
    """Into the table that ends the page, in place of rows of the same program and workload."""
    text, line, table = PAGE.read_text().partition("|--:|\n")
    latest = {(row.split()[1], row.split("|")[2]): row for row in table.splitlines() + rows}
    PAGE.write_text(text + line + "\n".join(sorted(latest.values())) + "\n")


def main() -> int:
    p = argparse.ArgumentParser(description="Programs that know gloo only, on hocket")
    p.add_argument("build", type=Path)
    p.add_argument("--only", default="", help="names of clients, as lightning_digits")
    p.add_argument("--shard", type=shard, default="1/1", metavar="K/N", help="every Nth command")
    either = p.add_mutually_exclusive_group()
    either.add_argument("--quick", action="store_true", help="a sample, on hocket alone")
    either.add_argument("--write", action="store_true", help="update bench/frameworks.md")
    either.add_argument("--install", action="store_true", help="only create the environments")
    a = p.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that end_group is called

    known = find(a.build.resolve())
    names = [name for name, client in known.items() if client.quick or not a.quick]
    if a.only:
        if unknown := set(a.only.split(",")) - set(names):
            p.error(f"--only {','.join(sorted(unknown))}: use {', '.join(names)}")
        names = [name for name in names if name in a.only.split(",")]
    elif a.quick:
        names = sample(names, SAMPLED_CLIENTS, "clients")

    runs = [(known[n], run) for n in names for run in (known[n].quick if a.quick else known[n].run)]
    results = []
    for client in (known[name] for name in names):
        commands = client.quick if a.quick else client.run
        commands = {name: commands[name] for owner, name in runs[a.shard] if owner is client}
        if not commands:
            continue
        client.install()
        if a.install:
            continue
        client.fetch()
        results += [compare(client, name, command, a.quick) for name, command in commands.items()]
    if a.install:
        return 0
    if a.write:
        write([row for _, row in results])
    passed = sum(good for good, _ in results)
    print(f"{passed} passed, {len(results) - passed} failed")
    return 0 if results and passed == len(results) else 1


if __name__ == "__main__":
    sys.exit(main())
