# SPDX-License-Identifier: Apache-2.0
"""The summary of `make check`, from real CTest, cmocka and pytest runs with known results."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]

CMOCKA = """
#include "test.h"
static void good(void **state) {}
static void good_skip(void **state) { SKIP_IF(1, "needs root"); }
static void bad(void **state) { fail(); }
static void quits(void **state) { _exit(0); }
static int bad_teardown(void **state) { return 1; }
int main(int argc, char **argv)
{
    const struct CMUnitTest none[] = {}, one[] = {cmocka_unit_test(good)};
    if (!strcmp(argv[1], "none")) return cmocka_run_group_tests(none, NULL, NULL);
    if (!strcmp(argv[1], "teardown")) return cmocka_run_group_tests(one, NULL, bad_teardown);
    const struct CMUnitTest tests[] = {cmocka_unit_test(good), cmocka_unit_test(good_skip),
                                       cmocka_unit_test(bad), cmocka_unit_test(quits)};
    cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
"""
PYTEST = """
import pytest
@pytest.mark.parametrize("n", range(3))
def test_good(n): pass
@pytest.mark.parametrize("n", range(2))
def test_skip(n): pytest.skip("needs torch")
def test_bad(): assert False
"""
PYTEST_FILES = {
    "quits": "def test_a(): os._exit(0)\ndef test_b(): assert False",
    "empty": "def check_a(): assert False",
    "skipped": "pytest.skip('needs torch', allow_module_level=True)",
    "full": "@pytest.mark.full\ndef test_a(): pass",
    "after": "@pytest.mark.slow(after=1)\n@pytest.mark.full(after=3)\n"
    "@pytest.mark.parametrize('n', range(5))\ndef test_a(n): assert n == 1",
    "zero": "@pytest.mark.sampled(0)\ndef test_a(): pass",
}
PROJECT = """
cmake_minimum_required(VERSION 3.16)
project(sample C)
enable_testing()
find_library(CMOCKA cmocka)
find_path(CMOCKA_INCLUDE cmocka.h)
add_executable(unit unit.c)
target_include_directories(unit PRIVATE ${ROOT}/tests/support ${CMOCKA_INCLUDE})
target_link_libraries(unit ${CMOCKA})
add_test(cmocka_mixed unit good*)
add_test(cmocka_skip unit good_skip)
add_test(cmocka_bad unit bad)
add_test(cmocka_quits unit quits)
add_test(pytest ${PYTHON} -m pytest -q -ra --color=no test_sample.py)
set_tests_properties(pytest PROPERTIES ENVIRONMENT PYTEST_ADDOPTS=)
add_test(cmocka_none unit none)
add_test(cmocka_teardown unit teardown)
foreach(name quits empty skipped full after zero)
  add_test(file_${name} ${PYTHON} -m pytest -q -ra --color=no test_${name}.py)
  set_tests_properties(file_${name} PROPERTIES SKIP_RETURN_CODE 77
                       ENVIRONMENT "HOCKET_TEST_SAMPLE=0;PYTEST_DISABLE_PLUGIN_AUTOLOAD=1")
endforeach()
set_property(TEST file_after APPEND PROPERTY ENVIRONMENT PYTEST_ADDOPTS=-mslow)
add_test(script_section sh -c "seq 5000 && echo SKIP: quota: needs cgroups")
add_test(script_skip sh -c "echo SKIP: needs iproute2 && exit 77")
set_tests_properties(script_skip PROPERTIES SKIP_RETURN_CODE 77)
add_test(script_bad false)
add_test(script_missing ./missing.sh)
"""


@pytest.fixture(scope="module")
def build(tmp_path_factory):
    folder = tmp_path_factory.mktemp("check")
    (folder / "unit.c").write_text(CMOCKA)
    (folder / "test_sample.py").write_text(PYTEST)
    for name, text in PYTEST_FILES.items():
        (folder / f"test_{name}.py").write_text(f"import os, pytest\n{text}\n")
    for name in "conftest.py", "tests/support/sample.py":
        shutil.copy(ROOT / name, folder)
    (folder / "CMakeLists.txt").write_text(PROJECT)
    configure = ["cmake", "-GNinja", f"-DROOT={ROOT}", f"-DPYTHON={sys.executable}", "."]
    subprocess.run(configure, cwd=folder, check=True)
    subprocess.run(["cmake", "--build", folder], check=True)
    return folder


def check(build, name):
    command = [sys.executable, ROOT / "tests/run", build, "-R", name]
    return subprocess.run(command, capture_output=True, text=True)


@pytest.mark.slow(after=4)
@pytest.mark.parametrize(
    "name, passed, failed, skipped, line",
    [
        ("cmocka_mixed", 1, 0, 1, "good_skip: needs root"),
        ("cmocka_skip", 0, 0, 1, "good_skip: needs root"),
        ("cmocka_bad", 0, 1, 0, "bad"),
        ("cmocka_quits", 0, 1, 0, "quits"),
        ("cmocka_none", 0, 1, 0, "no case ran"),
        ("cmocka_teardown", 1, 1, 0, "the group's teardown"),
        ("file_quits", 0, 1, 0, "pytest ended before its summary"),
        ("file_empty", 0, 1, 0, ""),
        ("file_skipped", 0, 0, 1, "test_skipped.py:2: needs torch"),
        ("file_full", 0, 0, 1, "no case of this file is in this tier"),
        ("file_after", 1, 1, 0, "test_after.py::test_a[2]"),
        ("file_zero", 0, 1, 0, ""),
        ("pytest", 3, 1, 2, "test_sample.py:6: needs torch (2 cases)"),
        ("script_section", 1, 0, 1, "quota: needs cgroups"),
        ("script_skip", 0, 0, 1, "needs iproute2"),
        ("script_bad", 0, 1, 0, ""),
        ("script_missing", 0, 1, 0, "Unable to find executable"),
    ],
)
def test_summary(build, name, passed, failed, skipped, line):
    result = check(build, name)
    assert result.stdout.endswith(f"\n{passed} passed, {failed} failed, {skipped} skipped\n")
    assert f"\n  {name}: {line}" in result.stdout
    assert result.returncode == failed


def test_running_no_test_fails(build):
    assert check(build, "no_such_test").returncode == 1
