# SPDX-License-Identifier: Apache-2.0
"""HOCKET_OPTIMIZE: its report, the fused Adam and zero-copy buffers."""

import ctypes
import gc
import os
import random
import resource
import subprocess
import sys
from pathlib import Path

import job
import pytest

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import both_names, flat, require_native, run, same_everywhere, select  # noqa: E402
from disturbances import await_set_up, init  # noqa: E402
from ranks import RUN_LIMIT_S, die, reserved_port, start, stop  # noqa: E402
from test_torch_memory import seen  # noqa: E402
from torch import nn  # noqa: E402
from torch.autograd import forward_ad  # noqa: E402
from torch.distributed.fsdp import fully_shard  # noqa: E402
from torch.fx.experimental.proxy_tensor import make_fx  # noqa: E402
from torch.utils.flop_counter import FlopCounterMode  # noqa: E402

import hocket.torch  # noqa: E402
from hocket import _memory  # noqa: E402
from hocket.torch import _patches  # noqa: E402
from hocket.torch.optimization import _switch  # noqa: E402

ALL = "on: allocator, fused-adam, zero-copy, overlap\n"
QUOTED = {"HOCKET_REPLACE": '"gloo"', "HOCKET_TORCH_BACKEND": '""', "HOCKET_TIMEOUT": '"60"'}


def preload_allocator(place):
    source = "int mallctl(void) { return 0; }"
    subprocess.run(["cc", "-shared", "-xc", "-", "-o", place], input=source, text=True, check=True)
    ctypes.CDLL(place, ctypes.RTLD_GLOBAL)


REPORTS = [
    ("1", "hocket", None, ALL),
    ("0", "hocket", None, ""),
    ('"1"', "hocket", None, ALL),
    ("'off'\r", "hocket", None, ""),
    ('"1"', "gloo", lambda _: (hocket.torch.replace("gloo"), os.environ.update(QUOTED)), ALL),
    (" Fused_Adam, ALLOCATOR,\r", "hocket", None, "on: allocator, fused-adam\n"),
    ("", "hocket", lambda _: hocket.torch.optimize(["zero-copy"]), "on: zero-copy\n"),
    ("true", "gloo", None, "zero-copy is not available, because the backend is not hocket"),
    ("1", "hocket", lambda _: os.environ.update(HOCKET_QUIET="1"), ""),
    ("1", "hocket", lambda _: select("hocket", "python"), "on: fused-adam, overlap; allocator is"),
    ("1", "hocket", preload_allocator, "allocator is not available, because jemalloc is preloaded"),
    ("1", "hocket", lambda _: resource.setrlimit(resource.RLIMIT_FSIZE, (2**30, -1)), "ulimit -f"),
]


@pytest.mark.parametrize("value, name, prepare, line", REPORTS)
def test_rank_0_reports_once(tmp_path, capfd, value, name, prepare, line):
    def body(rank, ranks, place):
        os.environ.update(HOCKET_OPTIMIZE=value, GLOO_SOCKET_IFNAME="lo")
        if name == "gloo":
            hocket.torch.optimize_by_variable()  # as `import torch` does
        if prepare:
            prepare(f"{place}{rank}.so")
        for suffix in "ab":
            start(rank, ranks, place + suffix, name=name)
            stop()
        for patch in ("default_group", "fused_adam", "fsdp_buffers") * (value == "0"):
            function = getattr(*_patches.resolve(*_patches.PATCHES[patch].names))
            assert function.__globals__["__name__"].startswith("torch.")

    run(2, tmp_path, body)
    output = capfd.readouterr().err
    assert line in output and output.count("optimizations") == bool(line)


def test_an_unknown_name_is_refused(tmp_path):
    def body(rank, ranks, place):
        with pytest.raises(hocket.Invalid, match="optimize: .* 'adam': use .* fused-adam"):
            hocket.torch.optimize("allocator", "adam")
        os.environ["HOCKET_OPTIMIZE"] = "fast"
        with pytest.raises(hocket.Invalid, match="rank 0: HOCKET_OPTIMIZE=fast: "):
            start(rank, ranks, place)
        assert not _switch.installed

    run(1, tmp_path, body)


