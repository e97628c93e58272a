# SPDX-License-Identifier: Apache-2.0
"""JAX jobs on the installed package, with Gloo as the oracle. tests/jax/check runs this."""

import json
import os
import re
import shutil
import sys
from importlib.metadata import version
from pathlib import Path

import job
import numpy as np
import pytest
import testbed
from sample import FULL

import hocket

HERE = Path(__file__).parent
SCENARIO = [sys.executable, HERE / "scenarios.py"]
PROGRAMS = int(os.environ.get("JAX_PROGRAMS", 500 if FULL else 48))
COMPILE_FAST = "--xla_backend_optimization_level=0"
LAYOUTS = [(p, d, 1) for p in (2, 3, 4) for d in (1, 2)] + [(2, 2, 2), (4, 1, 2)]


def launch(command, processes=2, devices=1, options=(), succeeds=True, **variables):
    variables = {"HOCKET_JAX": 1, "HOCKET_TIMEOUT": 90, "JAX_NUM_CPU_DEVICES": devices, **variables}
    launcher = ["hocket", "run", "-n", processes, *options, "--"] if processes else []
    # JAX's preemption service has calls in flight at exit. The coordinator does not drain its gRPC
    # completion queue, and gRPC aborts if that is not empty when the server is destroyed.
    variables["JAX_ENABLE_PREEMPTION_SERVICE"] = 0
    done = job.run([*launcher, *command], variables, timeout_s=120 + 2 * PROGRAMS)
    assert (done.returncode == 0) == succeeds, done.stdout
    return done.stdout


def cache_in(folder):
    return {"JAX_COMPILATION_CACHE_DIR": folder, "JAX_PERSISTENT_CACHE_MIN_COMPILE_TIME_SECS": 0}


def start_by_hand(ranks, count, arguments, variables):
    address = f"127.0.0.1:{ranks.reserve_port()}"
    ranks.variables.update(JAX_COORDINATOR_ADDRESS=address, JAX_COORDINATOR_BIND_ADDRESS=address)
    return ranks.start_ranks([*SCENARIO, *arguments], [job.local] * count, variables)


@pytest.fixture(scope="module")
def on_two_hosts(tmp_path_factory):
    """Returns a function like launch() for two network namespaces."""
    names = tmp_path_factory.mktemp("hosts") / "hosts"
    names.write_text("".join(f"{testbed.address(h)} host{h}\n" for h in (0, 1)))

    def run(command, processes=2, devices=1, **variables):
        start = f"hocket run -n {processes // 2} --nodes 2 --master host0:29500 --bind none"
        script = f"""mount --bind {names} /etc/hosts
            host() {{ ip netns exec host$1 unshare --uts sh -c 'hostname $0; exec "$@"' host$1 \\
                {start} --node $1 -- "${{@:2}}"; }}
            host 1 "$@" & host 0 "$@" && wait $!"""
        inside = [sys.executable, testbed.__file__, "run", 2, "bash", "-c", script, "bash"]
        return launch([*inside, *command], 0, devices, HOME=names.parent, **variables)

    return run


def test_a_slow_link_is_compressed():
    options = "--transport", "tcp", "--pace", "100mbit"
    output = launch([*SCENARIO, "total", 100_000], options=options, HOCKET_STATS=1)
    assert output.count("hocket 3") == 2 and "lossless compression: saved" in output


