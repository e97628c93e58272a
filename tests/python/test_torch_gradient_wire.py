# SPDX-License-Identifier: Apache-2.0
"""HOCKET_GRADIENT_WIRE. Gradients are given, so each rank knows their exact average."""

from __future__ import annotations

import copy
import gc
import os
import pickle
import sys
import weakref
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import job
import pytest
import testbed
from ranks import die, run, stop

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")
from contract import both_backends, both_names, flat, same_everywhere, start  # noqa: E402
from torch import Tensor, nn  # noqa: E402
from torch.distributed import fsdp  # noqa: E402
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import allreduce_hook  # noqa: E402
from torch.distributed.algorithms.model_averaging.utils import average_parameters  # noqa: E402
from torch.distributed.device_mesh import init_device_mesh  # noqa: E402
from torch.nn.parallel import DistributedDataParallel as DDP  # noqa: E402

import hocket.torch  # noqa: E402
from hocket.torch.training import _gradient_wire  # noqa: E402

BACKEND = os.environ.get("HOCKET_TORCH_BACKEND", "native")
# No size is a multiple of a block, and neighbors differ greatly in magnitude.
SCALES = {(151, 131): 8, (1500,): 1e-3, (67, 33): 1e-3, (99, 101): 8, (41, 53): 1e-3, (3, 5): 1e-3}
SMALL = (1500,), (3, 5)
# The least and the greatest error, relative to a gradient's largest element.
ERRORS = {"off": (0, 1e-6), "bf16": (3e-4, 0.01), "int8": (2e-3, 0.03), "fp8": (0.02, 0.12)}


def gradients(rank: int) -> list[Tensor]:
    random = torch.Generator().manual_seed(rank)
    return [scale * torch.randn(shape, generator=random) for shape, scale in SCALES.items()]