@pytest.mark.full
def test_the_variable_needs_no_import_and_torchscript_still_compiles_adam():
    require_native()
    program = """import torch, torch.distributed as dist
dist.init_process_group("hocket", store=dist.HashStore(), rank=0, world_size=1)
import torch.distributed.optim
assert torch.optim._functional.adam.__globals__["__name__"].startswith("torch.")
if torch.__version__ < (2, 14):  # which cannot compile its own function
    torch.jit.script(torch.optim._functional.adam)"""
    done = subprocess.run(
        [sys.executable, "-c", program],
        env=os.environ | {"HOCKET_OPTIMIZE": "1"},
        capture_output=True,
        text=True,
        timeout=RUN_LIMIT_S,
    )
    assert done.returncode == 0 and ALL in done.stderr, done.stderr


@pytest.mark.parametrize(
    "value, line",
    [
        ("1", "on: allocator, fused-adam; zero-copy is not available, because there is no process"),
        ("fast", "HOCKET_OPTIMIZE=fast: there is no optimization 'fast'"),
    ],
)
def test_without_a_group_the_first_step_applies_the_variable(tmp_path, capfd, value, line):
    def body(*_):
        os.environ["HOCKET_OPTIMIZE"] = value
        hocket.torch.optimize_by_variable()
        assert not _switch.installed
        return updates()[0]

    assert run(1, tmp_path, body) == [value == "1"]
    assert capfd.readouterr().err.count(line) == 1


@pytest.mark.full
@pytest.mark.parametrize("value, cause", [("1", "no process group"), ("", "after `import torch`")])
def test_an_unused_variable_is_reported_but_not_by_the_launcher(value, cause):
    script = "import os, torch; os.environ['HOCKET_OPTIMIZE'] = '1'"
    launcher = f"import subprocess, sys, torch; subprocess.run([sys.executable, '-c', {script!r}])"
    done = job.run([sys.executable, "-c", launcher], {"HOCKET_OPTIMIZE": value})
    assert cause in done.stdout
    assert done.returncode == 0 and done.stdout.count("HOCKET_OPTIMIZE had no effect") == 1


@pytest.mark.parametrize("flag, code", [("--fast", 0), ("--help", 0), ("-h", 0), ("--wrong", 2)])
def test_help_and_usage_errors_get_no_advice(flag, code):
    script = """import argparse, sys, hocket._optimize_notice
hocket._optimize_notice.schedule()
parser = argparse.ArgumentParser()
parser.add_argument("--fast", action="store_true")
parser.parse_args()
sys.exit(0)"""
    done = job.run([sys.executable, "-c", script, flag], {"HOCKET_OPTIMIZE": 1})
    assert (done.returncode, "had no effect" in done.stdout) == (code, flag == "--fast")


def updates(weight=lambda t: t, gradient=torch.randn_like, copies=1, **options):
    """Returns whether the fused kernel ran, and all that the program can see."""
    torch.manual_seed(0)
    whole = torch.randn(120, 5, 3, 3)
    p = nn.Parameter(weight(whole))
    optimizer = torch.optim.AdamW([p] * copies, **{"lr": 0.1, "weight_decay": 0.5} | options)
    hooks, calls, kernel = [], [], torch._fused_adamw_
    optimizer.register_step_post_hook(lambda *_: hooks.append(p._version))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(torch, "_fused_adamw_", lambda *a, **k: calls.append(kernel(*a, **k)))
        for _ in range(3):
            p.grad = gradient(p)
            optimizer.step()
    layouts = [(t._version, t.stride()) for t in (p.grad, *optimizer.state[p].values())]
    return bool(calls), [whole, p, p.grad.clone(), hooks, layouts, optimizer.state_dict()]


