# SPDX-License-Identifier: Apache-2.0
"""What all pytest tests share. pyproject.toml describes the markers."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest
from sample import FULL, sample, shard

SKIPPED = 77  # the exit code that CTest takes for a skip
TIMED_FOLDER = Path(__file__).parent / "tests/diagnosis"  # see cmake/tests.cmake
_is_all_left_out = False


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--shard", type=shard, default="1/1", metavar="K/N", help="every Nth case")


@pytest.fixture(scope="session")  # type: ignore[untyped-decorator]
def build() -> Path:
    """The build folder under test, which scripts/python_env.sh names."""
    return Path(os.environ["HOCKET_LIBRARY"]).parent


def is_sanitized() -> bool:
    cache = Path(os.environ.get("HOCKET_LIBRARY", "")).parent / "CMakeCache.txt"
    return cache.exists() and bool(re.search(r"^HOCKET_SANITIZE:\w+=.", cache.read_text(), re.M))


def named_exactly(config: pytest.Config) -> bool:
    return bool(config.getoption("keyword")) or any("::" in path for path in config.args)


def outside_sample(items: list[pytest.Item]) -> set[pytest.Item]:
    """Applies the markers `full` and `sampled`."""
    dropped = {item for item in items if item.get_closest_marker("full")}
    sweeps: dict[tuple[str, int], list[pytest.Item]] = {}
    for item in items:
        if item not in dropped and (marker := item.get_closest_marker("sampled")):
            if not marker.args or marker.args[0] < 1:
                raise pytest.UsageError(f"{item.nodeid}: give `sampled` a count of 1 or more")
            name = marker.kwargs.get("group") or item.nodeid.partition("[")[0]
            sweeps.setdefault((name, marker.args[0]), []).append(item)
    for (name, count), cases in sweeps.items():
        dropped |= set(cases) - set(sample(cases, count, name))
    return dropped


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    global _is_all_left_out
    for item in items:
        if item.get_closest_marker("timed") and TIMED_FOLDER not in item.path.parents:
            raise pytest.UsageError(f"{item.nodeid}: move a `timed` test to tests/diagnosis")
    dropped = set() if FULL or named_exactly(config) else outside_sample(items)
    if is_sanitized():
        dropped |= {item for item in items if item.get_closest_marker("unsanitized")}
    # By name, since the order of parameters from a set differs between processes.
    by_name = sorted(items, key=lambda item: item.nodeid)
    dropped |= set(items) - set(by_name[config.getoption("shard")])
    config.hook.pytest_deselected(items=[item for item in items if item in dropped])
    items[:] = [item for item in items if item not in dropped]
    _is_all_left_out = bool(dropped) and not items


def pytest_collectreport(report: pytest.CollectReport) -> None:
    if report.passed and report.nodeid.endswith(".py") and not report.result:
        raise pytest.UsageError(f"{report.nodeid} has no test: start their names with test_")


def pytest_report_collectionfinish(items: list[pytest.Item]) -> str:
    """Lets tests/run notice a process that exits with 0 before its last case."""
    return f"pytest selected {len(items)} cases"


def pytest_sessionfinish(session: pytest.Session, exitstatus: int) -> None:
    """Files that are skipped, or left out of this tier, are no failure."""
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and not named_exactly(session.config):
        if _is_all_left_out:
            reporter.write_line("SKIP: no case of this file is in this tier or build")
        if _is_all_left_out or reporter.stats.get("skipped"):
            session.exitstatus = SKIPPED
