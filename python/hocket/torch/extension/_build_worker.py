# SPDX-License-Identifier: Apache-2.0
"""Compiles the extension in a process that outlives the rank that starts it.

Usage: _build_worker.py FOLDER TARGET LOG COMMAND...

COMMAND writes FOLDER/all.so, which becomes TARGET. If it fails, LOG gets its output. Meanwhile
FOLDER/heartbeat names this process and keeps changing. At the end FOLDER is removed. This runs as a
script, and imports only the standard library.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import os
import shlex
import shutil
import struct
import subprocess
import sys
from pathlib import Path

HEARTBEAT_SECONDS = 0.25
_MARKER, _DIGEST_BYTES = b"hocket extension sha256:", 32
_PT_LOAD, _PT_DYNAMIC = 1, 2
# Reserves room for the digest among the loaded data, where `strip` leaves it alone.
DIGEST_SOURCE = (
    'extern "C" [[gnu::visibility("default")]] const char '
    f'hocket_digest[{len(_MARKER) + _DIGEST_BYTES}] = "{_MARKER.decode()}";\n'
)


def _digest(content: bytes) -> tuple[slice, bytes]:
    """Returns where the digest of an ELF64 file belongs, and its value. Raises ValueError.

    It covers what is loaded, apart from itself and the header fields that `strip` rewrites.
    """
    start = content.index(_MARKER) + len(_MARKER)
    place = slice(start, start + _DIGEST_BYTES)
    blank = memoryview(content[:start] + bytes(_DIGEST_BYTES) + content[place.stop :])
    digest = hashlib.sha256(blank[:32])
    try:
        table, size, count = struct.unpack_from("<32xQ14xHH", content)
        segments = [struct.unpack_from("<II5Q", content, table + i * size) for i in range(count)]
    except (struct.error, OverflowError) as error:
        raise ValueError(error) from None
    for kind, flags, offset, address, _, file_bytes, memory_bytes in segments:
        if kind in (_PT_LOAD, _PT_DYNAMIC):
            if offset + file_bytes > len(content):
                raise ValueError("a segment is truncated")
            digest.update(repr((kind, flags, address, memory_bytes)).encode())
            digest.update(blank[max(offset, table + count * size) : offset + file_bytes])
    return place, digest.digest()


def is_intact(content: bytes) -> bool:
    """Checks a binary's digest. Loading a truncated one would crash."""
    try:
        place, digest = _digest(content)
    except ValueError:
        return False
    return content[place] == digest


def add_digest(binary: Path) -> None:
    """Raises OSError unless the file is a complete extension."""
    with binary.open("r+b") as file:
        try:
            place, digest = _digest(file.read())
        except ValueError:
            raise OSError("the compiler's output is not a complete library") from None
        file.seek(place.start)
        file.write(digest)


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
        add_digest(binary)
        binary.chmod(0o755)
        binary.replace(target)
    except OSError as error:
        if folder.exists():  # else another process has taken over
            write_log(log, command, str(error))
    if folder.exists():  # renamed first, so that no waiter sees a lock that is half removed
        shutil.rmtree(folder.rename(f"{folder}.{os.getpid()}"), ignore_errors=True)


if __name__ == "__main__":
    with contextlib.suppress(OSError):  # the OOM killer takes the compiler before any rank
        Path("/proc/self/oom_score_adj").write_text("1000")
    main(Path(sys.argv[1]), Path(sys.argv[2]), Path(sys.argv[3]), sys.argv[4:])
