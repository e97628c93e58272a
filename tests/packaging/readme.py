#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Runs the manual's code blocks in a copy of the sources, after `make` and `make python`.

It takes all of README.md, which installs hocket, then each guide up to its first section.
A block that starts with a file name in a comment is saved, and a later command must use it.
Each line of a shell block must succeed, and print TEXT if it ends in "# prints TEXT". A make
command is not run again, but must be a stage in .ci/run. A `text` block shows output.
Any other block is an error.

usage: readme.py BUILD [PAGE...]
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import venv
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
README = ROOT / "README.md"
# These need more than BUILD has: see the suites clusters, jax, gpu, rdma and torchft.
TESTED_ELSEWHERE = {"kubernetes", "mpi", "ray", "slurm", "jax", "gpu", "rdma", "torchft"}
TESTED_ELSEWHERE |= {"monitoring", "spot-hosts"}  # by the suites of those names
NEEDS_OTHER_SOFTWARE = {"beside-nccl"}  # its last section says what has run


def run(line: str, work: Path) -> None:
    """Checks one shell line, and exits if it fails."""
    print(f"$ {line}", flush=True)
    command, _, comment = (part.strip() for part in line.partition(" #"))
    if command.split()[0] == "make":
        stages = (ROOT / ".ci/run").read_text()
        # CI divides the tests of `make check` between two stages, by CTEST_FLAGS.
        pattern = r"""^stage \w+ ['"](.*?)(?: CTEST_FLAGS=.*)?['"]$"""
        if command not in re.findall(pattern, stages, re.M):
            sys.exit("FAIL: no stage in .ci/run has this command")
        return
    result = subprocess.run(
        ["bash", "-eo", "pipefail", "-c", command], cwd=work, stdout=subprocess.PIPE, text=True
    )
    expected = comment.partition("prints ")[2]
    if result.returncode or expected not in result.stdout:
        sys.exit(f"FAIL: exit code {result.returncode}, output:\n{result.stdout}")


def check(page: str, work: Path) -> None:
    """Saves the programs and runs the commands, in page order."""
    blocks = re.findall(r"^ *```(.*)\n((?:.*\n)*?) *```", page, re.M)
    if not blocks:
        sys.exit("FAIL: the page has no code blocks")
    unused: set[str] = set()
    for language, code in blocks:
        if name := re.match(r"(?://|#) (\w+\.(?:c|py|sh))\n", code):
            (work / name[1]).write_text(code)
            unused.add(name[1])
        elif language == "sh":
            for line in filter(str.strip, code.replace("\\\n", "").splitlines()):
                run(line, work)
                unused -= set(line.split())
        elif language != "text":
            sys.exit(f"FAIL: neither shell commands nor a named program:\n{code}")
    if unused:
        sys.exit(f"FAIL: no command uses {', '.join(sorted(unused))}")


def check_readme(build: Path, work: Path) -> None:
    """Runs it in the empty environment around `work`. pip takes the same PyTorch as BUILD has."""
    (info,) = build.glob("venv/lib/*/site-packages/torch-*.dist-info")
    (constraints := work.parent / "constraints.txt").write_text(info.stem.replace("-", "=="))
    os.environ["PIP_CONSTRAINT"] = str(constraints)
    os.environ["PATH"] = f"{work.parent}/bin:{os.environ['PATH']}"
    check(README.read_text(), work)
    run(f"command -v torchrun # prints {work.parent}/bin", work)
    packages = str(next(work.parent.glob("lib/*/site-packages")))
    shutil.copytree(f"{packages}/hocket", work.parent / "installed/hocket")
    run("pip uninstall -y hocket", work)
    run("torchrun --nproc-per-node 2 examples/plain_ddp.py # prints ms per step", work)
    os.environ["PYTHONPATH"] = str(work.parent / "installed")  # BUILD's hocket may be older


def check_guides(pages: list[Path], build: Path, work: Path) -> None:
    """Runs the opening of each page, in a home folder that cannot hold the user's secret."""
    os.environ.setdefault("XDG_CACHE_HOME", str(Path.home() / ".cache"))
    os.environ["HOME"] = str(work.parent)
    os.environ["PATH"] = f"{build}/bin:{build}/venv/bin:{os.environ['PATH']}"
    for page in pages:
        print(f"# {page.name}", flush=True)
        check(page.read_text().partition("\n## ")[0], work)


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    build = Path(sys.argv[1]).resolve()
    excluded = TESTED_ELSEWHERE | NEEDS_OTHER_SOFTWARE
    guides = [p for p in sorted(ROOT.glob("docs/guides/*.md")) if p.stem not in excluded]
    pages = [Path(p).resolve() for p in sys.argv[2:]]
    pages = pages or [README, ROOT / "docs/concepts.md", *guides]
    os.environ["RES_OPTIONS"] = "timeout:1 attempts:1"  # see scripts/python_env.sh
    os.environ["SKBUILD_CMAKE_BUILD_TYPE"] = "None"  # unoptimized, so that pip compiles quickly
    os.environ.pop("HOCKET_LIBRARY", None)
    os.environ.pop("PYTHONPATH", None)
    with tempfile.TemporaryDirectory() as folder:
        venv.create(folder, with_pip=True)
        work = Path(folder) / "hocket"
        shutil.copytree(ROOT, work, ignore=shutil.ignore_patterns(".*", "build", "build-*"))
        (work / "build").symlink_to(build)
        if README in pages:
            check_readme(build, work)
        check_guides([page for page in pages if page != README], build, work)


if __name__ == "__main__":
    main()
