# SPDX-License-Identifier: Apache-2.0
"""HOCKET_OPTIMIZE=overlap. The links are slow, so that a missing wait shows."""

import ctypes
import gc
import itertools
import os
import random
import re
import subprocess
import warnings
import weakref
from datetime import timedelta

import pytest
from ranks import die, hocket_command, run, say, stop, wait_for, wait_until

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")
from contract import both_backends, both_names, start  # noqa: E402
from fsdp_loop import FEATURES, LAYERS, WIDTH, Loop, Model, sharded  # noqa: E402
from torch.distributed.device_mesh import init_device_mesh  # noqa: E402

import hocket.torch  # noqa: E402
from hocket.torch.optimization import _deferred_reduction, _overlap, _prefetch  # noqa: E402

BACKEND = os.environ.get("HOCKET_TORCH_BACKEND", "native")
OTHER_ITEMS = "allocator,fused-adam,zero-copy"
SHORT = timedelta(seconds=0.2)
launches = itertools.count()


def launch(folder, body, hosts="ab", name="hocket", backend=BACKEND, lost=(), **variables):
    """``variables`` lack their prefix. A list has a value for each rank."""

    def main(rank, ranks, place):
        settings = {"OPTIMIZE": "overlap", "TUNE": "off", "PACE": "40mbit"}
        for key, value in (settings | variables | {"HOST_KEY": list(hosts)}).items():
            os.environ[f"HOCKET_{key}"] = value[rank] if isinstance(value, list) else str(value)
        torch._C._set_deterministic_algorithms(True)  # fills new buffers with NaN
        start(rank, ranks, place, name, backend)
        result = body(rank)
        if not lost:
            stop()
        return result

    (folder := folder / str(next(launches))).mkdir()
    return run(len(hosts), folder, main, lost=lost)


def new_model():
    return sharded(Model(), init_device_mesh("cpu", (dist.get_world_size(),)))


def step(model, **arguments):
    model(torch.ones(2, WIDTH), **arguments).sum().backward()


def compare(folder, seed, features, others="", plant=lambda: None, **options):
    def body(_):
        plant()
        return Loop(seed, features).run()

    expected = launch(folder, body, OPTIMIZE=others, **options)
    assert launch(folder, body, OPTIMIZE=f"{others},overlap", **options) == expected


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("seed", range(200))
def test_a_random_loop_gives_the_same_bits(tmp_path, seed):
    draw = random.Random(seed)
    features = {FEATURES[seed % len(FEATURES)], *draw.sample(FEATURES, draw.randint(1, 7))}
    options = {
        "hosts": draw.choice(["ab", "ab", "abc", "abcd", "aabb"]),
        "name": draw.choice(["hocket", "gloo"]),
        "backend": draw.choice([BACKEND, BACKEND, "python"]),
        "others": draw.choice(["", OTHER_ITEMS]),
        "GRADIENT_WIRE": draw.choice(["off", "off", "int8", "fp8"]),
    }
    if len(options["hosts"]) == 4 and draw.random() < 0.5:
        features.add("hsdp")
    print(sorted(features), options)
    compare(tmp_path, seed, features, **options)


def start_without_finishing(self, collective):
    self._recording.close()
    self.work = collective(async_op=True)
    self._recording.enter_context(self)


Reduction = _deferred_reduction.Reduction
MISSING_WAITS = {
    "gradient_reader": (_deferred_reduction, "_with_wait_if_needed", lambda slot, _: slot),
    "backward_error": (_deferred_reduction, "_with_wait_if_needed", lambda slot, _: slot),
    "kept_shards": (_deferred_reduction, "_has_alias", lambda _: False),
    "update_in_forward": (_prefetch, "_has_changed", lambda *_: False),
    "accumulation": (Reduction, "__torch_dispatch__", lambda _, op, t, a, k={}: op(*a, **k)),
    "hsdp": (Reduction, "start", start_without_finishing),
}


@pytest.mark.full
@pytest.mark.parametrize("feature", MISSING_WAITS)
def test_a_missing_wait_fails_the_comparison(tmp_path, feature):
    hosts = "abcd" if feature == "hsdp" else "ab"
    features = [feature, "divide_factor"]  # whose division is missing even after a quick transfer
    compare(tmp_path, 0, features, hosts=hosts)
    with pytest.raises(AssertionError, match="is not finite|At index"):
        compare(tmp_path, 0, features, hosts=hosts, plant=lambda: setattr(*MISSING_WAITS[feature]))


@pytest.mark.sampled(1)
@both_backends
@both_names
def test_a_rank_computes_before_its_peer_joins_the_collectives(tmp_path, backend, name):
    def body(rank):
        def call(layer, x):
            output = layer(x)
            if rank == 0 and layer is model.layers[-1]:
                x.register_hook(lambda _: say(place))  # after the layer's reduce_scatter
            return output

        model = new_model()
        if rank == 1:
            model.layers[-1][0].register_full_backward_hook(lambda *_: wait_until(place))
        for accumulated in range(3):
            place = str(tmp_path / f"step{accumulated}")
            step(model, call=call)
        assert type(vars(dist.tensor.DTensor)["_local_tensor"]).__name__ == "member_descriptor"
        model = weakref.ref(model)
        gc.collect()
        assert model() is None

    launch(tmp_path, body, backend=backend, name=name)


