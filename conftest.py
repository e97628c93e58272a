# SPDX-License-Identifier: Apache-2.0
"""What all pytest tests share. pyproject.toml describes the markers."""

from __future__ import annotations

import gc
import os
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from sample import FULL, sample, shard

SKIPPED = 77  # the exit code that CTest takes for a skip
_is_all_left_out = False


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--shard", type=shard, default="1/1", metavar="K/N", help="every Nth case")


@pytest.fixture(scope="session")  # type: ignore[untyped-decorator]
def build() -> Path:
    """The build folder under test, which scripts/python_env.sh names."""
    return Path(os.environ["HOCKET_LIBRARY"]).parent


@pytest.hookimpl(hookwrapper=True)  # type: ignore[untyped-decorator]
def pytest_collection() -> Iterator[None]:
    gc.disable()  # it would scan PyTorch's objects over and over during their import
    yield
    gc.freeze()
    gc.enable()


def is_sanitized() -> bool:
    cache = Path(os.environ.get("HOCKET_LIBRARY", "")).parent / "CMakeCache.txt"
    return cache.exists() and bool(re.search(r"^HOCKET_SANITIZE:\w+=.", cache.read_text(), re.M))


def named_exactly(config: pytest.Config) -> bool:
    return bool(config.getoption("keyword")) or any("::" in path for path in config.args)


def unmark_first_cases(items: list[pytest.Item], name: str) -> None:
    """Applies `after=N`: the marker does not hold for the first N cases of its test."""
    seen: Counter[str] = Counter()
    for item in items:
        test = item.nodeid.partition("[")[0]
        seen[test] += 1
        marker = item.get_closest_marker(name)
        if marker and seen[test] <= marker.kwargs.get("after", 0):
            item.own_markers.remove(marker)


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


def deselect(config: pytest.Config, items: list[pytest.Item], dropped: set[pytest.Item]) -> None:
    config.hook.pytest_deselected(items=[item for item in items if item in dropped])
    items[:] = [item for item in items if item not in dropped]


@pytest.hookimpl(hookwrapper=True)  # type: ignore[untyped-decorator]
def pytest_collection_modifyitems(
    config: pytest.Config, items: list[pytest.Item]
) -> Iterator[None]:
    global _is_all_left_out
    had_items = bool(items)
    unmark_first_cases(items, "full")
    if not (FULL or named_exactly(config)):
        deselect(config, items, outside_sample(items))
    if is_sanitized():
        deselect(config, items, {item for item in items if item.get_closest_marker("unsanitized")})
    unmark_first_cases(items, "slow")
    yield  # pytest applies -m and -k
    # By name, since the order of parameters from a set differs between processes.
    by_name = sorted(items, key=lambda item: item.nodeid)
    deselect(config, items, set(items) - set(by_name[config.getoption("shard")]))
    _is_all_left_out = had_items and not items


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
