# SPDX-License-Identifier: Apache-2.0
"""Fixtures: `new` is this build, `old` the last release."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from releases import LAST, ROOT, Release, build_release, run

BUILD = Path(os.environ["HOCKET_LIBRARY"]).parent


@pytest.fixture(scope="session")
def new() -> Release:
    version = run(BUILD / "bin/hocket", "--version").split()[1]
    return Release(version.rpartition(".")[0], ROOT, BUILD)


@pytest.fixture(scope="session")
def old() -> Release:
    return build_release(LAST, BUILD / "releases")


@pytest.fixture(autouse=True)
def isolated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Runs each test in an empty folder, without the user's settings."""
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith("HOCKET_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setenv("HOCKET_TIMEOUT", "60")
    monkeypatch.setenv("LC_ALL", "C")