def forward_gathers(model, order=range(LAYERS)):
    """Returns how many all_gathers have begun before each layer, and at the end."""
    from torch.distributed.fsdp._fully_shard._fsdp_collectives import DefaultAllGather

    calls, counts, original = [], [], DefaultAllGather.__call__
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            DefaultAllGather, "__call__", lambda *a, **k: calls.append(1) or original(*a, **k)
        )
        y = model(torch.ones(2, WIDTH), order, lambda f, x: counts.append(len(calls)) or f(x))
    y.sum().backward()
    return [*counts, len(calls)]


ON_DEMAND, PREFETCHED = [1, 2, 3, 4, 5], [2, 3, 4, 5, 5]


@pytest.mark.full(after=3)
@pytest.mark.parametrize(
    "hosts, values, late, expected",
    [
        ("ab", "1", [], PREFETCHED),
        ("ab", "", [0, 1], PREFETCHED),
        ("ab", ["1", OTHER_ITEMS], [], ON_DEMAND),
        ("ab", "", [1], ON_DEMAND),
        ("aa", "1", [], ON_DEMAND),
    ],
)
def test_prefetch_needs_a_network_and_all_ranks(tmp_path, hosts, values, late, expected):
    def body(rank):
        model = new_model()
        dist.barrier()
        if rank in late:
            hocket.torch.optimize("overlap")
        assert [forward_gathers(model) for _ in range(2)] == [ON_DEMAND, expected]

    launch(tmp_path, body, hosts, OPTIMIZE=values)


@pytest.mark.parametrize("rates, expected", [((1250, 1250), ON_DEMAND), ((1250, 125), PREFETCHED)])
def test_one_cpu_on_a_fast_link_has_nothing_to_hide(tmp_path, rates, expected):
    def body(rank):
        os.environ["FAKE_CPUS"] = "0"  # see many_cpus.c
        os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
        _overlap._network_routes = lambda group: group and _overlap.Routes(1, rates[rank])
        step(model := new_model())
        assert forward_gathers(model) == expected

    launch(tmp_path, body)


