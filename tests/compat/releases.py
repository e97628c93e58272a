# SPDX-License-Identifier: Apache-2.0
"""Builds earlier releases from the git history, and runs programs against any release."""

from __future__ import annotations

import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
COMMITS = {
    "0.1": "420d4a1",
    "0.2": "13db3b5",
    "0.3": "51d4faa",
    "0.4": "eed77bf5",
    "0.5": "b865d0c8",
    "0.6": "6a6d8e77",
    "0.7": "fe1826b2",
    "0.8": "e6895467",
    "0.9": "8f134f1f",
}
LAST = list(COMMITS)[-1]


def run(*command: object, **variables: object) -> str:
    """Runs a command with extra environment variables. Returns its output; raises if it fails."""
    words = [str(word) for word in command]
    env = {**os.environ, **{name: str(value) for name, value in variables.items()}}
    done = subprocess.run(words, env=env, capture_output=True, text=True, timeout=900, check=False)
    assert done.returncode == 0, f"{' '.join(words)}\n{done.stdout}{done.stderr}"
    return done.stdout


@dataclass(frozen=True)
class Release:
    version: str
    source: Path
    build: Path

    @property
    def command(self) -> Path:
        return self.build / "bin/hocket"

    @property
    def library(self) -> Path:
        return self.build / "libhocket.so"

    @property
    def env(self) -> dict[str, object]:
        """The variables that make C and Python programs load this release."""
        return {
            "LD_LIBRARY_PATH": self.build,
            "HOCKET_LIBRARY": self.library,
            "PYTHONPATH": self.source / "python",
        }

    def hocket(self, *arguments: object, **variables: object) -> str:
        return run(self.command, *arguments, **{**self.env, **variables})

    def launch(self, *program: object, per_host: int = 2, **variables: object) -> str:
        """Runs two ranks, on two emulated hosts if per_host is 1."""
        return self.hocket("run", "-n", 2, "--hosts-of", per_host, "--", *program, **variables)

    def compile(self, output: str, *arguments: object) -> Path:
        """Compiles with this release's headers and links its shared library, without an rpath."""
        flags = ["-D_GNU_SOURCE", "-Wall", "-Werror", f"-I{self.source}/include"]
        libraries = [f"-L{self.build}", "-lhocket", "-lm", "-lpthread"]
        run("cc", *flags, *arguments, "-o", output, *libraries)
        return Path(output).resolve()


def build_release(version: str, cache: Path) -> Release:
    """Builds a release without optimization, unless the cache has it."""
    commit = COMMITS[version]
    source = cache / commit
    release = Release(version, source, source / "build")
    if (source / "built").exists():
        return release
    shutil.rmtree(source, ignore_errors=True)
    source.mkdir(parents=True)
    try:
        run("git", "-C", ROOT, "archive", "-o", source / "source.tar", commit)
    except AssertionError as error:
        raise RuntimeError(f"commit {commit} is missing: run `git fetch --unshallow`") from error
    run("tar", "-C", source, "-xf", source / "source.tar")
    options = ["-DBUILD_TESTING=OFF", "-DCMAKE_BUILD_TYPE=Debug", "-DCMAKE_C_FLAGS_DEBUG=-O0"]
    run("cmake", "-S", source, "-B", release.build, "-G", "Ninja", *options)
    rules = release.build / "build.ninja"  # 0.1 compiles its kernels with -O3 even here
    rules.write_text(rules.read_text().replace(" -O3", ""))
    run("ninja", "-C", release.build, "libhocket.so", "hocket_command")
    (source / "built").touch()
    return release
