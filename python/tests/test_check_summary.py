# SPDX-License-Identifier: Apache-2.0
"""The summary of `make check`, from real CTest, cmocka and pytest runs with known results."""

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
int main(int argc, char **argv)
{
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
    (folder / "CMakeLists.txt").write_text(PROJECT)
    configure = ["cmake", "-GNinja", f"-DROOT={ROOT}", f"-DPYTHON={sys.executable}", "."]
    subprocess.run(configure, cwd=folder, check=True)
    subprocess.run(["cmake", "--build", folder], check=True)
    return folder


def check(build, name):
    command = [sys.executable, ROOT / "tests/run", build, "-R", name]
    return subprocess.run(command, capture_output=True, text=True)


@pytest.mark.parametrize(
    "name, passed, failed, skipped, line",
    [
        ("cmocka_mixed", 1, 0, 1, "good_skip: needs root"),
        ("cmocka_skip", 0, 0, 1, "good_skip: needs root"),
        ("cmocka_bad", 0, 1, 0, "bad"),
        ("cmocka_quits", 0, 1, 0, "quits"),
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
