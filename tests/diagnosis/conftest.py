# SPDX-License-Identifier: Apache-2.0
"""The options of the diagnosis tests."""

import pytest


def pytest_addoption(parser):
    parser.addoption("--rounds", type=int, default=1, help="of each healthy job of hocket doctor")
    parser.addoption("--live", action="store_true", help="new traces instead of the recorded ones")
    parser.addoption("--kernel", action="store_true", help="attach bpftrace and perf (needs root)")


def pytest_collection_modifyitems(config, items):
    dropped = []
    if config.getoption("live"):
        dropped = [item for item in items if "trace" not in item.fixturenames]
    elif not config.getoption("kernel"):
        dropped = [item for item in items if item.name.startswith("test_kernel_")]
    config.hook.pytest_deselected(items=dropped)
    items[:] = [item for item in items if item not in dropped]


@pytest.fixture
def rounds(request):
    if (count := request.config.getoption("rounds")) < 1:
        pytest.fail("--rounds must be at least 1")
    return count
