# SPDX-License-Identifier: Apache-2.0
"""Commands, flags, environment variables and JSON keys that scripts rely on."""

from __future__ import annotations

import json
import re
from pathlib import Path

from releases import Release

PERF = ["-n", 2, "-b", "1K", "-e", "1K"]


def flags(release: Release, command: str) -> set[str]:
    return set(re.findall(r"\[(--[a-z-]+|-\w(?= ))", release.hocket(command, "--usage")))


def test_flags(old: Release, new: Release) -> None:
    commands = set(re.findall(r"  hocket ([a-z]+)", old.hocket("--help"))) | {"trace"}
    assert "plan" in commands and "--ranks" in flags(old, "plan")
    for command in commands:
        assert flags(old, command) <= flags(new, command), command


def test_variables(old: Release, new: Release) -> None:
    before, after = (set(re.findall(r"HOCKET_\w+", r.hocket("info", "env"))) for r in (old, new))
    assert "HOCKET_ALGO" in before
    assert before - after <= {"HOCKET_LIBSODIUM", "HOCKET_COPY_PROFILE"}


def test_values_of_variables(old: Release, new: Release) -> None:
    settings = """
        ALGO=all_reduce:ring,broadcast:binomial TRANSPORT=shm TRANSPORT=tcp EXECUTOR=inline
        EXECUTOR=event DETERMINISM=strict ISA=ref SLOTS=2 SLOT_BYTES=4096 TIMEOUT=2m TIMEOUT=1e2
        TIMEOUT=0.5h STALL=300ms PACE=125M PACE=1gbit SOCKETS=4 SOCKBUF=65536 STATS=0 STATS=1
        DEBUG=VERSION DEBUG_SUBSYS=^NET SOCKET_IFNAME==lo SOCKET_IFNAME=127.0.0.0/8
        ALGO=^ring HEARTBEAT_TIMEOUT=off WIRE=auto TUNE=off SINGLE_COPY=off
    """
    binary = old.compile("binary", old.source / "examples/all_reduce.c")
    for setting in settings.split():
        for release in old, new:
            release.launch("env", f"HOCKET_{setting}", binary)


def test_algorithm_overrides(old: Release, new: Release) -> None:
    for text in "ring,direct", "all_reduce:direct,ring", "^one_shot":
        before, after = (
            re.findall(
                r"\n +1024 .* (\w+)", r.hocket("perf", "all_reduce", *PERF, HOCKET_ALGO=text)
            )
            for r in (old, new)
        )
        assert before and before == after, text


def keys(value: object, path: str = "") -> set[str]:
    if isinstance(value, dict):
        return {path}.union(*(keys(v, f"{path}.{key}") for key, v in value.items()))
    if isinstance(value, list):
        return {path}.union(*(keys(v, f"{path}[]") for v in value))
    return {path}


def test_json_keys(old: Release, new: Release) -> None:
    for arguments in ["all_reduce"], ["send_recv", "--matrix"], ["init"]:
        old.hocket("perf", *arguments, *PERF, "--json", "old")
        new.hocket("perf", *arguments, *PERF, "--json", "new")
        before, after = (keys(json.loads(Path(name).read_text())) for name in ("old", "new"))
        assert before <= after
