# SPDX-License-Identifier: Apache-2.0
"""Makes ``ranks`` importable, and prepares torch before ranks are forked if a test uses it."""

import gc
import os
import signal
import sys
from pathlib import Path

import pytest

os.environ.setdefault("OMP_NUM_THREADS", "1")
collect_ignore_glob = ["test_torch_gpu*.py"]  # `make gpu-check` names them
sys.path.insert(0, str(Path(__file__).parent))
# A shell starts background commands with both ignored, which ranks would inherit.
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGQUIT, signal.SIG_DFL)


@pytest.fixture(scope="session")
def with_torch():
    """For a test that needs torch in a file that does not import it. Returns the module."""
    torch = pytest.importorskip("torch")
    import torch._dynamo  # noqa: F401  which every optimizer imports, for a second or more
    import torch.distributed.fsdp  # noqa: F401  and which DDP does

    # Here no test's time limit covers the build, and a failure cannot hide behind the fallback.
    from hocket.torch.extension import _build, _selection

    if _selection.requested() != "python":
        _build.load_cached() or _build.build(for_environment=True)
    gc.freeze()
    return torch


@pytest.fixture(scope="module", autouse=True)
def torch_of_module(request):
    if request.module.__name__.startswith("test_torch"):
        request.getfixturevalue("with_torch")
