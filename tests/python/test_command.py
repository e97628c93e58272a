# SPDX-License-Identifier: Apache-2.0
"""The hocket command and the digits readers with awkward text, exit codes and suspension."""

import gzip
import json
import os
import re
import runpy
import signal
import subprocess
import sys
import time
from pathlib import Path
from xml.etree import ElementTree

import pytest

from hocket._library import find

ROOT = Path(__file__).parents[2]
BIN = find().parent / "bin"
AWKWARD = "\x1b[31m<a&\r\x9b" + "数" * 60


def command(*arguments, **variables):
    """Returns the output of hocket, which must be printable UTF-8."""
    result = subprocess.run(
        [BIN / "hocket", *arguments],
        env={**os.environ, **variables},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=60,
        check=False,
    )
    text = result.stdout.decode()
    assert text.replace("\n", "").isprintable(), text
    return text


def launch(*arguments, **variables):
    return command("run", "-n", "1", *arguments, **variables)


def test_arguments_and_settings_are_escaped(tmp_path):
    for arguments in ([AWKWARD], ["run", "--" + AWKWARD], ["plan", AWKWARD], ["trace", AWKWARD]):
        assert "\\x1b[31m" in command(*arguments)
    for name in ("HOCKET_TIMEOUT", "HOCKET_DEBUG"):
        assert "\\x1b[31m" in launch(BIN / "all_reduce", **{name: AWKWARD})
    (tmp_path / AWKWARD).write_text("host\x1b[1m 117\n")
    for topic in ([], ["env"], ["tune"]):
        assert "\\x1b[31m" in command("info", *topic, HOCKET_TUNE=str(tmp_path / AWKWARD))


def test_failure_reason_is_escaped():
    script = ["gather_pids", "1:fail a\n" + AWKWARD, "1:destroy", "1:await_exit peer=0"]
    rank = [BIN.parent / "tests/scripted_rank", *script, "1:return code=5", "barrier"]
    lines = command("run", "-n", "2", *rank).splitlines()
    reasons = [line for line in lines if "ended with a\\n\\x1b[31m" in line]
    assert len(reasons) >= 2  # the peer and the launcher
    assert all(line.endswith("数") for line in reasons)


def test_prefix_splits_between_characters():
    assert launch("--prefix", "echo", "数" * 2000).count("数") == 2000


def test_svg_is_well_formed(tmp_path):
    xml = b'<object type="Machine"><info name="HostName" value="a&lt;&amp;\x7f&#10;"/></object>'
    (tmp_path / "machine").write_bytes(xml)
    picture = ElementTree.fromstring(command("topo", "--svg", "--from", tmp_path / "machine"))
    assert "machine a<&\\x7f\\n" in picture.itertext()


def test_trace_names_and_tids(tmp_path):
    program = f"""if True:
        import ctypes
        lib, comm = ctypes.CDLL({str(find())!r}), ctypes.c_void_p()
        lib.hk_comm_create_env(ctypes.byref(comm), None)
        lib.hk_span_begin(comm, {AWKWARD.encode()[1:]!r})
        lib.hk_span_end(comm)
        lib.hk_comm_destroy(comm)"""
    folder = tmp_path / AWKWARD
    assert launch(sys.executable, "-c", program, HOCKET_TRACE=str(folder)) == ""
    command("trace", folder, "-o", tmp_path / "json")
    events = json.loads((tmp_path / "json").read_bytes())["traceEvents"]
    assert [event["name"] for event in events if event.get("cat") == "span"] == [AWKWARD[1:18]]
    assert max(event["tid"] for event in events) < 2**31


@pytest.mark.parametrize("code", [129, 137, 255])
def test_exit_code_is_no_signal(code):
    assert f"exited with code {code}" in launch("sh", "-c", f"exit {code}")


def test_only_the_users_job_name_spans_nodes():
    node = ["--nodes", "2", "--node", "1", "--master", "localhost:1", "printenv", "HOCKET_JOB"]
    assert launch(*node, HOCKET_JOB="mine") == "mine\n"
    assert "exited with code 1" in launch(BIN / "hocket", "run", "-n", "1", *node)