def test_auto_gives_workers_to_a_large_call_on_one_host():
    """The repeated interface asks for threads even with few CPUs."""
    variables = {"HOCKET_DEBUG": "INFO", "HOCKET_DEBUG_SUBSYS": "TUNING"}
    output = launch([*SCENARIO, "total", 1 << 20], HOCKET_SOCKET_IFNAME="lo,lo", **variables)
    assert output.count("hocket 3") == 2 and re.search(r"parts, threads: [3-6]", output)


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("processes", "devices", "hosts"), LAYOUTS)
def test_random_programs_match_gloo(processes, devices, hosts, on_two_hosts, tmp_path):
    count = max(PROGRAMS * (5 if processes == 2 else 1) // 20, 6)  # each process compiles them all
    first = 1000 * LAYOUTS.index((processes, devices, hosts))
    start = launch if hosts == 1 else on_two_hosts
    for mode in "off", "on":
        (tmp_path / mode).mkdir()
        command = [sys.executable, HERE / "random_programs.py", first, count, tmp_path / mode]
        variables = {"XLA_FLAGS": COMPILE_FAST}
        if mode == "on":
            variables |= {"PJRT_NPROC": 3 * devices, **cache_in(tmp_path)}
        output = start(command, processes, devices, HOCKET_JAX=mode, **variables)
    for process in range(processes):
        gloo, ours = (np.load(tmp_path / mode / f"{process}.npz") for mode in ("off", "on"))
        assert len(gloo) == len(ours) == count
        for seed in gloo:
            np.testing.assert_allclose(ours[seed], gloo[seed], 1e-7, 1e-7, False, f"seed {seed}")
    modules = json.loads(re.search(r'\{"hocket".*', output)[0])
    print(f"{count} programs, modules: {modules}")
    assert modules["hocket"] > count / 2 and modules["gloo"] == 0, output


@pytest.mark.full
def test_netket_reaches_the_energy_of_gloo():
    gloo, ours = (launch([*SCENARIO, "netket"], HOCKET_JAX=mode) for mode in ("off", "on"))
    energies = [float(re.search(r"energy (\S+)", output)[1]) for output in (gloo, ours)]
    print(ours)
    assert energies[1] == pytest.approx(energies[0], rel=1e-9)
    assert re.search(r"'hocket': [1-9]\d*, 'gloo': 0", ours)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("kind", ["custom-call", "while", "conditional", "print"])
def test_independent_collectives_are_ordered(kind):
    command, unbound = [*SCENARIO, "independent", kind], ["--bind", "none"]
    # XLA would merge the sums into one.
    command = ["env", "XLA_FLAGS=--xla_disable_hlo_passes=cpu-all-reduce-combiner", *command]
    assert launch([*command, "yes"], options=unbound, PJRT_NPROC=4).count(": ordered") == 2
    swapped = launch([*command, "no"], options=unbound, PJRT_NPROC=4, succeeds=False)
    assert "different operations" in swapped and "AssertionError" not in swapped


def test_modules_in_different_orders_are_a_mismatch():
    output = launch([*SCENARIO, "reordered"], succeeds=False)
    assert re.search(r"different operations(.*permute f32\[4\] in jit_program){2}", output)
    assert " tag" not in output


@pytest.mark.sampled(1)
@pytest.mark.parametrize("processes", [2, 4])
def test_threads_start_functions_in_any_order(processes, tmp_path):
    output = launch([*SCENARIO, "crossed"], processes, PJRT_NPROC=2, **cache_in(tmp_path))
    assert output.count(": right") == processes


@pytest.mark.sampled(1)
@pytest.mark.parametrize("processes", [2, 3])
def test_a_step_beside_a_prefetch_thread_may_differ(processes):
    assert launch([*SCENARIO, "prefetch"], processes, PJRT_NPROC=2).count(": right") == processes


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("scenario", "devices", "text"),
    [
        ("unmatched main", 1, "rank 1 called all-reduce f32[1] in jit_"),
        ("out_of_order", 2, "XLA runs one function at a time"),
    ],
)
def test_a_mismatch_with_threads_is_no_timeout(scenario, devices, text):
    assert text in launch([*SCENARIO, *scenario.split()], 2, devices, succeeds=False)


def test_a_workers_function_that_differs_is_named_before_the_timeout():
    output = launch([*SCENARIO, "unmatched", "worker"], HOCKET_TIMEOUT=15, succeeds=False)
    assert output.index("only from the main thread") < output.index("time limit passed")


def test_workers_may_start_two_closures_in_different_orders():
    assert launch([*SCENARIO, "closures"], PJRT_NPROC=4).count(": right") == 2


def test_too_few_threads_of_xla_are_named():
    one_cpu = ["taskset", "-c", min(os.sched_getaffinity(0))]
    output = launch([*one_cpu, *SCENARIO, "crossed"], HOCKET_TIMEOUT=3, succeeds=False)
    assert "set PJRT_NPROC=2" in output and "time limit passed" in output


