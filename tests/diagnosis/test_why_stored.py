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


@pytest.mark.parametrize("name", ANSWERS)
def test_the_answer_stays_the_same(name, tmp_path):
    with tarfile.open(JOBS / f"{name}.tar.xz") as archive:
        for record in archive:
            (tmp_path / record.name).write_bytes(archive.extractfile(record).read())
    (answer,) = json.loads(subprocess.check_output([HOCKET, "why", "--json", tmp_path]))["jobs"]
    assert {key: answer[key] for key in ANSWERS[name]} == ANSWERS[name]
