# SPDX-License-Identifier: Apache-2.0
"""Commands refuse large and foreign files early, and read a capture in any form of XML."""

from __future__ import annotations

import os
import random
import re
import shlex
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from flight_jobs import HOCKET, SCRIPTED_RANK

GOLDEN = Path(__file__).parents[1] / "golden/topo/two_packages"
XML = GOLDEN.with_suffix(".xml").read_text()
H = shlex.quote(str(HOCKET))
PLAN = f"{H} plan all_reduce ring --ranks 2"


@pytest.fixture(autouse=True)
def in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOCKET_LIBIBVERBS", "off")


def shell(script: str, code: int = 0) -> str:
    """Returns all output, after checking that no process has needed much memory."""
    with subprocess.Popen(
        ["bash", "-c", script], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
        assert process.stdout
        output = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    assert os.waitstatus_to_exitcode(status) == code, output
    assert usage.ru_maxrss < 300 << 10, output  # with room for a sanitizer
    return output


@pytest.mark.parametrize("command", ["plan --check", "show", "topo --from"])
@pytest.mark.parametrize(
    "source", ["zeros", "<(yes a line | head -c 1G)", "<(head -c 1G /dev/zero)", "large", "."]
)
def test_foreign_input(command: str, source: str) -> None:
    output = shell(f"truncate -s 60M zeros; truncate -s 9G large; {H} {command} {source}", 2)
    cause = {"large": "the limit for", ".": "Is a directory"}.get(source, "line 1")
    assert cause in output and len(output.splitlines()) == 1


@pytest.mark.parametrize(
    ("source", "cause"),
    [
        (f"{PLAN}; yes a line", "line 1[0-9]: "),
        (f"{PLAN}; cat /dev/zero", "line 1[0-9]: "),
        (f'yes "$({PLAN})"', "two plans of rank 0"),
        ("yes '# a comment'", "no plan here"),
    ],
)
def test_input_that_only_starts_like_a_plan(source: str, cause: str) -> None:
    assert re.search(cause, shell(f"({source}) | head -c 1G | {H} plan - --check", 2))


def test_a_large_plan_opens() -> None:
    """The first check of the text falls on each kind of line in turn."""
    plan = shell(f"{PLAN} --chunk 64")
    first, _, second = plan.partition("\n\n")
    for cut in range(0, len(second), 15):
        padding = "#" * ((8 << 20) - len(first) - cut - 2)
        Path("plan").write_text(f"{first}\n{padding}\n{second}")
        assert "proven" in shell(f"{H} plan plan --check")


def test_traces_and_records() -> None:
    job = f"{H} run -n 1 -- {shlex.quote(str(SCRIPTED_RANK))} barrier"
    shell(f"HOCKET_TRACE=t {job}; HOCKET_FLIGHT_RECORDER=r {job} sigkill", 137)
    foreign = "truncate -s 1G t/a.hktrace; truncate -s 65G t/b.hktrace; mkfifo t/c.hktrace"
    for command in "trace", "doctor":
        output = shell(f"{foreign}; {H} {command} t; rm t/?.hktrace")
        for cause in "not a trace", "limit of 64 GiB", "not a regular file":
            assert cause in output
    assert "is a file: give the folder" in shell(f"{H} trace t/*.hktrace", 2)
    assert "wrong place" in shell(f"truncate -s 1G t/*; {H} trace t", 2)
    assert "limit of 1 MiB" in shell(f"truncate -s 1G r/*; {H} why r", 2)


def test_tune_files() -> None:
    assert "limit is 1 MiB" in shell(f"truncate -s 1G big; HOCKET_TUNE=big {H} info tune")
    assert "not a regular file" in shell(f"HOCKET_TUNE=/dev/zero {H} info tune")
    output = shell(f"yes buy milk | head -n 9999 > notes; HOCKET_TUNE=notes {H} info tune")
    assert "is it a tune file?" in output and len(output.splitlines()) < 20


@pytest.mark.parametrize(("size", "cause"), [(3 << 20, "too large"), (4096, "not a tune file")])
def test_tune_does_not_advise_removing_a_foreign_file(size: int, cause: str) -> None:
    Path("data").write_bytes(data := random.Random(0).randbytes(size))
    output = shell(f"HOCKET_TUNE=data {H} tune -n 2", 2)
    assert cause in output and "remove" not in output and len(output.splitlines()) == 1
    assert Path("data").read_bytes() == data


FORMS: dict[str, Callable[[str], bytes]] = {
    "single quotes": lambda text: text.replace('"', "'").encode(),
    "wrapped": lambda text: re.sub(r'" (\w+)="', r'"\r\n\t\1 = "', text).encode("utf-8-sig"),
    "UTF-16": lambda text: text.replace("UTF-8", "UTF-16").encode("utf-16"),
    "comment": lambda text: text.replace("<info", '<!-- <object type="PU"/> --><info').encode(),
    "references": lambda text: text.replace('"Core"', '"&#x43;ore"').encode(),
    "large": lambda text: text.replace("</topology>", " " * (9 << 20) + "</topology>").encode(),
}


@pytest.mark.parametrize("form", FORMS)
def test_forms_of_a_capture(form: str) -> None:
    Path("capture").write_bytes(FORMS[form](XML))
    drawing = shell(f"{H} topo --from capture --capture copy; {H} topo --from <(cat copy)")
    assert drawing == GOLDEN.with_suffix(".txt").read_text()


BAD_CAPTURES = {
    "cut off": XML[: XML.index("\n", len(XML) // 2)],
    "mismatched tag": XML.replace("</object>", "", 1),
    "junk after": XML + XML,
    "is empty": "",
    "no <topology>": "<svg><object type='Machine'/></svg>",
    "no <object>": "<topology/>",
    "nested": "<object>" * 99,
    "131072": "<object>" + "<info/>" * (1 << 17),
}


@pytest.mark.parametrize("cause", BAD_CAPTURES)
def test_a_bad_capture(cause: str) -> None:
    Path("capture").write_text(BAD_CAPTURES[cause])
    assert cause in shell(f"{H} topo --from capture", 2)


@pytest.mark.parametrize("encoding", ["utf8", "utf-8-sig", "utf-16-be"])
def test_an_unknown_encoding(encoding: str) -> None:
    Path("capture").write_text(XML.replace("UTF-8", encoding), encoding)
    assert 'save it as UTF-8, with encoding="UTF-8"' in shell(f"{H} topo --from capture", 2)


def test_only_captures_need_expat() -> None:
    drawing = shell(f"{H} topo")
    Path("libexpat.so.1").touch()
    assert shell(f"LD_LIBRARY_PATH=. {H} topo --capture capture; {H} topo --from capture") in (
        drawing,
        drawing.partition("\n")[0] + "\n" + drawing,
    )
    assert shell(f"LD_LIBRARY_PATH=. {H} topo") == drawing
    assert "Debian: libexpat1" in shell(f"LD_LIBRARY_PATH=. {H} topo --from capture", 2)


@pytest.mark.parametrize(
    "command",
    [
        *("plan --check", "plan a b", "show", "topo --from", "trace", "trace a", "doctor"),
        *("doctor a", "doctor -n 2", "why", "why a", "tune --file"),
    ],
)
def test_names_are_escaped(command: str) -> None:
    Path(name := "a\x1b[2J\nb.c").write_text("text")
    output = shell(f"{H} {command} {shlex.quote(name)}", 2)
    assert "a\\x1b[2J\\nb.c" in output and "\x1b" not in output
