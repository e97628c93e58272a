# SPDX-License-Identifier: Apache-2.0
"""The GPU matrix of `hocket topo`, on a generated /sys and a mock NVML, with and without hwloc."""

from __future__ import annotations

import ctypes.util
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree

import pytest

BUILD = Path(os.environ["HOCKET_LIBRARY"]).parent
HOCKET = BUILD / "bin/hocket"
TEMPORARY = tempfile.TemporaryDirectory()
WORK = Path(TEMPORARY.name)
SYS = WORK / "sys"
MOCK, OLD_MOCK = BUILD / "mock_nvml", BUILD / "mock_nvml_old"

GPU, NIC, BRIDGE = (0x030200, 0x10DE), (0x020000, 0x15B3), (0x060400, 0x1000)
BMC, NVSWITCH = (0x030000, 0x1A03), (0x068000, 0x10DE)
# The NUMA node, the path from the host bridge (bus:device), the kind, and interfaces.
DEVICES = [
    (0, "00:01 01:00 02:00 03:00", GPU, []),
    (0, "00:01 01:00 02:01 04:00", GPU, []),
    (0, "00:01 01:00 02:02 05:00", NIC, ["net/hk0", "infiniband/mlx5_0"]),
    (0, "00:01 01:00 02:03 06:00 07:00 08:00", GPU, []),
    (0, "00:02 09:00", GPU, []),
    (0, "00:03 0a:00", BMC, []),
    (0, "40:01 41:00", GPU, []),
    (1, "80:01 81:00", GPU, []),
    (1, "80:02 82:00", NIC, ["net/hk1"]),
    (1, "e0:01 f0:00", NVSWITCH, []),
]
BUSES = ["03", "04", "08", "09", "41", "81"]
PCIE = """\
       GPU0   GPU1   GPU2   GPU3   GPU4   GPU5   NUMA  CPUs
GPU0   X      PIX    PXB    PHB    NODE   SYS    0     0-19
GPU1   PIX    X      PXB    PHB    NODE   SYS    0     0-19
GPU2   PXB    PXB    X      PHB    NODE   SYS    0     0-19
GPU3   PHB    PHB    PHB    X      NODE   SYS    0     0-19
GPU4   NODE   NODE   NODE   NODE   X      SYS    0     0-19
GPU5   SYS    SYS    SYS    SYS    SYS    X      1     20-39
NIC0   PIX    PIX    PXB    PHB    NODE   SYS    0     0-19
NIC1   SYS    SYS    SYS    SYS    SYS    PHB    1     20-39
"""
UNSHARE = ["unshare", "--map-root-user", "--mount"]
needs_mock = pytest.mark.skipif(
    not (MOCK / "libnvidia-ml.so.1").exists(), reason="no nvml.h for the mock (make setup)"
)
NO_DATA = "NVLinks unknown (no data from NVML)"


def write(folder: Path, **files: object) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    for name, value in files.items():
        (folder / name).write_text(f"{value}\n")


def link(path: Path, target: Path) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    if not path.is_symlink():
        path.symlink_to(os.path.relpath(target, path.parent))


def mask(bits: int) -> str:
    return f"{bits >> 32:02x},{bits & 0xFFFFFFFF:08x}"


def node_mask(node: int) -> str:
    return mask((2**20 - 1) << 20 * node)


def write_pci(folder: Path, node: int, kind: tuple[int, int], below: int | None = None) -> None:
    """Writes a device, or a bridge to the bus `below`."""
    write(folder, vendor=hex(kind[1]), device="0x1", numa_node=node, local_cpus=node_mask(node))
    write(folder, **{"class": f"{kind[0]:#08x}"})
    config = folder / "config"
    space = bytearray(config.read_bytes() if config.exists() else 256)
    if below is not None:
        space[0x0E], space[0x18], space[0x19] = 1, int(folder.name[5:7], 16), below
    config.write_bytes(space)
    bus = int(folder.name[5:7], 16)
    for bridge in folder.parents:
        if (bridge / "config").exists():  # its highest bus
            space = bytearray((bridge / "config").read_bytes())
            space[0x1A] = max(space[0x1A], bus)
            (bridge / "config").write_bytes(space)
    link(SYS / "bus/pci/devices" / folder.name, folder)