FUSED = {
    "default": {},
    "options": {"amsgrad": True, "maximize": True, "weight_decay": 0, "betas": (0.0, 0.3)},
    "tensor rate": {"lr": torch.tensor(0.1)},
    "explicit": {"fused": True},
    "listed twice": {"copies": 2},
    "float64": {"weight": torch.Tensor.double},
    "smallest": {"weight": lambda t: t.flatten()[:2049]},
    "zero gradient": {"gradient": lambda p: torch._efficientzerotensor(p.shape)},
    "channels last": {"weight": lambda t: t.to(memory_format=torch.channels_last)},
    "transposed": {"weight": lambda t: t.mT, "gradient": lambda p: torch.randn(p.shape)},
    "expanded gradient": {"gradient": lambda p: torch.randn(3).expand_as(p)},
}
UNFUSED = {
    "scalar": {"weight": torch.sum},
    "empty": {"weight": lambda t: t[:0]},
    "small": {"weight": lambda t: t.flatten()[:2048], "amsgrad": True, "copies": 2},
    "fused=False": {"fused": False},
    "foreach=False": {"foreach": False},
    "foreach=True": {"foreach": True},
    "slice": {"weight": lambda t: t[:, :2]},
    "bfloat16": {"weight": torch.Tensor.bfloat16},
    "complex": {"weight": torch.Tensor.cfloat},
    "subclass": {"weight": lambda t: t.as_subclass(type("Mine", (torch.Tensor,), {}))},
    "own gradient": {"gradient": torch.detach},
    "negative view": {"gradient": lambda p: torch.randn_like(p)._neg_view()},
}


@pytest.mark.filterwarnings("ignore:optimizer contains a parameter group with duplicate")
def test_adam_is_fused_where_that_is_safe(tmp_path):
    def body(*_):
        cases = FUSED | UNFUSED
        expected = {name: updates(**case)[1] for name, case in cases.items()}
        hocket.torch.optimize("fused-adam")
        for name, case in cases.items():
            is_fused, found = updates(**case)
            assert is_fused == (name in FUSED), name
            found, wanted = (plain(each) for each in (found, expected[name]))
            torch.testing.assert_close({name: found}, {name: wanted})

    def plain(tree):
        return torch.utils._pytree.tree_map_only(
            torch.Tensor, lambda t: t.as_subclass(torch.Tensor), tree
        )

    run(1, tmp_path, body)


def stepped(weight):
    weight = weight * 1
    optimizer = torch.optim.Adam([weight], 0.1, eps=1)
    weight.grad = weight.sin()
    optimizer.step()
    return weight


def tangent(x):
    with forward_ad.dual_level():
        return forward_ad.unpack_dual(stepped(forward_ad.make_dual(x, x.cos()))).tangent


def traced(x, **options):
    return make_fx(stepped, _error_on_data_dependent_ops=False, **options)(x).code


TRANSFORMS = {
    "vmap": torch.vmap(stepped),
    "jvp": lambda x: torch.func.jvp(stepped, (x,), (x.cos(),))[1],
    "functionalize": torch.func.functionalize(stepped),
    "forward AD": tangent,
    "jit": lambda x: torch.jit.trace(stepped, x, check_trace=False)(x + 1),
    "make_fx": traced,
    "pre-dispatch": lambda x: traced(x, pre_dispatch=True),
}


@pytest.mark.filterwarnings("ignore")
def test_transforms_and_tracers_see_the_default_kernel(tmp_path):
    def body(*_):
        x = torch.randn(2, 3000)
        expected = {name: transform(x) for name, transform in TRANSFORMS.items()}
        hocket.torch.optimize("fused-adam")
        for name, transform in TRANSFORMS.items():
            assert torch.as_tensor(transform(x) == expected[name]).all(), name
        with FlopCounterMode(display=False):  # which only one rank may use
            assert updates()[0]

    run(1, tmp_path, body)


def test_many_small_tensors_get_the_bits_of_the_default(tmp_path):
    def updated(seed):
        chance = random.Random(seed)
        torch.manual_seed(seed)
        dtypes = chance.choices([torch.float32, torch.float64, torch.bfloat16], [9, 3, 1], k=12)
        weights = [torch.randn(chance.randrange(2049), dtype=dtype) for dtype in dtypes]
        names = "amsgrad", "maximize", "decoupled_weight_decay"
        options = {name: chance.random() < 0.5 for name in names}
        rate = chance.choice([0.1, 0.1, torch.tensor(0.1)])
        optimizer = torch.optim.Adam(weights, rate, weight_decay=chance.choice([0, 0.3]), **options)
        for _ in range(3):
            for weight in weights:
                weight.grad = torch.randn_like(weight)
            weights[0].grad = torch._efficientzerotensor(len(weights[0]), dtype=dtypes[0])
            optimizer.step()
        return weights, [weight._version for weight in weights], optimizer.state_dict()

    def body(*_):
        expected = list(map(updated, range(30)))
        hocket.torch.optimize("fused-adam")
        torch.testing.assert_close(list(map(updated, range(30))), expected, rtol=0, atol=0)

    run(1, tmp_path, body)


