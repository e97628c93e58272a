# SPDX-License-Identifier: Apache-2.0
"""Compiles the extension in a process that outlives the rank that starts it.

Usage: _build_worker.py FOLDER TARGET LOG COMMAND...

COMMAND writes FOLDER/all.so, which becomes TARGET. If it fails, LOG gets its output. Meanwhile
FOLDER/heartbeat names this process and keeps changing. At the end FOLDER is removed. This runs as a
script, and imports only the standard library.
"""

from __future__ import annotations

import hashlib
import itertools
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

HEARTBEAT_SECONDS = 0.25


def write_log(log: Path, command: list[str], output: str) -> None:
    """Writes it atomically, since waiting ranks read the cause as soon as it appears."""
    draft = log.with_suffix(f".{os.urandom(4).hex()}")
    try:
        draft.write_text(f"{shlex.join(command)}\n{output}\n", "utf-8", errors="replace")
        draft.replace(log)
    finally:
        draft.unlink(missing_ok=True)


def compile_with_heartbeat(folder: Path, command: list[str]) -> None:
    """Raises OSError if the compiler fails, or if another process has removed the folder."""
    environment = {**os.environ, "TMPDIR": str(folder), "LC_ALL": "C"}  # its errors are parsed
    # On a full disk, a file would lose the message that says so.
    compiler = subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=environment
    )
    try:
        for count in itertools.count():
            (folder / "heartbeat").write_text(f"pid {os.getpid()} on {os.uname()[1]}\n{count}\n")
            has_ended = compiler.poll() is not None
            try:
                output = compiler.communicate(timeout=HEARTBEAT_SECONDS)[0]
                break
            except subprocess.TimeoutExpired as expired:
                if has_ended:  # a child of the compiler still holds the pipe
                    output = expired.output or b""
                    break
    finally:
        compiler.kill()
    if compiler.returncode:
        raise OSError(f"{output.decode(errors='replace')}exit code {compiler.returncode}")


def main(folder: Path, target: Path, log: Path, command: list[str]) -> None:
    binary = folder / "all.so"
    try:
        compile_with_heartbeat(folder, command)
        with binary.open("r+b") as file:
            file.write(hashlib.sha256(file.read()).digest())
        binary.chmod(0o755)
        binary.replace(target)
    except OSError as error:
        if folder.exists():  # else another process has taken over
            write_log(log, command, str(error))
    if folder.exists():  # renamed first, so that no waiter sees a lock that is half removed
        shutil.rmtree(folder.rename(f"{folder}.{os.getpid()}"), ignore_errors=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), Path(sys.argv[3]), sys.argv[4:])
