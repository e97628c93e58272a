# SPDX-License-Identifier: Apache-2.0
"""The parts of the Ray integration that need no Ray. tests/clusters has the rest."""

import math
import os
import subprocess
import sys

import pytest

from hocket import _values

BOTH = "user.Callback,hocket.torch.replacement._ray_workers.ReplaceGloo"


def python(program, **variables):
    command = [sys.executable, "-c", f"import os, sys; sys.modules['ray'] = None; {program}"]
    return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True)


def test_only_hocket_ray_needs_ray():
    result = python("import hocket; print('imported'); import hocket.ray")
    assert (result.returncode, result.stdout) == (1, "imported\n")
    assert "pip install 'hocket[ray]'" in result.stderr


@pytest.mark.full
def test_replacing_gloo_keeps_other_train_callbacks():
    pytest.importorskip("torch")
    program = "import hocket.torch; print(os.environ['RAY_TRAIN_CALLBACKS'])"
    for given in "user.Callback", BOTH:
        result = python(program, HOCKET_REPLACE="gloo", RAY_TRAIN_CALLBACKS=given)
        assert result.stdout == f"{BOTH}\n", result.stderr


@pytest.mark.parametrize("given", ["user.Callback", BOTH])
def test_the_train_callback_is_added_once(monkeypatch, with_torch, given):
    from hocket.torch.replacement import _replace

    monkeypatch.setenv("RAY_TRAIN_CALLBACKS", given)
    _replace._add_ray_callback()
    assert os.environ["RAY_TRAIN_CALLBACKS"] == BOTH


@pytest.mark.parametrize(
    "text, seconds", [("", None), ("soon", None), ("300ms", 0.3), ("2", 2), ("OFF", math.inf)]
)
def test_init_timeout_variable(monkeypatch, text, seconds):
    monkeypatch.setenv("HOCKET_INIT_TIMEOUT", text)
    assert _values.seconds("HOCKET_INIT_TIMEOUT") == seconds
