# SPDX-License-Identifier: Apache-2.0
"""How Python loads the library and its binding, and calls their functions."""

import array
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

import hocket
from hocket._library import library

PROGRAM = "import hocket; print(hocket.init(0, 1).all_reduce(7))"


def run_with(path, program=PROGRAM, **variables):
    variables = {**os.environ, "HOCKET_LIBRARY": str(path), **variables}
    return subprocess.run(
        [sys.executable, "-c", program], env=variables, capture_output=True, text=True, timeout=60
    )


def test_the_library_knows_nothing_of_python_or_the_simulator():
    symbols = subprocess.check_output(["nm", library().path], text=True)
    assert "hk_all_reduce" in symbols
    assert not re.findall(r"(?im)^.*(?:python|[ _]py|simulat).*$", symbols)


def test_the_binding_must_be_there_and_from_the_same_sources(tmp_path):
    copy = Path(shutil.copy(library().path, tmp_path))
    assert "it has no binding for this Python" in run_with(copy).stderr
    shutil.copy(library().binding.__file__, tmp_path)
    assert run_with(copy).stdout == "7\n"
    copy.write_bytes(re.sub(rb"(?<=HOCKET_PRIVATE_)\w", b"x", copy.read_bytes()))
    assert re.search("HOCKET_PRIVATE.* not found.*unset it", run_with(copy).stderr)


def test_the_variable_is_never_ignored(tmp_path):
    package = shutil.copytree(Path(hocket.__file__).parent, tmp_path / "hocket")
    (package / "lib").mkdir()
    shutil.copy(library().binding.__file__, package / "lib")
    own = shutil.copy(library().path, package / "lib/libhocket.so.0")
    loaded_first = {"LD_PRELOAD": str(own)}
    for path, variables in ("libm.so.6", {}), (library().path, loaded_first):
        done = run_with(path, PYTHONPATH=str(tmp_path), **variables)
        assert "it is another library, or the process has a libhocket.so" in done.stderr
    (package / "bin").mkdir()
    (package / "bin/hocket").symlink_to(shutil.which("echo"))
    command = "import sys, hocket._command as c; sys.argv[1:] = ['ran']; c.main()"
    assert run_with(library().path, command, PYTHONPATH=str(tmp_path)).stdout == "ran\n"


@pytest.mark.parametrize("face", ["hold", "free"])
def test_arguments_and_results(face):
    functions, size = getattr(library(), face), array.array("Q", [0])
    for pointer, text, expected in (size, b"4K", 4096), (size.buffer_info()[0], b"1M", 1 << 20):
        assert functions.hki_parse_size(text, pointer) == 1
        assert size[0] == expected
    assert functions.hki_wire_name(b"BF16") == b"bf16"
    assert functions.hki_wire_name(b"none such") is None
    assert functions.hki_copy_streaming(size, bytes(8), np.int32(8)) is None
    assert size[0] == 0
    for wrong in (size, bytes(8)), (size, "text", 4), (size, bytes(8), 8.0), (size, size, None):
        with pytest.raises(TypeError):
            functions.hki_copy_streaming(*wrong)
