#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Installs a wheel of this checkout beside each promised PyTorch release, and tests it there.

The sampled tier takes one of conda-forge's builds, since those of PyPI have 5 GB.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [f"{ROOT}/bench", f"{ROOT}/tests/support"]

import job  # noqa: E402
from common import virtualenv  # noqa: E402
from sample import FULL, sample, shard  # noqa: E402

# Patch release, Python, and conda-forge's variant or None for PyPI's build.
RELEASES = {
    "2.4": (1, "3.9", "generic"),
    "2.5": (1, "3.11", "generic"),
    "2.6": (0, "3.10", "generic"),
    "2.7": (1, "3.9", "generic"),
    "2.8": (0, "3.13", "generic"),
    "2.9": (1, "3.10", "generic"),
    "2.10": (0, "3.14", "generic"),
    "2.11": (0, "3.13", None),
    "2.12": (1, "3.11", "mkl"),
    "2.13": (0, "3.12", "generic"),
    "2.14": (1, "3.13", "mkl"),
    "2.15": (0, "3.12", None),
    "2.16": (0, "3.15", None),
}
ALL_ITEMS = "on: allocator, fused-adam, zero-copy, overlap"
TESTS = {
    "native": "contract_* why_lines patches optimize cuda_registration gradient_wire overlap",
    "python": "contract_lifetimes contract_messages contract_waiting why_lines "
    "ddp ends fallback gradient_wire launcher replace textbook upper",
}


def pip(python, *arguments):
    variables = {"CC": os.environ.get("CC", "cc"), "CCACHE_NOHASHDIR": 1}
    variables["CMAKE_C_COMPILER_LAUNCHER"] = shutil.which("ccache") or ""
    done = job.run([python, "-m", "pip", "-q", *arguments], variables, timeout_s=1800)
    assert done.returncode == 0, done.stdout


def install(build, release, wheel):
    patch, python, variant = RELEASES[release]
    packages = [f"python={python}", "pip", "numpy", "pytest", "importlib_metadata"]
    packages += [f"pytorch={release}.{patch}=cpu_{variant}*"] if variant else []
    python = virtualenv(build / "torch" / release, *packages, conda=True) / "bin/python"
    if not variant:
        virtualenv(python.parents[1], f"torch=={release}.{patch}")
    virtualenv(python.parents[1], "py-spy")
    pip(python, "install", "--force-reinstall", wheel)
    return python


def run_readme(python, backend, variables):
    """Runs a job with the README's variables, as installed. --check compares with one process."""
    command = [python, "-m", "torch.distributed.run", "--standalone", "--local-addr=127.0.0.1"]
    command += ["--nproc-per-node=2", ROOT / "examples/torch_ddp.py", "--backend=gloo"]
    switches = {"HOCKET_REPLACE": "gloo", "HOCKET_OPTIMIZE": 1, "HOCKET_DEBUG": "INFO"}
    done = job.run([*command, "--check"], variables | switches, timeout_s=900)
    assert done.returncode == 0 and "held-out accuracy" in done.stdout, done.stdout
    assert "hocket.torch build" not in done.stdout, done.stdout
    expected = ALL_ITEMS if backend == "native" else "because torch 2."
    assert "in gloo's place" in done.stdout and expected in done.stdout, done.stdout


def check(build, release, wheel, tests):
    python = install(build, release, wheel)
    backend = "native" if int(release[2:]) >= 9 else "python"
    variables = {"GLOO_SOCKET_IFNAME": "lo", "RES_OPTIONS": "timeout:1 attempts:1"}
    variables["HOCKET_TORCH_CACHE"] = str(python.parents[1] / "extension")
    run_readme(python, backend, variables)
    names = [*TESTS[backend].split(), "low_rank"] + ["shrink"] * (int(release[2:]) >= 10)
    names += ["reconfigure"] * (int(release[2:]) >= 14)
    patterns = [f"tests/python/test_torch_{name}.py" for name in tests or names]
    files = sorted(file for pattern in patterns for file in ROOT.glob(pattern))
    command = [ROOT / "tests/run_python.sh", build, "-q", "--tb=short", *files]
    variables |= {"HOCKET_TORCH_BACKEND": backend, "HOCKET_TEST_PYTHON": str(python)}
    if FULL:  # of releases, each with another sample of the cases
        variables["HOCKET_TEST_SAMPLE"] = release[2:]
    if tests:
        variables["HOCKET_TEST_SAMPLE"] = "all"
    assert subprocess.call(command, env=os.environ | variables) == 0, "pytest failed"
    return backend


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", type=Path)
    parser.add_argument("releases", nargs="*", help=" ".join(RELEASES))
    parser.add_argument("--shard", type=shard, default="1/1", metavar="K/N")
    parser.add_argument("--tests", nargs="+", metavar="NAME", help="all of test_torch_NAME.py")
    args = parser.parse_args()
    if unknown := set(args.releases) - set(RELEASES):
        parser.error(f"there is no release {min(unknown)}: use {', '.join(RELEASES)}")
    releases = args.releases or sample([r for r in RELEASES if FULL or RELEASES[r][2]], 1, "torch")
    build, failures = args.build.resolve(), 0
    with tempfile.TemporaryDirectory() as folder:
        pip(build / "venv/bin/python", "wheel", "--no-build-isolation", "-w", folder, ROOT)
        for release in releases[args.shard]:
            begin, (patch, python, variant) = time.monotonic(), RELEASES[release]
            try:
                result = f"ok, {check(build, release, *Path(folder).iterdir(), args.tests)} backend"
            except AssertionError as error:
                result, failures = f"FAILED: {error}", failures + 1
            name = f"{release}.{patch} from {'conda-forge' if variant else 'PyPI'}, Python {python}"
            print(f"torch {name}: {result} ({time.monotonic() - begin:.0f} s)", flush=True)
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