@pytest.fixture(scope="module")
def machine() -> Iterator[None]:
    system = SYS / "devices/system"
    write(system / "cpu", online="0-39", possible="0-39")
    write(system / "node", online="0-1")
    for cpu in range(40):
        node = cpu // 20
        topology = system / f"cpu/cpu{cpu}/topology"
        write(topology, physical_package_id=node, package_cpus=node_mask(node))
        write(topology, core_id=cpu, core_cpus=mask(1 << cpu))
        write(system / f"node/node{node}", cpumap=node_mask(node))
    for node, path, kind, interfaces in DEVICES:
        steps = path.split()
        folder = SYS / f"devices/pci0000:{path[:2]}"
        for step, following in zip(steps, steps[1:]):
            folder /= f"0000:{step}.0"
            write_pci(folder, node, BRIDGE, int(following[:2], 16))
        folder /= f"0000:{steps[-1]}.0"
        write_pci(folder, node, kind)
        for interface in interfaces:
            link(folder / interface / "device", folder)
            link(SYS / "class" / interface, folder / interface)
    with TEMPORARY:
        yield


@pytest.fixture(params=["hwloc", "sys"])
def source(request: pytest.FixtureRequest, machine: None) -> str:
    if request.param == "hwloc":
        if ctypes.util.find_library("hwloc") != "libhwloc.so.15":
            pytest.skip("no libhwloc.so.15 (make setup)")
    elif subprocess.run([*UNSHARE, "mount", "--bind", SYS, "/sys"], capture_output=True).returncode:
        pytest.skip("no mount namespaces")
    return request.param


def unloadable(library: str) -> Path:
    """Returns a folder that hides the system's library."""
    write(WORK / f"no-{library}", **{library: ""})
    return WORK / f"no-{library}"


