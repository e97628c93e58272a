# SPDX-License-Identifier: Apache-2.0
"""Tests the plugin once per installation, in a process of its own, which may crash."""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import subprocess
import sys
import time
from pathlib import Path

from .._library import library
from . import _private

_TIMEOUT_S = 90  # JAX's processes wait 2 minutes for each other
_FAILURE_KEPT_S = 60  # for the host's other processes; its cause may be temporary
_PASSED, _FAILED = "passed", "failed: "


def _cache_file() -> Path:
    files = [Path(library().path), Path(str(library().binding.__file__)), *_private.files()]
    files += sorted(Path(__file__).parent.glob("*.py"))
    stamps = [(str(file), file.stat().st_size, file.stat().st_mtime_ns) for file in files]
    key = hashlib.sha256(repr((_private.VERSIONS, stamps)).encode()).hexdigest()[:32]
    return Path(os.getenv("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "hocket", "jax", key)


def _run() -> str:
    settings = ("HOCKET_", "JAX_", "XLA_", "PJRT_")
    variables = {name: text for name, text in os.environ.items() if not name.startswith(settings)}
    variables.update(
        HOCKET_JAX="force",
        HOCKET_LIBRARY=library().path,
        HOCKET_FLIGHT_RECORDER="off",
        JAX_PLATFORMS="cpu",
        JAX_NUM_CPU_DEVICES="4",
        JAX_TRACEBACK_FILTERING="off",
    )
    code = "import sys; sys.path = sys.argv[1:]; import hocket.jax._checks as c; c.main()"
    try:
        done = subprocess.run(
            [sys.executable, "-c", code, *sys.path],
            env=variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            timeout=_TIMEOUT_S,
        )
    except subprocess.TimeoutExpired:
        return f"it took more than {_TIMEOUT_S} s"
    except OSError as error:
        return str(error)
    if not done.returncode and _PASSED in done.stdout:
        return _PASSED
    return done.stderr.strip().rpartition("\n")[2] or f"exit code {done.returncode}"


def _verdict() -> str:
    verdict = ""
    with contextlib.suppress(OSError):  # without a cache, each start runs the test
        path = _cache_file()
        if path.exists() and path.read_bytes() == _PASSED.encode():  # it may be read-only
            return _PASSED
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("a+", errors="replace") as file:
            deadline = time.monotonic() + _TIMEOUT_S
            while time.monotonic() < deadline:
                with contextlib.suppress(BlockingIOError):
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                time.sleep(0.05)
            file.seek(0)
            verdict = text if (text := file.read()) == _PASSED else text.partition(_FAILED)[2]
            if not verdict or abs(time.time() - path.stat().st_mtime) > _FAILURE_KEPT_S:
                verdict = _run()
                file.truncate(0)
                file.write(verdict if verdict == _PASSED else _FAILED + verdict)
    return verdict or _run()


def failure() -> str | None:
    """Returns why the self-test has failed, if it has."""
    if getattr(sys, "frozen", False) or not sys.executable:
        return None  # there is no interpreter to start
    return None if (verdict := _verdict()) == _PASSED else verdict
