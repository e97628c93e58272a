# SPDX-License-Identifier: Apache-2.0
"""Runs the random programs of tests/combinations over the links of TESTBED_LINK."""

import os
import random

import configurations as table
import job
import pytest
import testbed

HOSTS = 5
LINK = testbed.Link.parse(os.environ.get("TESTBED_LINK", "delay_ms=10"))
LINKS = {"steady": LINK, "lossy": LINK._replace(jitter_ms=5, loss=0.001)}
# With `tcp` each rank has its own host, and with `hosts` they share two.
KINDS = {
    "apart": "transport=tcp ending=none",
    "shared": "transport=hosts ending=none",
    "ending": "transport=tcp,hosts ending=kill,fail,exit,leave,timeout,abort",
}
CASES = [
    pytest.param(kind, link, marks=pytest.mark.sampled(1, group=kind if link == "lossy" else link))
    for kind in KINDS
    for link in LINKS
]


@pytest.fixture(scope="module", autouse=True)
def hosts():
    testbed.create(HOSTS, links=[LINK] * HOSTS)


@pytest.mark.parametrize("kind, link", CASES)
@pytest.mark.parametrize("seed", range(20))
def test_random_program(build, tmp_path, kind, link, seed):
    testbed.set_links([LINKS[link]] * HOSTS)
    chance = random.Random(f"{kind} {link} {seed}")
    drawn = table.Space(table.C).draw(chance, f"ranks=processes interface=any {KINDS[kind]}")
    words = f"{chance.randrange(1 << 30)} {drawn} testbed=on vectors=large"
    variables = drawn.variables(tmp_path) | job.bootstrap_on(0)
    result = job.run([build / "tests/random_rank", *words.split()], variables, timeout_s=200)
    print(words, result.stdout, sep="\n")
    assert result.returncode == 0