def test_without_threads_that_communicate_constants_may_differ():
    assert launch([*SCENARIO, "constants"]).count(": 8.0") == 2


def test_stored_modules_run_in_a_job_with_other_ranks(tmp_path):
    for devices in 2, 3:
        assert launch([*SCENARIO, "stored", tmp_path], 2, devices).count(": right") == 2


def test_modules_keep_the_order_of_their_dispatch():
    assert launch([*SCENARIO, "dispatched"], options=["--bind", "none"]).count("{3.0}") == 2


@pytest.mark.parametrize(("processes", "devices"), [(2, 2), (0, 4)])
def test_part_of_the_devices_fallback_and_new_backend(processes, devices):
    output = launch([*SCENARIO, "lifecycle"], processes, devices)
    assert output.count(": hocket 10") == 2 * max(processes, 1)
    warning = "stays on Gloo: unknown reduction: multiply of complex numbers"
    assert output.count(warning) == max(processes, 1) and "WARN" not in output


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("processes", "devices"), [(4, 1), (2, 2)])
@pytest.mark.parametrize("kind", ["kill", "max", "permute"])
def test_every_survivor_names_the_failure(kind, processes, devices):
    with job.Job({"HOCKET_JAX": 1, "JAX_NUM_CPU_DEVICES": devices}) as ranks:
        *survivors, last = start_by_hand(ranks, processes, ["failure", kind], lambda rank: {})
        for survivor in survivors:
            line = job.wait_until(lambda p=survivor: re.search(r"process \d: after .*", p.output))[
                0
            ]
            print(line)
            cause = "killed|died" if kind == "kill" else "different operations"
            assert re.search(cause, line)
            assert re.search(rf"pid {last.pid}\)|in JAX processes \d, {processes - 1}", line)


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("processes", "devices"), [(4, 1), (2, 2)])
def test_why_and_top_see_a_hang(processes, devices, tmp_path):
    records = {"HOCKET_FLIGHT_RECORDER": tmp_path}
    with job.Job({"HOCKET_JAX": 1, "JAX_NUM_CPU_DEVICES": devices, **records}) as ranks:
        *_, last = start_by_hand(ranks, processes, ["failure", "hang"], lambda rank: {})
        job.wait_until(lambda: "ready" in last.output)
        names_it = re.compile(rf"Rank \d \(host \S+ pid {last.pid}\)").search
        answer = job.wait_until(lambda: job.run(["hocket", "why"], records).stdout, names_it)
        assert "partial" not in answer
        assert "all-reduce f32[1] in jit__lambda" in answer and " tag" not in answer
        assert str(last.pid) in job.run(["hocket", "top", "--once"], records).stdout


def test_launcher_names_the_process_that_raised():
    output = launch([*SCENARIO, "exception"], 2, 2, succeeds=False)
    assert re.search(r"hocket run: rank 1 \(pid \d+\) ended with ValueError: bad batch", output)


def test_a_node_with_another_command_is_refused():
    with job.Job({"HOCKET_JAX": 1}) as ranks:
        node = lambda r: {"HOCKET_JOB": "", "HOCKET_COMMAND": f"{r}:job{r}"}  # noqa: E731
        _, other = start_by_hand(ranks, 2, ["total"], node)
        job.wait_until(lambda: "another job (command=job0; this is command=job1)" in other.output)


def test_processes_must_agree():
    with job.Job() as ranks:
        start_by_hand(ranks, 2, ["total"], lambda rank: {"HOCKET_JAX": 1} if rank else {})
        assert ranks.wait() == [1, 1]
        for process in ranks.processes:
            assert re.search("not enabled in process 0, but enabled .* process 1", process.output)


def test_compilation_cache_keeps_the_routes_apart(tmp_path):
    cache = cache_in(tmp_path)
    # Gloo hangs in a cached module of jaxlib 0.12.1, also without hocket.
    cached = ("route", "gloo compiled") if version("jaxlib") == "0.12.1" else ("total", "gloo 3")
    for mode, scenario, expected, entries in [
        (0, "total", "gloo 3", 1),
        (1, "total", "hocket 3", 2),
        (1, "total", "hocket 3", 2),
        (0, *cached, 2),
    ]:
        assert launch([*SCENARIO, scenario], HOCKET_JAX=mode, **cache).count(expected) == 2
        assert len(list(tmp_path.glob("*psum*-cache"))) == entries


