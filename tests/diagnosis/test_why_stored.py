# SPDX-License-Identifier: Apache-2.0
"""`hocket why` on the records of ended jobs, each named after its finding in tools/why/cause.h.

To add a job, pack its records with `tar cJf NAME.tar.xz *.hkflight`, and extend answers.json.
"""

import json
import subprocess
import tarfile
from pathlib import Path

import pytest
from flight_jobs import HOCKET

JOBS = Path(__file__).with_name("ended_jobs")
ANSWERS = json.loads((JOBS / "answers.json").read_text())


def why(name, folder, *options):
    with tarfile.open(JOBS / f"{name}.tar.xz") as archive:
        for record in archive:
            (folder / record.name).write_bytes(archive.extractfile(record).read())
    return subprocess.check_output([HOCKET, "why", *options, folder], text=True)


@pytest.mark.parametrize("name", ANSWERS)
def test_the_answer_stays_the_same(name, tmp_path):
    (answer,) = json.loads(why(name, tmp_path, "--json"))["jobs"]
    assert {key: answer[key] for key in ANSWERS[name]} == ANSWERS[name]
    text = why(name, tmp_path)
    assert text.startswith(answer["summary"]) and len(text.splitlines()) <= 24, text
    assert answer["cause"] == "none" or "is partial" not in text, text


def test_verbose_gives_the_rest(tmp_path):
    short, verbose = (why("refused_call", tmp_path, *flags) for flags in ([], ["--verbose"]))
    assert "rank 0: called at train.py:6 in validate" in short
    for part in "is partial", "First error", "Stack of rank 0", "Last calls of rank 0":
        assert part in verbose and part not in short, part
