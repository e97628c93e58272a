# SPDX-License-Identifier: Apache-2.0
"""What all pytest tests share. pyproject.toml describes the markers."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from sample import FULL, sample


@pytest.fixture(scope="session")  # type: ignore[untyped-decorator]
def build() -> Path:
    """The build folder under test, which scripts/python_env.sh names."""
    return Path(os.environ["HOCKET_LIBRARY"]).parent


def named_exactly(config: pytest.Config) -> bool:
    return bool(config.getoption("keyword")) or any("::" in path for path in config.args)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Applies the markers `full` and `sampled`, unless cases were selected by name."""
    if FULL or named_exactly(config):
        return
    dropped = {item for item in items if item.get_closest_marker("full")}
    sweeps: dict[tuple[str, int], list[pytest.Item]] = {}
    for item in items:
        if item not in dropped and (marker := item.get_closest_marker("sampled")):
            name = marker.kwargs.get("group") or item.nodeid.partition("[")[0]
            sweeps.setdefault((name, marker.args[0]), []).append(item)
    for (name, count), cases in sweeps.items():
        dropped |= set(cases) - set(sample(cases, count, name))
    config.hook.pytest_deselected(items=[item for item in items if item in dropped])
    items[:] = [item for item in items if item not in dropped]