def test_small_and_large_views_are_updated_in_order(tmp_path):
    def updated():
        whole = torch.ones(3000)
        views = [whole[:10], whole[:], whole[:20]]
        for i, view in enumerate(views):
            view.grad = torch.full_like(view, i - 0.5)
        torch.optim.AdamW(views, 0.5, weight_decay=1).step()
        return whole

    def body(*_):
        expected = updated()
        hocket.torch.optimize("fused-adam")
        torch.testing.assert_close(updated(), expected)

    run(1, tmp_path, body)


def test_adam_refuses_what_the_default_refuses(tmp_path):
    def body(*_):
        hocket.torch.optimize("fused-adam")
        optimizer = torch.optim.Adam([p := nn.Parameter(torch.ones(4))])
        p.grad = torch.ones(4)
        optimizer.step()
        p.data, p.grad = torch.ones(2, 4000)
        with pytest.raises(RuntimeError, match="must match the size"):
            optimizer.step()
        with torch.inference_mode():
            p = torch.ones(4000)
        p.grad = torch.ones(4000)
        with pytest.raises(RuntimeError, match="Inplace update to inference tensor"):
            torch.optim.Adam([p]).step()

    run(1, tmp_path, body)


def test_replicas_with_different_thread_counts_stay_equal(tmp_path):
    def body(rank, *_):
        hocket.torch.optimize("fused-adam")
        torch.set_num_threads(1 + 2 * rank)
        return updates(lambda _: torch.randn(70001))[1][1].tolist()

    first, second = run(2, tmp_path, body)
    assert first == second


def train(model, steps=4):
    optimizer = torch.optim.Adam(model.parameters())
    for _ in range(steps):
        optimizer.zero_grad()
        model(torch.randn(2, 800)).sum().backward()
        optimizer.step()


# Each rank's variable, the ranks that call optimize() in the job, the warning, and who fuses.
DIFFERENCES = [
    (["1", ""], [], "rank 0 has fused-adam, but rank 1 does not", False),
    (["allocator", "1", "1"], [], "has fused-adam, but rank 0 does not", False),
    (["fused-adam", "1"], [], "rank 1 has allocator, but rank 0 does not", True),
    (["", ""], [1], "rank 1 has fused-adam, but rank 0 does not", False),
    (["", ""], [0, 1], None, True),
    (["1", "1"], [0], None, True),
    (["1", ""], [0, 1], "", True),
]


@pytest.mark.slow(after=2)
@pytest.mark.sampled(6)
@pytest.mark.parametrize("name", ["hocket", "gloo", "real gloo"])
@pytest.mark.parametrize("values, callers, warning, is_fused", DIFFERENCES)
def test_ranks_that_differ_stay_equal(tmp_path, caplog, name, values, callers, warning, is_fused):
    def body(rank, ranks, place):
        os.environ.update(HOCKET_OPTIMIZE=values[rank], GLOO_SOCKET_IFNAME="lo")
        hocket.torch.optimize_by_variable()
        start(rank, ranks, place, name="gloo" if name == "real gloo" else select(name))
        if rank in callers:
            hocket.torch.optimize()
        train(model := nn.parallel.DistributedDataParallel(nn.Linear(800, 8)))
        assert same_everywhere(flat(model)) and updates()[0] == is_fused
        dist.barrier()
        return caplog.text

    log = "".join(run(len(values), tmp_path, body))
    assert "HOCKET_OPTIMIZE" not in log if warning is None else warning in log


def test_a_group_with_an_outsider_does_not_change_a_job(tmp_path, caplog):
    def body(rank, _ranks, place):
        if rank < 2:
            os.environ["HOCKET_OPTIMIZE"] = "1"
            start(rank, 2, place)
        if rank > 0:
            hocket.torch.create_group(dist.FileStore(place + "b", 2), rank - 1, 2).shutdown()
        return updates()[0], "would round differently" in caplog.text

    assert run(3, tmp_path, body) == [(True, False), (True, True), (False, False)]


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("values", ["110", "001", "101"])
def test_a_respawned_rank_rounds_as_its_job(tmp_path, caplog, values):
    def body(rank, _processes, place, port):
        os.environ["HOCKET_OPTIMIZE"] = values[rank]
        init(rank, 2, place, port, replacements=1)
        model = nn.parallel.DistributedDataParallel(nn.Linear(800, 8))
        optimizer = torch.optim.Adam(model.parameters())
        training = hocket.torch.FaultTolerant(model, optimizer)
        await_set_up(rank, place)
        for step in training.steps(6):
            with training:
                if (rank, step) == (1, 2):
                    die()
                model(torch.randn(2, 800)).sum().backward()
                optimizer.step()
        assert updates()[0] == (values == "110") and ("follows it" in caplog.text) == (rank == 2)

    tmp_path.chmod(0o700)
    run(3, tmp_path, body, reserved_port(), lost=(1,))