def test_a_rate_that_is_measured_later_ends_the_overlap(tmp_path):
    def body(_):
        os.environ["FAKE_CPUS"] = "0"
        os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
        routes = _overlap.Routes(1, 0)
        _overlap._network_routes = lambda group: group and routes
        step(model := new_model())
        assert forward_gathers(model) == PREFETCHED
        routes.link_mb_per_s = 1250
        _overlap.Reduction = None
        for _ in range(_prefetch.GATHERS_UNTIL_RATE // LAYERS):
            step(model)
        assert forward_gathers(model) == ON_DEMAND

    launch(tmp_path, body, PACE="10gbit")


def test_a_wrong_prediction_pauses_the_prefetch(tmp_path):
    def body(_):
        step(model := new_model())
        assert [forward_gathers(model, order)[-1] for order in [[0, 2], [0, 1]] * 2] == [5, 4, 3, 3]
        assert [forward_gathers(model) for _ in range(5)][-1] == PREFETCHED

    launch(tmp_path, body)


@pytest.mark.full(after=1)
@pytest.mark.parametrize("name, backend, steps", [("gloo", BACKEND, 1), ("hocket", "python", 0)])
def test_a_rank_that_only_unshards_is_told_the_remedy(tmp_path, name, backend, steps):
    def evaluate(model, rank):
        if rank == 0:
            model(torch.ones(2, WIDTH), [0, 2])
            return
        for module in model, model.layers[0], model.layers[2]:
            module.unshard()

    def body(rank):
        model = new_model()
        for _ in range(steps):
            step(model)
        with pytest.raises(hocket.Mismatch, match=f"`overlap`.*=({OTHER_ITEMS})$"):
            evaluate(model, rank)
        if rank == 0:
            die()

    launch(tmp_path, body, name=name, backend=backend, lost=(0,))


@pytest.mark.parametrize("error", [hocket.Mismatch, hocket.Timeout])
def test_the_extra_all_reduce_matches_no_call_of_the_program(tmp_path, error):
    def body(rank):
        model, place = new_model(), str(tmp_path / "failed")
        if rank == 0:
            if error is hocket.Timeout:
                _overlap._backend_for(dist.group.WORLD, torch.device("cpu")).set_timeout(SHORT)
            with pytest.raises(error, match="`overlap`"):
                step(model)
            say(place)
            die()
        if error is hocket.Mismatch:
            with pytest.raises(error, match="`overlap`"):
                dist.all_reduce(torch.ones(1, dtype=torch.uint8), dist.ReduceOp.MAX)
        wait_until(place)

    launch(tmp_path, body, lost=(0,))


def test_warnings_keep_their_origin(tmp_path):
    def body(_):
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            new_model()(torch.ones(2, 3, WIDTH))  # the output is a view
        return {warning.filename for warning in caught if "FSDP" in str(warning.message)}

    assert launch(tmp_path, body) == launch(tmp_path, body, OPTIMIZE="")


def test_the_settings_of_the_program_win(tmp_path):
    from torch.distributed.fsdp._fully_shard._fsdp_collectives import DefaultReduceScatter

    class Own(DefaultReduceScatter):
        def __call__(self, output_tensor, **arguments):
            super().__call__(output_tensor, **arguments)
            assert not torch._C._len_torch_dispatch_stack() and output_tensor.isfinite().all()

    def body(_):
        step(model := new_model())
        model.layers[1].set_modules_to_forward_prefetch([model.layers[3]])
        model.layers[2].set_custom_reduce_scatter(Own())
        assert forward_gathers(model) == [1, 2, 4, 5, 5]

    launch(tmp_path, body)


@pytest.mark.sampled(2)
@both_backends
@both_names
@pytest.mark.parametrize("hook", ["register_forward_hook", "register_full_backward_hook"])
def test_a_dead_peer_is_an_error(tmp_path, backend, name, hook):
    def body(rank):
        step(model := new_model())
        parameter = model.layers[2][0].weight
        model.zero_grad()
        if rank == 1:
            getattr(model.layers[2][0], hook)(die)
        with pytest.raises(hocket.PeerLost, match="rank 1"):
            step(model)
        if parameter.grad is not None:
            with pytest.raises(hocket.PeerLost):
                parameter.grad.to_local()
        dist.destroy_process_group()

    launch(tmp_path, body, backend=backend, name=name, lost=(1,))


@pytest.mark.full(after=1)
@pytest.mark.parametrize("hook", ["register_forward_hook", "register_full_backward_hook"])
def test_why_gives_the_line_of_the_program(tmp_path, hook):
    def is_answered():
        text = subprocess.run([hocket_command(), "why"], capture_output=True, text=True).stdout
        line = "fsdp_loop.py:.* in <lambda>" if "forward" in hook else "overlap.py:.* in step"
        return re.match(f"Rank 1 .* is late(.*\n)*  rank 0: called at .*{line}", text)

    def ask(*_):
        wait_for(is_answered, interval_s=0.2)

    def body(rank):
        step(model := new_model())
        if rank == 1:
            getattr(model.layers[2][0], hook)(ask)
        step(model)

    launch(tmp_path, body, FLIGHT_RECORDER=tmp_path)


@pytest.mark.full(after=1)
@pytest.mark.parametrize("items", ["", "overlap"])
def test_a_trace_tells_doctor_whether_to_advise_it(tmp_path, items):
    def body(_):
        optimizer = torch.optim.SGD((model := new_model()).parameters(), 1e-3)
        for _ in range(4):
            step(model)
            optimizer.step()

    launch(tmp_path, body, OPTIMIZE=items, TRACE=tmp_path / "trace")
    trace = next(tmp_path.glob("trace/*")).read_bytes()
    assert trace[trace.index(b"could overlap") - 8] == (not items)  # the value precedes the name


@pytest.mark.full
@pytest.mark.parametrize("shape", [(2,), (2, 1)], ids=["fsdp", "hsdp"])
@pytest.mark.parametrize("dtype", [None, torch.bfloat16], ids=str)
def test_peak_memory_grows_by_at_most_three_layers(tmp_path, shape, dtype):
    def body(_):
        ctypes.CDLL(None).mallopt(-3, 1 << 16)  # M_MMAP_THRESHOLD: freed tensors leave the RSS
        mesh = init_device_mesh("cpu", shape, mesh_dim_names=("a", "b")[: len(shape)])
        policy = dist.fsdp.MixedPrecisionPolicy(reduce_dtype=dtype)
        model = torch.nn.Sequential()
        for _ in range(8):
            model.append(layer := torch.nn.Linear(1536, 1536))
            dist.fsdp.fully_shard(layer, mesh=mesh, mp_policy=policy)
        dist.fsdp.fully_shard(model, mesh=mesh)
        for _ in range(2):
            model(torch.ones(2, 1536)).sum().backward()
        with open("/proc/self/status") as status:
            return 1024 * int(status.read().partition("VmHWM:")[2].split()[0])

    before, after = (max(launch(tmp_path, body, OPTIMIZE=v, PACE="2gbit")) for v in ("", "overlap"))
    layers = (after - before) / (4 * 1536 * 1536)
    print(f"peak memory grows by {layers:.2f} layers")
    assert layers <= 3


@pytest.mark.parametrize("version", ["2.8.0", "2.17.0.dev1", "3.9.0"])
def test_an_untested_release_is_refused(monkeypatch, version):
    monkeypatch.setattr(torch, "__version__", version)
    assert _overlap.install(print) == f"torch {version} is not tested with it: use 2.9 to 2.16"