class Given(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.weights = nn.ParameterList(map(torch.zeros, SCALES))

    def forward(self, given: list[Tensor]) -> Any:
        return sum((p * gradient).sum() for p, gradient in zip(self.weights, given))


def backward(model: Any) -> Any:
    model.zero_grad()
    model(gradients(dist.get_rank())).backward()
    return model


def whole(tensor: Any) -> Any:
    return tensor.full_tensor() if hasattr(tensor, "full_tensor") else tensor


def check(model: Any, wire: str, ranks: Any = None, factor: float = 1, rounding: float = 0) -> None:
    """Compares with the average over ``ranks``. By default all take part, and must be equal."""
    every = zip(*map(gradients, ranks or range(dist.get_world_size())))
    for p, terms in zip(model.parameters(), every):
        found, exact = whole(p.grad), torch.stack(terms).mean(0) * factor
        least, greatest = ERRORS["off" if p.shape in SMALL else wire]
        error = (found - exact).abs().max() / exact.abs().max()
        assert least <= error < greatest + rounding, (p.shape, error)
        assert ranks or same_everywhere(found)


def launch(
    folder: Path,
    body: Callable[[int], None],
    variables: str = "",
    hosts: str = "ab",
    name: str = "hocket",
    backend: str = BACKEND,
    lost: tuple[int, ...] = (),
    breaks: bool = False,
) -> None:
    """``variables`` lack their prefix. One with commas has a value for each rank."""

    def main(rank: int, ranks: int, place: str) -> None:
        for word in f"GRADIENT_WIRE=int8 TUNE=off HOST_KEY={hosts[rank]} {variables}".split():
            key, values = word.split("=")
            os.environ[f"HOCKET_{key}"] = (values.split(",") * ranks)[rank]
        start(rank, ranks, place, name, backend)
        body(rank)
        if not breaks:
            stop()

    run(len(hosts), folder, main, lost=lost)


def notices(capfd: Any) -> list[str]:
    lines = capfd.readouterr().err.splitlines()
    return [line for line in lines if line.startswith("hocket: HOCKET_GRADIENT_WIRE=")]


def check_overflow(model: Any, rank: int) -> None:
    for index in range(2):  # a large and a small parameter
        given = gradients(rank)
        given[index].view(-1)[700] = torch.inf if rank == 1 else 0
        model.zero_grad()
        scaler, optimizer = torch.amp.GradScaler("cpu", 4), torch.optim.SGD(model.parameters(), 1)
        scaler.scale(model(given)).backward()
        assert not whole(list(model.parameters())[index].grad).isfinite().all()
        scaler.step(optimizer)
        scaler.update()
        assert scaler.get_scale() == 2 and not any(whole(p).any() for p in model.parameters())


def check_own_calls(group: Any = None) -> None:
    ranks = dist.get_world_size()
    values = torch.arange(ranks << 15).float()
    dist.all_reduce(total := values.clone(), group=group)
    dist.reduce_scatter_tensor(part := torch.empty(1 << 15), values, group=group)
    assert total.equal(ranks * values) and part.equal(total.chunk(ranks)[dist.get_rank()])


@pytest.mark.sampled(2)
@both_names
@both_backends
@pytest.mark.parametrize("wire", ["fp8", "int8", "bf16"])
@pytest.mark.parametrize("more", ["", "OPTIMIZE=1", "WIRE=onebit"])
def test_ddp(tmp_path: Path, capfd: Any, name: str, backend: str, wire: str, more: str) -> None:
    def body(rank: int) -> None:
        for option in "find_unused_parameters", "static_graph", "gradient_as_bucket_view":
            model = DDP(Given(), bucket_cap_mb=0.05, **{option: True})
            for _ in range(3):
                check(backward(model), wire)
        assert model._has_rebuilt_buckets
        with model.no_sync():
            check(backward(model), "off", [rank])
        model(gradients(rank)).backward()
        check(model, wire, factor=2)
        check_overflow(model, rank)
        assert b"hocket" not in (saved := pickle.dumps(model))
        assert list(model.state_dict()) == [f"module.{key}" for key in Given().state_dict()]
        for clone in pickle.loads(saved), copy.deepcopy(model):
            check(backward(clone), wire)
        model = DDP(Given(), find_unused_parameters=True)
        model(gradients(rank)[:3]).backward()
        assert [p.grad is None for p in model.parameters()] == [False] * 3 + [True] * 3

    launch(tmp_path, body, f"GRADIENT_WIRE={wire} {more}", "aab", name, backend)
    (line,) = notices(capfd)
    assert f"compresses the gradients in DDP's all_reduce between hosts to {wire}" in line


def test_weights_and_own_calls_stay_exact(tmp_path: Path) -> None:
    def body(rank: int) -> None:
        model, side = DDP(Given(), bucket_cap_mb=0.05), dist.new_group()
        for p in model.parameters():
            p.register_hook(lambda _: check_own_calls())
        with ThreadPoolExecutor(1) as thread:
            calls = [thread.submit(check_own_calls, side) for _ in range(20)]
            for _ in range(2):
                check(backward(model), "int8")
        assert not any(call.exception() for call in calls)
        weights = gradients(rank)
        average_parameters(iter(weights), dist.group.WORLD)
        assert all(w.equal((a + b) / 2) for w, a, b in zip(weights, gradients(0), gradients(1)))

    launch(tmp_path, body)


def test_an_own_hook_wins(tmp_path: Path, capfd: Any) -> None:
    def body(_rank: int) -> None:
        for model in DDP(Given()), backward(DDP(Given())):
            model.register_comm_hook(None, allreduce_hook)
            check(backward(model), "off")
            with pytest.raises(RuntimeError, match="only be called once"):
                model.register_comm_hook(None, allreduce_hook)
        for kind, rounding in ("ALLREDUCE", 0), ("FP16_COMPRESS", 1.5e-3):
            model = DDP(Given())
            model._register_builtin_comm_hook(getattr(dist.BuiltinCommHookType, kind))
            check(backward(model), "off", rounding=rounding)
        reducer = weakref.ref(backward(DDP(Given())).reducer)
        gc.collect()
        assert reducer() is None

    launch(tmp_path, body)
    assert ["its own communication hook" in line for line in notices(capfd)] == [False, True]


@pytest.mark.full(after=1)
@both_backends
def test_join_and_subgroups(tmp_path: Path, backend: str) -> None:
    def body(rank: int) -> None:
        for by_all in True, False:
            model = DDP(Given(), bucket_cap_mb=0.05)
            with model.join(divide_by_initial_world_size=by_all):
                for step in range(rank + 1):
                    check(backward(model), "int8", range(step, 3), 1 - by_all * step / 3)
        for ranks, wire in ([0, 1], "off"), ([1, 2], "int8"):
            group = dist.new_group(ranks)
            if rank in ranks:
                check(backward(DDP(Given(), process_group=group)), wire, ranks)

    launch(tmp_path, body, hosts="aab", backend=backend)


@pytest.mark.skipif(torch.__version__ < (2, 8), reason="DDP skips buckets from torch 2.8 on")
def test_a_skipped_first_bucket(tmp_path: Path) -> None:
    def body(rank: int) -> None:
        options = {"find_unused_parameters": True, "skip_all_reduce_unused_params": True}
        model = DDP(Given(), bucket_cap_mb=0.001, **options)
        with model.join(divide_by_initial_world_size=False):
            model(gradients(rank)[:2]).backward()
        assert model.module.weights[1].grad.allclose((gradients(0)[1] + gradients(1)[1]) / 2)

    launch(tmp_path, body)


@pytest.mark.parametrize(
    "wire, outlier, warnings", [("int8", 2e3, 1), ("int8", 9, 0), ("fp8", 2e3, 0)]
)
def test_a_large_feature(tmp_path: Path, capfd: Any, wire: str, outlier: float, warnings: int):
    def body(_rank: int) -> None:
        model, x = DDP(nn.Linear(40, 64)), torch.tensor([outlier] + [1.0] * 9 + [0] * 30)
        for _ in range(3):
            model(x).sum().backward()
        assert model.module.weight.grad[:, :10].all() == (not warnings)

    launch(tmp_path, body, f"GRADIENT_WIRE={wire} QUIET=1")
    assert capfd.readouterr().err.count("of a parameter of shape [64, 40] to zero") == warnings


def test_fp8_rounds_as_pytorch_does(tmp_path: Path) -> None:
    def rounded(blocks: Tensor) -> Tensor:
        scale = blocks.abs().amax(1, keepdim=True).bfloat16().float()
        codes = (blocks * torch.tensor(448.0).div(scale)).to(torch.float8_e4m3fn)
        return codes.float() * torch.tensor(1 / 448) * scale

    def body(rank: int) -> None:
        torch.manual_seed(0)
        every = torch.arange(-(1 << 15), 1 << 15).short().view(torch.bfloat16).float()
        every = every[every.abs() <= 448]  # with each tie
        every = torch.cat([every, every.nextafter(2 * every), every.nextafter(0 * every)])
        unscaled = nn.functional.pad(every, (0, -len(every) % 254)).view(-1, 127)
        scaled = torch.randn(500, 128) ** 5 * torch.logspace(-30, 30, 500)[:, None]
        blocks = torch.cat([nn.functional.pad(unscaled, (0, 1), value=448), scaled])
        given = torch.cat([blocks * rank, blocks * (1 - rank)])  # a rank's own part is not encoded
        dist.reduce_scatter_tensor(found := torch.empty_like(blocks), given)
        assert found.equal(rounded(blocks))

    launch(tmp_path, body, "GRADIENT_WIRE=off WIRE=fp8 ISA=auto,ref")


@pytest.mark.skipif(torch.__version__ < (2, 9), reason="FSDP2 is compressed from torch 2.9 on")
@pytest.mark.slow(after=1)
@pytest.mark.full(after=2)
@pytest.mark.parametrize(
    "hosts, wire, name, backend, more",
    [
        ("aabb", "int8", "gloo", BACKEND, ""),
        ("aaabbb", "off", "hocket", BACKEND, "GRADIENT_WIRE=fp8"),
        ("aaab", "off", "gloo", "python", "GRADIENT_WIRE=bf16"),
        ("aaabbb", "off", "gloo", BACKEND, "GRADIENT_WIRE=auto"),
        ("aaaaab", "off", "hocket", "python", ""),
        ("aabbcc", "fp8", "gloo", BACKEND, "GRADIENT_WIRE=fp8 OPTIMIZE=1"),
        ("abcdef", "fp8", "hocket", "python", "GRADIENT_WIRE=fp8"),
        ("aaaabbbb", "fp8", "hocket", BACKEND, "GRADIENT_WIRE=fp8 OPTIMIZE=1"),
        ("abab", "off", "hocket", BACKEND, ""),
        ("abcdef", "off", "gloo", BACKEND, "GRADIENT_WIRE=fp8 SITE=a,a,a,b,b,b"),
        ("abcdef", "fp8", "hocket", BACKEND, "GRADIENT_WIRE=fp8 SITE=a,a,b,b,b,b"),
    ],
)
def test_tensor_parallel_replicas_stay_equal(tmp_path, hosts, wire, name, backend, more) -> None:
    from torch.distributed.tensor import Shard, distribute_tensor

    class Parallel(nn.Module):
        def __init__(self, shard: Callable[[], Tensor]) -> None:
            super().__init__()
            self.before = nn.ParameterList([shard()])
            self.replicated = Given()
            self.after = nn.ParameterList([shard()])

        def forward(self, given: list[Tensor]) -> Any:
            shards = [getattr(p, "to_local", p.clone)() for p in (*self.before, *self.after)]
            return self.replicated(given) + sum(shard.sum() for shard in shards)

    def body(rank: int) -> None:
        mesh = init_device_mesh("cpu", (len(hosts) // 2, 2), mesh_dim_names=("dp", "tp"))
        group, odd = mesh["dp"].get_group(), torch.zeros(1009, 33)
        models = [DDP(Parallel(odd.chunk(2)[rank % 2].clone), process_group=group) for _ in "12"]
        state = hocket.torch.WireState(os.environ["HOCKET_GRADIENT_WIRE"], group=group)
        models[1].register_comm_hook(state, hocket.torch.wire_hook)
        if len(hosts) == 8:
            mesh = init_device_mesh("cpu", (2, 2, 2), mesh_dim_names=("replicate", "shard", "tp"))
        model = Parallel(lambda: distribute_tensor(odd, mesh["tp"], [Shard(0)]))
        models.append(fsdp.fully_shard(model, mesh=mesh[mesh.mesh_dim_names[:-1]]))
        for model in 2 * models:
            model.zero_grad()
            model(gradients(rank // 2)).backward()
            replicated = getattr(model, "module", model).replicated
            assert all([same_everywhere(whole(p.grad)) for p in replicated.parameters()])
            check(replicated, wire, range(group.size()))

    launch(tmp_path, body, more, hosts, name, backend)


def test_types(tmp_path: Path, capfd: Any) -> None:
    def body(rank: int) -> None:
        check(backward(DDP(Given().double())), "off")
        check(backward(DDP(Given().bfloat16())), "int8", rounding=0.01)
        check(backward(DDP(Given().half())), "int8", rounding=0.002)
        model = DDP(nn.Embedding(2, 1024, sparse=True))
        model(torch.tensor(rank)).backward(torch.arange(1024.0))
        assert model.module.weight.grad.to_dense().equal(torch.arange(1024.0).expand(2, -1) / 2)

    launch(tmp_path, body)
    double, _, sparse = notices(capfd)
    assert "not compress DDP's all_reduce of torch.float64" in double and "of sparse" in sparse


@pytest.mark.full
@pytest.mark.parametrize("scope", ["module", "wrapper", "step"])
def test_compile(tmp_path: Path, scope: str) -> None:
    def body(rank: int) -> None:
        def compiled(what: Any, name: str) -> Any:
            return torch.compile(what, backend="eager") if name == scope else what

        model = compiled(DDP(compiled(Given(), "module")), "wrapper")
        compiled(lambda given: model(given).backward(), "step")(gradients(rank))
        check(model, "int8")

    launch(tmp_path, body)


@pytest.mark.skipif(torch.__version__ < (2, 9), reason="FSDP2 is compressed from torch 2.9 on")
@pytest.mark.sampled(1)
@both_backends
@pytest.mark.parametrize("wire", ["fp8", "int8", "bf16"])
@pytest.mark.parametrize("name, more", [("hocket", ""), ("gloo", "OPTIMIZE=1")])
def test_fsdp(tmp_path: Path, capfd: Any, backend: str, wire: str, name: str, more: str) -> None:
    from torch.distributed.fsdp._fully_shard._fsdp_collectives import DefaultReduceScatter

    class Asynchronous(DefaultReduceScatter):
        def __call__(self, **arguments: Any) -> None:
            super().__call__(**arguments, async_op=True).wait()

    def body(rank: int) -> None:
        for shape in (2, 2), (4,):
            names = ("replicate", "shard")[-len(shape) :]
            mesh = init_device_mesh("cpu", shape, mesh_dim_names=names)
            model = fsdp.fully_shard(Given(), mesh=mesh)
            model.weights[0].register_post_accumulate_grad_hook(lambda _: check_own_calls())
            check(backward(model), wire)
            check_overflow(model, rank)
            model.set_requires_gradient_sync(False)
            backward(model).set_requires_gradient_sync(True)
            model(gradients(rank)).backward()
            check(model, wire, factor=2)
            model.set_gradient_divide_factor(8)
            check(backward(model), wire, factor=0.5)
            model.set_custom_reduce_scatter(Asynchronous())
            check(backward(model), "off", factor=0.5)
        Asynchronous.__module__ = DefaultReduceScatter.__module__
        check(backward(model), wire, factor=0.5)
        model.set_all_reduce_hook(lambda _: None)
        check(backward(model), "off", factor=0.5)
        model = Given()
        model.weights = nn.ParameterList(gradients(0))
        model.weights[3].requires_grad_(False)
        expected = model(gradients(1))
        (loss := fsdp.fully_shard(model, mesh=mesh)(gradients(1))).backward()
        assert loss == expected and whole(model.weights[5].grad).allclose(gradients(1)[5])
        policy = fsdp.MixedPrecisionPolicy(reduce_dtype=torch.bfloat16)
        check(backward(fsdp.fully_shard(Given(), mesh=mesh, mp_policy=policy)), wire, rounding=0.01)

    launch(tmp_path, body, f"GRADIENT_WIRE={wire} {more}", "aabb", name, backend)
    text = "\n".join(notices(capfd))
    assert text.count("gradients in HSDP's") == text.count("gradients in FSDP2's") == 1


@pytest.mark.parametrize(
    "variables, wire, text",
    [
        ("HOST_KEY=a", "off", "share one host"),
        ("DETERMINISM=strict", "off", "strict determinism"),
        ("ALGO=all_reduce:ring", "off", "forced algorithm"),
        ("GRADIENT_WIRE=auto", "off", "not measured"),
        ("QUIET=1", "int8", ""),
    ],
)
def test_rank_0_says_why(tmp_path: Path, capfd: Any, variables: str, wire: str, text: str) -> None:
    launch(tmp_path, lambda _: check(backward(backward(DDP(Given()))), wire), variables)
    assert [text in line for line in notices(capfd)] == [True] * bool(text)


def test_auto_on_a_slow_link(tmp_path: Path) -> None:
    def body(_rank: int) -> None:
        for group in None, dist.new_group([0, 1]):
            check(backward(DDP(Given(), process_group=group)), "fp8")

    def on_hosts() -> None:
        testbed.create(2, "1gbit")
        launch(tmp_path, body, "GRADIENT_WIRE=auto TUNE=")

    if job.run([sys.executable, testbed.__file__, "run", 1, "true"]).returncode == 77:
        pytest.skip("emulated hosts need root and iproute2")
    with job.Job({"TESTBED_HOSTS": 2}) as hosts:
        hosts.fork(on_hosts)
        assert hosts.wait() == [0]


def test_gloo_stays_exact(tmp_path: Path, capfd: Any) -> None:
    def body(_rank: int) -> None:
        check(backward(DDP(Given(), process_group=dist.new_group(backend="gloo"))), "off")

    launch(tmp_path, body)
    assert "set HOCKET_REPLACE=gloo" in notices(capfd)[0]


@pytest.mark.full
def test_the_variable_alone_suffices_for_a_notice() -> None:
    program = "import torch.distributed as d\n"
    program += "import hocket.torch\n" * (torch.__version__ < (2, 5))
    program += "d.init_process_group('gloo', store=d.HashStore(), rank=0, world_size=1)"
    variables = {"HOCKET_GRADIENT_WIRE": "int8", "GLOO_SOCKET_IFNAME": "lo"}
    done = job.run([sys.executable, "-c", program], variables)
    assert done.returncode == 0 and done.stdout.count("has compressed nothing, because") == 1


def test_a_new_rank_0_does_not_deny_the_compression(tmp_path: Path, capfd: Any) -> None:
    def body(rank: int) -> None:
        check(backward(DDP(Given())), "int8")
        stop()
        start(1 - rank, 2, str(tmp_path / "again"), "hocket", BACKEND)
        _gradient_wire._report_if_unused(None)  # a forked rank runs no exit handlers

    launch(tmp_path, body)
    (notice,) = notices(capfd)
    assert "compresses the gradients" in notice


def test_it_is_off_by_default(tmp_path: Path) -> None:
    def patched() -> tuple[Any, Any]:
        return DDP._ddp_init_helper, dist._register_comm_hook

    def body(_rank: int) -> None:
        check(backward(DDP(Given())), "off")
        assert patched() == before

    before = patched()
    launch(tmp_path, body, "GRADIENT_WIRE=,off OPTIMIZE=1")


def test_an_invalid_value(tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match="Invalid: rank 0: HOCKET_GRADIENT_WIRE=int4: use"):
        launch(tmp_path, print, "GRADIENT_WIRE=int4", "a")


@pytest.mark.sampled(3)
@both_names
@pytest.mark.parametrize("values, width", [("int8,bf16", 99), (",int8", 99), (",int8", 3)])
def test_ranks_that_differ_fail(tmp_path: Path, name: str, values: str, width: int) -> None:
    def body(rank: int) -> None:
        model = DDP(nn.Linear(width, width))
        loss = model(torch.ones(width)).sum()
        # Without a hook, the Python backend's error loses its type.
        error = hocket.Mismatch if rank else RuntimeError
        with pytest.raises(error, match="int8" if width > 3 else "avg"):
            loss.backward()

    launch(tmp_path, body, f"GRADIENT_WIRE={values}", name=name, breaks=True)


@pytest.mark.full(after=1)
@both_backends
def test_recovery(tmp_path: Path, backend: str) -> None:
    def body(rank: int) -> None:
        model = DDP(Given())
        optimizer = torch.optim.AdamW(model.parameters())
        training = hocket.torch.FaultTolerant(model, optimizer)
        for step in training.steps(4):
            with training:
                if (rank, step) == (2, 2):
                    die()
                backward(model)
                optimizer.step()
        assert dist.get_world_size() == 2 and same_everywhere(flat(model))
        check(backward(model), "int8")

    launch(tmp_path, body, hosts="abc", backend=backend, lost=(2,))