@pytest.mark.slow(after=1)
@both_names
def test_only_buckets_that_the_program_cannot_see_are_shared(tmp_path, name):
    def body(rank, ranks, place):
        start(rank, ranks, place, name=select(name))
        hocket.torch.optimize()
        net, own = nn.Linear(800, 800), torch.zeros(1 << 20)
        net.weight.register_post_accumulate_grad_hook(
            lambda _: dist.all_reduce(own, async_op=True).wait() and None
        )
        train(nn.parallel.DistributedDataParallel(net, gradient_as_bucket_view=True))
        assert not _memory._shown
        train(model := nn.parallel.DistributedDataParallel(nn.Linear(800, 800)))
        ((address, size),) = _memory._shown.items()
        gradient = model.module.weight.grad
        assert not seen(gradient) and not gradient._is_view()
        content = ctypes.string_at(address, size)
        if not (pid := os.fork()):
            del model, gradient
            gc.collect()
            _reuse = [torch.ones(1 << 15) for _ in range(400)]
            maps = Path("/proc/self/maps").read_text().partition(f"\n{address:x}-")[2]
            os._exit(maps.split()[1:2] != ["rw-s"])  # a copy would be private
        assert os.waitpid(pid, 0)[1] == 0 and ctypes.string_at(address, size) == content
        stop()
        assert name == "gloo" or not _memory._shown

    run(2, tmp_path, body)


@pytest.mark.slow(after=1)
@both_names
def test_fsdp_reuses_shared_buffers_and_keeps_gradients_private(tmp_path, name):
    def body(rank, ranks, place):
        hocket.torch.optimize()
        start(rank, ranks, place, name=select(name))
        net = nn.Sequential(nn.Linear(800, 1200), nn.Linear(1200, 500), nn.Linear(500, 600))
        for module in *net, net:
            fully_shard(module)
        train(net)
        memory = hocket.torch.training._memory.of(None, "a test").memory
        registered = dict(memory._mine)
        with torch.profiler.profile() as profile:
            train(net, 1)
        assert registered and memory._mine == registered
        assert not any(seen(p.grad.to_local()) for p in net.parameters())
        calls = [event.name for event in profile.events()]
        assert calls.count("aten::_fused_adam_") == 1
        assert calls.count("aten::addcdiv_") == 3  # the default kernel, for the biases only
        fully_shard(nn.Linear(800, 11000))(torch.ones(800))
        assert memory._mine == registered  # a large buffer is not kept
        stop()

    run(2, tmp_path, body)


@pytest.mark.slow
@both_names
def test_buckets_are_shared_again_after_a_recovery(tmp_path, name):
    def body(rank, ranks, place, port):
        os.environ["HOCKET_OPTIMIZE"] = "1" if ranks > 1 else "0"
        init(rank, ranks, place, port, name=select(name))
        torch.manual_seed(0)
        model = nn.parallel.DistributedDataParallel(nn.Linear(800, 800))
        optimizer, x = torch.optim.Adam(model.parameters(), eps=1e-3), torch.randn(2, 800)
        training = hocket.torch.FaultTolerant(model, optimizer)
        for step in training.steps(10):
            with training:
                if (rank, step) == (1, 5):
                    die()
                optimizer.zero_grad()
                model(x).square().mean().backward()
                optimizer.step()
        assert len(_memory._shown) == (ranks > 1)
        return model.module.weight[400].tolist()

    (expected,) = run(1, tmp_path, body, reserved_port())
    first, _, last = run(3, tmp_path, body, reserved_port(), lost=(1,))
    assert first == last == pytest.approx(expected, abs=1e-6)