def run(*command: object, **env: object) -> str:
    variables = {**os.environ, "HOCKET_LIBIBVERBS": "off", **{k: str(v) for k, v in env.items()}}
    words = [str(word) for word in command]
    done = subprocess.run(words, env=variables, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done
    assert all("no hwloc" in line for line in done.stderr.splitlines()), done
    return done.stdout


def discover(source: str, nvml: Path, *options: object, **env: object) -> str:
    if source == "hwloc":
        env |= {"HWLOC_FSROOT": WORK, "HWLOC_THISSYSTEM": 1, "HWLOC_COMPONENTS": "linux,stop"}
        return run(HOCKET, "topo", *options, LD_LIBRARY_PATH=nvml, **env)
    mounted = ["sh", "-ec", 'mount --bind "$0" /sys; exec "$@"', SYS]
    path = f"{nvml}:{unloadable('libhwloc.so.15')}"
    return run(*UNSHARE, *mounted, HOCKET, "topo", *options, LD_LIBRARY_PATH=path, **env)


def topo(source: str, gpus: list[str], nvml: Path = MOCK, fail: str = "") -> str:
    """Returns what follows the tree, after checking that a capture prints the same."""
    env = {"MOCK_NVML_GPUS": " ".join(gpus), "MOCK_NVML_FAIL": fail}
    text = discover(source, nvml, **env)
    assert not discover(source, nvml, "--capture", WORK / "capture.xml", **env)
    ElementTree.parse(WORK / "capture.xml")
    replay = run(HOCKET, "topo", "--from", WORK / "capture.xml", LD_LIBRARY_PATH=nvml)
    assert replay == text, (replay, text)
    return text.split("\n\n", 1)[1]


def row(text: str, name: str) -> str:
    line = next(line for line in text.splitlines() if line.startswith(name))
    return " ".join(line.split()[1:-2])


def linked(peers: list[str]) -> list[str]:
    return [f"{bus}={links}" for bus, links in zip(BUSES, peers)]


def test_without_nvml(source: str) -> None:
    text = topo(source, [], unloadable("libnvidia-ml.so.1"))
    assert text.startswith(PCIE) and text.count(NO_DATA) == 6 and "error" not in text, text
    assert "NIC0   0000:05:00.0  hk0 mlx5_0\nNIC1   0000:82:00.0  hk1\n" in text, text
    assert "\nPXB    several PCIe switches" in text and "NV#" not in text, text


@needs_mock
def test_pcie_only(source: str) -> None:
    text = topo(source, linked(["", "", "", "", "off,off", "off,off"]))
    assert text.startswith(PCIE) and "NVLink" not in text and "error" not in text, text
    assert "GPU5   0000:81:00.0  Mock <GPU>\n" in text, text


@needs_mock
def test_nvlink_pairs(source: str) -> None:
    gpus = linked(["04,04,04,04", "03,03,03,03", "off,09,81,09", "08,08", "", "08"])
    for nvml in MOCK, OLD_MOCK:
        text = topo(source, gpus, nvml)
        assert row(text, "GPU0") == "X NV4 PXB PHB NODE SYS", text
        assert row(text, "GPU2") == "PXB PXB X NV2 NODE NV1", text
        assert row(text, "GPU3") == "PHB PHB NV2 X NODE SYS", text
        assert row(text, "NIC0") == row(PCIE, "NIC0"), text
        assert "Mock <GPU>; NVLinks: 2 to GPU3, 1 to GPU5\n" in text, text
    assert "NVLinks: 3 to the CPU\n" in topo(source, ["03=cpu,cpu,cpu"])

    picture = ElementTree.fromstring(run(HOCKET, "topo", "--svg", "--from", WORK / "capture.xml"))
    assert "GPU0   0000:03:00.0  Mock <GPU>; NVLinks: 3 to the CPU" in picture.itertext()


@needs_mock
def test_nvswitch(source: str) -> None:
    cases = [(MOCK, "switch"), (MOCK, "hidden"), (MOCK, "asleep"), (OLD_MOCK, "hidden")]
    if source == "sys":  # the class of the peer is read from /sys
        cases.append((OLD_MOCK, "switch"))
    for nvml, peer in cases:
        text = topo(source, linked([",".join([peer] * n) for n in (18, 18, 36, 36, 17, 0)]), nvml)
        assert row(text, "GPU0") == "X NV18 NV18 NV18 NV17 SYS", text
        assert row(text, "GPU2") == "NV18 NV18 X NV36 NV17 SYS", text
        assert "NVLinks: 17 to NVSwitch\n" in text and "\nNV#  " in text, text


@needs_mock
def test_container(source: str) -> None:
    """NVML reports some of the GPUs in /sys, and one that /sys lacks."""
    text = topo(source, ["81=41,41,77", "c1="])
    assert row(text, "GPU0") == "X N/A SYS SYS SYS SYS NV2", text
    assert "GPU0   0000:81:00.0  Mock <GPU>; NVLinks: 2 to GPU6, 1 to 0000:77:00.0\n" in text, text
    assert text.count(NO_DATA) == 5, text


@needs_mock
def test_nvml_errors(source: str) -> None:
    gpus = linked(["switch", "41", "switch", "", "", ""])
    for function, status in ("nvmlInit_v2", 9), ("nvmlDeviceGetCount_v2", 999):
        text = topo(source, gpus, fail=function)
        assert text.startswith(PCIE) and text.count(NO_DATA) == 6, text
        assert text.endswith(f"\nNVML error: {function}: mock error {status}\n"), text
    for name in "HandleByIndex_v2 PciInfo_v3 Name NvLinkState NvLinkRemotePciInfo_v2".split():
        text = topo(source, gpus, fail=f"nvmlDeviceGet{name}")
        assert text.endswith(f"\n\nNVML error: GPU1: nvmlDeviceGet{name}: mock error 999\n"), text
        assert "NV1" in row(text, "GPU2") and "0000:04:00.0" in text, text
    assert topo(source, gpus, fail="nvmlDeviceGetNvLinkRemoteDeviceType") == topo(source, gpus)
    text = topo(source, linked(["unknown,switch,switch", "", "", "", "", ""]))
    assert "NVLinks: 2 to NVSwitch" in text and "GPU0: nvmlDeviceGetNvLinkRemotePci" in text, text

    link(WORK / "other/libnvidia-ml.so.1", BUILD / "libhocket.so")
    text = topo(source, gpus, WORK / "other")
    assert text.startswith(PCIE) and "NVML error: the driver is too old: it lacks" in text, text


@needs_mock
@pytest.mark.parametrize("source", ["hwloc"], indirect=True)
def test_hwloc_import(source: str) -> None:
    """hwloc reads a capture with NVML's data. The local NVML is not asked about that machine."""
    text = topo(source, linked(["04", "03"]))
    env = {"HWLOC_XMLFILE": WORK / "capture.xml", "MOCK_NVML_GPUS": "03=switch 04=switch"}
    assert run(HOCKET, "topo", LD_LIBRARY_PATH=MOCK, **env).endswith(text)
