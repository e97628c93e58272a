# SPDX-License-Identifier: Apache-2.0
"""What all pytest tests share. pyproject.toml describes the markers."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest
from sample import FULL, sample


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
            name = marker.kwargs.get("group") or item.nodeid.partition("[")[0]
            sweeps.setdefault((name, marker.args[0]), []).append(item)
    for (name, count), cases in sweeps.items():
        dropped |= set(cases) - set(sample(cases, count, name))
    return dropped


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    dropped = set() if FULL or named_exactly(config) else outside_sample(items)
    if is_sanitized():
        dropped |= {item for item in items if item.get_closest_marker("unsanitized")}
    config.hook.pytest_deselected(items=[item for item in items if item in dropped])
    items[:] = [item for item in items if item not in dropped]