def test_suspension_does_not_end_the_job():
    """The rank and its launcher stay stopped for longer than the timeout."""
    rank = "sleep 0.1; kill -STOP $PPID; echo $$; read line; sleep 0.1"
    arguments = [BIN / "hocket", "run", "-n", "1", "--timeout", "2", "sh", "-c", rank]
    with subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as launcher:
        pid = int(launcher.stdout.readline())
        os.kill(pid, signal.SIGSTOP)
        time.sleep(2.1)
        launcher.send_signal(signal.SIGCONT)
        os.kill(pid, signal.SIGCONT)
        launcher.communicate(b"\n", timeout=60)
    assert launcher.returncode == 0


def read_in_c(path):
    text = launch(BIN / "train_digits", "--epochs", "1", "--data", path)
    if "cannot read" in text:
        raise ValueError(text)
    return text[text.index("parameters") : text.index("%")]


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("language", ["C", "Python"])
def test_digits_csv(tmp_path, language):
    reader = read_in_c
    if language == "Python":
        pytest.importorskip("torch")
        reader = runpy.run_path(str(ROOT / "examples/torch_digits.py"))["read_rows"]

    def read(data):
        (tmp_path / "data").write_bytes(data)
        return reader(tmp_path / "data")

    whole = gzip.decompress((ROOT / "examples/data/digits.csv.gz").read_bytes())
    rows = b"".join(whole.splitlines(keepends=True)[:120])
    expected = read(gzip.compress(rows))
    for variant in (
        b"\xef\xbb\xbf" + rows.replace(b"\n", b"\r\n") + b"\r\n,,\r\n",
        b"pixel," * 64 + b"label\n" + rows.rstrip(),
        rows.replace(b",", b",0; "),
        rows.replace(b",", b".000000000000000000e+00 "),
        rows.decode().replace(",", "\t").encode("utf-16"),
    ):
        assert read(variant) == expected
    for bad in (b"0," * 65 + b"1", b"0," * 63 + b"1", b"0," * 64 + b"1.5", b"#N/A" + b",0" * 64):
        with pytest.raises(ValueError, match="line 121"):
            read(rows + bad)
    long = read(whole * 3)
    assert "4313 rows" in long if language == "C" else len(long) == 5391


def printed_time(arguments, row="estimated time"):
    text = command(*arguments.split())
    value, unit = re.search(rf"^  {row} .*?([\d.]+) (us|ms|s)\b", text, re.M).groups()
    return float(value) * {"us": 1, "ms": 1e3, "s": 1e6}[unit]


@pytest.mark.parametrize("ranks", ["--ranks 8", "--hosts 2+2"])
def test_commands_share_one_time_model(tmp_path, ranks):
    expected = printed_time(f"explain all_reduce 16M {ranks}", "ring")
    assert printed_time(f"plan all_reduce ring --bytes 16M {ranks} --cost") == expected
    assert printed_time(f"plan all_reduce --bytes 16M {ranks} --compare", "ring") == expected
    (tmp_path / "plan").write_text(command("plan", "all_reduce", "ring", *ranks.split()))
    rows = json.loads(re.search('data-times="(.*?)"', command("show", tmp_path / "plan"))[1])
    assert {row[0]: row[1] for row in rows}[16 << 20] == pytest.approx(expected, rel=1e-3)


def test_each_time_option_has_an_effect():
    call = "plan all_reduce ring --hosts 2+2 --rates 10,5 --cost"
    for slow in "alpha 5s", "issue 5ms", "beta 0.001", "remote-alpha 5ms", "remote-beta 0.01":
        assert printed_time(f"{call} --{slow}") > 5 * printed_time(call), slow


def test_compare_extrapolates_to_many_ranks():
    exact = printed_time("plan all_gather ring --ranks 192 --count 256 --cost")
    compared = printed_time("plan all_gather --ranks 192 --count 256 --compare", "ring")
    assert compared == pytest.approx(exact, rel=0.05)
