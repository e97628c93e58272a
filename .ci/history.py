# SPDX-License-Identifier: Apache-2.0
"""What has changed, according to git, and what has passed, according to the stored verdicts."""

from __future__ import annotations

import hashlib
import os
import re
import subprocess
import time
from pathlib import Path
from typing import NamedTuple

from config import Job

FULL_VERDICTS = ".ci/verdicts"
RELEASE_VERDICTS = ".ci/release-verdicts"
HEADER = "# Written by .ci/run: name, hash of its command and paths, result, seconds, UTC\n"
CODE = [".", ":!docs", ":!*.md", ":!.ci", ":!.github"]
RECENT_HOURS = 4
FAILED_BEFORE, NEVER_RUN = "failed last time", "never run"


def git(*arguments: str, check: bool = True) -> str:
    done = subprocess.run(["git", *arguments], capture_output=True)
    if check and done.returncode:
        raise ValueError(f"git {arguments[0]}: {os.fsdecode(done.stderr).strip()}")
    return os.fsdecode(done.stdout).rstrip("\n")


def files(command: list[str], paths: list[str]) -> list[str]:
    """Leaves out the verdicts. Naming them to git keeps the paths from having a common prefix,
    with which git 2.39 misapplies exclusions."""
    names = git(*command, "-z", "--", *paths, FULL_VERDICTS).split("\0")[:-1]
    return [name for name in names if name not in (FULL_VERDICTS, RELEASE_VERDICTS)]


def changed_files(base: str, paths: list[str]) -> list[str]:
    """Includes changes that are not committed."""
    new = files(["ls-files", "--others", "--exclude-standard"], paths)
    return files(["diff", "--name-only", "--no-renames", base], paths) + new


def default_base() -> str:
    """Returns the revision after which changes count as recent."""
    for branch in "@{upstream}", "origin/HEAD":
        pushed = git("merge-base", "HEAD", branch, check=False)
        if pushed and changed_files(pushed, ["."]):
            return pushed
    # A fresh clone does not show where the last push began.
    newest = time.time() if changed_files("HEAD", ["."]) else git("log", "-1", "--format=%ct")
    limit = int(newest) - 3600 * RECENT_HOURS
    older = git("rev-list", "-1", "--first-parent", f"--min-age={limit}", "HEAD")
    return older or git("hash-object", "-t", "tree", os.devnull)


def input_hash(paths: list[str], command: str = "") -> str:
    digest = hashlib.sha256(command.encode())
    names = files(["ls-files", "--cached", "--others", "--exclude-standard"], paths)
    for name in filter(os.path.isfile, sorted(names)):
        content = Path(name).read_bytes()
        digest.update(repr((name, os.access(name, os.X_OK), len(content))).encode() + content)
    return digest.hexdigest()[:16]


class Verdict(NamedTuple):
    inputs: str  # in the sampled tier, followed by "_" and the hash of all code
    result: str
    seconds: str
    date: str


def text_of(verdicts: dict[str, Verdict]) -> str:
    rows = sorted(verdicts.items())
    return HEADER + "".join("{:20} {} {} {:>5} {}\n".format(name, *fields) for name, fields in rows)


class Verdicts:
    """The last verdict of each job, compared with its inputs at the start of this run.

    Those of the full tier are in the repository, so that another machine can resume. Those of the
    sampled tier are in the user's cache, so that they outlast a clone. A release copies them
    into the repository.
    """

    def __init__(self, jobs: list[Job], full: bool) -> None:
        cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
        self.file = Path(FULL_VERDICTS) if full else cache / "hocket-ci/verdicts"
        self.inputs = {job.name: input_hash(job.paths, job.command) for job in jobs}
        self.code = "" if full else input_hash(CODE)
        self.last = self._read()

    def _read(self) -> dict[str, Verdict]:
        """Ignores damaged lines. Where a merge has left two verdicts, the newer one counts."""
        sources = [Path(RELEASE_VERDICTS), self.file] if self.code else [self.file]
        text = "\n".join(file.read_text("utf-8", "replace") for file in sources if file.exists())
        rows = re.findall(r"^(\S+) +(\w+) +(passed|failed) +(\d+) +(\S+)$", text, re.M)
        rows.sort(key=lambda row: row[-1])
        return {name: Verdict(*fields) for name, *fields in rows if name in self.inputs}

    def why_pending(self, job: Job, on_all_code: bool) -> str:
        """Returns an empty string if the job has passed on the present inputs."""
        last = self.last.get(job.name)
        if not last:
            return NEVER_RUN
        if last.result == "failed":
            return FAILED_BEFORE
        inputs, _, code = last.inputs.partition("_")
        is_current = inputs == self.inputs[job.name] and (code == self.code or not on_all_code)
        return "" if is_current else "changed since it passed"

    def save_for_release(self) -> None:
        Path(RELEASE_VERDICTS).write_text(text_of(self._read()))

    def store(self, job: Job, passed: bool, seconds: int) -> None:
        inputs = self.inputs[job.name]
        if passed and inputs != input_hash(job.paths, job.command):
            print(f"=== {job.name}: its paths changed during the run, so the pass is not stored")
            return
        if self.code and self.code == input_hash(CODE):
            inputs += f"_{self.code}"
        date = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime())
        new = Verdict(inputs, "passed" if passed else "failed", str(seconds), date)
        partial = self.file.with_suffix(f".{os.getpid()}")
        try:
            self.file.parent.mkdir(parents=True, exist_ok=True)
            partial.write_text(text_of(self._read() | {job.name: new}))
            partial.replace(self.file)
        except OSError as error:
            print(f"=== {job.name}: the verdict is not stored: {error}")