def test_compression_and_secret(on_two_hosts, tmp_path):
    (secret := tmp_path / "secret").write_text(os.urandom(32).hex())
    secret.chmod(0o600)
    variables = {"HOCKET_SECRET_FILE": secret, "HOCKET_SECURITY": "private", "HOCKET_WIRE": "bf16"}
    traces = tmp_path / "traces"
    output = on_two_hosts([*SCENARIO, "total", 1 << 20], HOCKET_TRACE=traces, **variables)
    assert output.count("hocket 3") == 2
    report = job.run(["hocket", "trace", traces]).stdout
    sent_mb = float(re.search(r"^0 .*", report, re.M)[0].split()[6])
    assert 2 < sent_mb < 2.2, report


def test_rdma_on_the_mock():
    mock = Path(os.environ["BUILD"], "mock_verbs/libibverbs.so.1")
    variables = {"HOCKET_TRANSPORT": "ib", "HOCKET_LIBIBVERBS": mock, "HOCKET_STATS": 1}
    output = launch([*SCENARIO, "total", 1 << 18], 0, 4, **variables)
    assert "hocket 10" in output and re.search("ib: sent [1-9]", output)


def test_example():
    example = HERE.parents[1] / "examples/jax_train.py"
    assert "matches one device" in launch([sys.executable, example], 2, 2)


@pytest.mark.parametrize(
    ("variable", "before", "after", "expected"),
    [
        ("", "", "assert 'libhocket' not in open('/proc/self/maps').read()", "^process 0: gloo 3"),
        ("", "import hocket.jax; hocket.jax.enable()", "", "^process 0: hocket 3"),
        ("1", "jax.__version__ = '9.0'", "", "^process 0: hocket 3"),
        ("1", "jax.__version__ = '0.9.2'", "", "^hocket.jax: every.* or later\n.*gloo 3"),
        ("1", "del jax._src.lib._xla.register_xla_transform", "", "^hocket.jax: every.*\n.*gloo 3"),
        ("force", "jax.__version__ = '0.9.2'", "", "^process 0: hocket 3"),
        ("", "", "import hocket.jax; hocket.jax.enable()", "Invalid: call .* before JAX first"),
        ("maybe", "", "", "HOCKET_JAX='maybe' must be on, off or force"),
    ],
)
def test_switches(variable, before, after, expected):
    script = f"import jax, scenarios\n{before}\nscenarios.total()\n{after}"
    options = {"HOCKET_JAX": variable, "PYTHONPATH": HERE, "succeeds": expected.startswith("^")}
    assert re.search(expected, launch([sys.executable, "-c", script], 0, 2, **options))


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("file", "old", "new", "reason"),
    [
        ("_calls", '"add": 0, "multiply": 1', '"add": 1, "multiply": 1', "psum gave a wrong"),
        (
            "_private",
            "original(module, devices, *args, **kwargs) + suffix(ids)",
            "'key'",
            "self-test",
        ),
        ("_private", "include_in_jit_key=True", "", "another thread went unnoticed"),
        ("_private", "_xla.register_xla_transform(", "_xla.renamed(", "no attribute 'renamed'"),
        ("_ranks", "library().free.hki_xla_detach()", "os.kill(os.getpid(), 9)", "exit code -9"),
    ],
)
def test_self_test_leaves_a_faulty_plugin_off(file, old, new, reason, tmp_path):
    package = shutil.copytree(Path(hocket.__file__).parent, tmp_path / "hocket")
    variables = {"PYTHONPATH": tmp_path, "XDG_CACHE_HOME": tmp_path / "cache"}
    assert "hocket 3" in launch([*SCENARIO, "total"], 0, 2, **variables)
    source = package / f"jax/{file}.py"
    source.write_text(source.read_text().replace(old, new))
    output = launch([*SCENARIO, "total"], **variables)
    assert output.count(": gloo 3") == output.count("hocket.jax") == output.count(reason) == 2
