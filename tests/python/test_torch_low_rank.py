# SPDX-License-Identifier: Apache-2.0
"""HOCKET_GRADIENT_WIRE=lowrank. Gradients are given, so each rank knows their exact average."""

from __future__ import annotations

import copy
import gc
import os
import pickle
import sys
import time
import weakref
from pathlib import Path
from unittest import mock

import job
import pytest
import testbed
from ranks import die, wait_for

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")
import test_torch_gradient_wire as wire  # noqa: E402
from contract import both_backends, both_names, flat, same_everywhere  # noqa: E402
from torch import nn  # noqa: E402
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import allreduce_hook  # noqa: E402
from torch.distributed.device_mesh import init_device_mesh  # noqa: E402
from torch.nn.parallel import DistributedDataParallel as DDP  # noqa: E402
from torch.utils.checkpoint import checkpoint  # noqa: E402

import hocket.torch  # noqa: E402
from hocket._library import library  # noqa: E402
from hocket.torch.training import _low_rank, _power_sgd  # noqa: E402

# Neighbors differ greatly in magnitude. THIN is too thin to factor.
TALL, VECTOR, WIDE, THIN, CONV, TINY = SHAPES = (
    (151, 131), (1500,), (67, 290), (400, 9), (70, 20, 3, 3), (3, 5)
)  # fmt: skip
SCALES = 8, 1e-3, 1e-7, 8, 1e-3, 1
FP8_ERROR = 0.08  # relative, of two roundings of each factor


def launch(folder, body, variables="", *more, **options):
    wire.launch(folder, body, f"GRADIENT_WIRE=lowrank {variables}", *more, **options)


def gradients(rank, matrix_rank=2):
    """With a rank of 2, the sum of up to four ranks' matrices fits into the factors."""
    random, found = torch.Generator().manual_seed(rank), []
    for shape, scale in zip(SHAPES, SCALES):
        left = torch.randn(shape[0], matrix_rank, generator=random)
        right = torch.randn(matrix_rank, torch.Size(shape[1:]).numel(), generator=random)
        found.append(scale * (left @ right).view(shape))
    return found


class Given(nn.Module):
    def __init__(self, shapes=SHAPES):
        super().__init__()
        self.weights = nn.ParameterList(map(torch.zeros, shapes))

    def forward(self, given):
        return sum((p * g).sum() for p, g in zip(self.weights, given) if g is not None)


def step(model, given):
    model.zero_grad()
    model(given).backward()
    return [p.grad if p.grad is None else p.grad.clone() for p in model.parameters()]


def average(ranks, matrix_rank=2):
    every = zip(*(gradients(rank, matrix_rank) for rank in ranks))
    return [torch.stack(terms).mean(0) for terms in every]


def error(found, exact):
    return float((found.double() - exact).norm() / exact.double().norm())


def rank_of(gradient):
    return int(torch.linalg.matrix_rank(gradient.flatten(1).double()))


def same_bits(tensor, group=None):
    return same_everywhere(tensor.contiguous().view(torch.uint8), group)


def check(found, ranks=None, factor=1, exact_error=1e-6):
    for got, exact in zip(found, average(ranks or range(dist.get_world_size()))):
        is_small = got.shape in (VECTOR, TINY)
        least, greatest = (0, exact_error) if is_small else (1e-3, FP8_ERROR)
        assert least <= error(got, factor * exact) < greatest, got.shape
        assert ranks or same_bits(got)


def zeros():
    return list(map(torch.zeros, SHAPES))


@pytest.mark.sampled(2)
@both_names
@both_backends
@pytest.mark.parametrize("more", ["", "OPTIMIZE=1", "WIRE=onebit"])
def test_ddp(tmp_path: Path, capfd, name, backend, more):
    def body(rank):
        given = gradients(rank)
        for option in "find_unused_parameters", "static_graph", "gradient_as_bucket_view":
            model = DDP(Given(), bucket_cap_mb=0.05, **{option: True})
            for _ in range(3):
                time.sleep(0.01 * rank)
                check(step(model, given))
        assert model._has_rebuilt_buckets
        with model.no_sync():
            assert all(map(torch.equal, step(model, given), given))
        model(given).backward()
        check([p.grad for p in model.parameters()], factor=2)
        assert b"hocket" not in (saved := pickle.dumps(model))
        assert list(model.state_dict()) == [f"module.{key}" for key in Given().state_dict()]
        for clone in pickle.loads(saved), copy.deepcopy(model):
            check(step(clone, given))

    launch(tmp_path, body, more, "aab", name, backend)
    (line,) = wire.notices(capfd)
    assert "=lowrank compresses the gradients in DDP's all_reduce between hosts to low-rank" in line
    assert "factors for 3 of 6 parameters" in line


@pytest.mark.parametrize("setting, ranks", [("lowrank", (16, 16, 16)), ("LowRank:3", (3, 3, 3))])
def test_feedback_delivers_what_the_factors_leave(tmp_path: Path, setting, ranks):
    def body(rank):
        state, model = torch.get_rng_state(), DDP(Given(), bucket_cap_mb=0.05)
        first = step(model, gradients(rank, 30))
        assert tuple(rank_of(first[SHAPES.index(shape)]) for shape in (TALL, WIDE, CONV)) == ranks
        tiny = [1e-6 * gradient for gradient in gradients(rank)]  # in which all rows change
        later = [step(model, tiny) for _ in range(40)]  # the buckets are rebuilt meanwhile
        for exact, *parts in zip(average(range(2), 30), first, *later):
            assert error(sum(parts), exact) < FP8_ERROR
        assert state.equal(torch.get_rng_state())

    launch(tmp_path, body, f"GRADIENT_WIRE={setting}")


def test_the_warm_start_finds_the_best_factors_and_never_sticks(tmp_path: Path):
    def body(_rank):
        torch.manual_seed(0)
        signal = torch.randn(256, 4) @ torch.randn(4, 256)
        model = DDP(Given([(256, 256)]))
        errors = [error(step(model, [signal + torch.randn(256, 256)])[0], signal) for _ in "123"]
        assert errors[2] < 0.5 * errors[0], errors
        model = DDP(Given([(256, 256)]))
        assert not step(model, [0 * signal])[0].any()
        step(model, [torch.block_diag(torch.ones(1, 1), torch.zeros(255, 255))])
        signal[0] = signal[:, 0] = 0
        assert min(error(step(model, [signal])[0], signal) for _ in range(4)) < FP8_ERROR

    launch(tmp_path, body, "GRADIENT_WIRE=lowrank:4")


def test_residuals_stay_bounded_if_the_ranks_data_differ(tmp_path: Path):
    def body(rank):
        torch.manual_seed(0)
        model, bias = DDP(Given([(64, 64)])), torch.randn(64, 64) * (1 - 2 * rank)
        step(model, [bias])
        (matrix,), norms = matrices(), []
        for _ in range(300):
            step(model, [bias + torch.randn(64, 64)])
            norms.append(matrix.residual.norm())
        assert max(norms[200:]) < 1.5 * max(norms[:100])

    launch(tmp_path, body)


def matrices():
    return [thing for thing in gc.get_objects() if type(thing) is _power_sgd.Matrix]


class Lookup(nn.Module):
    def __init__(self, kind, rows, width):
        super().__init__()
        self.kind, self.embedding = kind, nn.Embedding(rows, width)
        if kind == "parameter":
            self.table, self.embedding = self.embedding.weight, None
        elif kind == "tied":
            self.head = nn.Linear(width, rows, bias=False)
            self.head.weight = self.embedding.weight

    def forward(self, tokens):
        return self.table[tokens] if self.kind == "parameter" else self.embedding(tokens)


def test_a_table_sends_its_changed_rows(tmp_path: Path):
    def body(rank):
        torch.manual_seed(0)
        for kind, rows, width, count, is_whole in [
            *(("embedding", 4000, 128, count, True) for count in (0, 400, 3600)),
            ("embedding", 300, 128, 300, True),
            ("embedding", 300, 256, 290, True),
            ("embedding", 300, 256, 300, False),
            ("parameter", 300, 128, 290, True),
            ("tied", 4000, 128, 400, True),  # the factor has the size of 500 rows
            ("tied", 4000, 128, 1200, False),
        ]:
            model = DDP(Lookup(kind, rows, width))
            tokens, given = torch.randperm(rows)[:count], torch.randn(2, count, width)
            model(tokens).backward(given[rank])
            (found,) = (p.grad for p in model.parameters())
            assert found.any(1).nonzero().view(-1).equal(tokens.sort().values) and same_bits(found)
            assert not count or (error(found[tokens], given.mean(0)) < FP8_ERROR) == is_whole

    launch(tmp_path, body)


def mask_by(way, weight, mask):
    """Returns the factor of the given gradient."""
    if way == "hook":
        weight.register_hook(lambda gradient: gradient * mask)
    elif way == "accumulation hook":
        weight.register_post_accumulate_grad_hook(lambda p: setattr(p, "grad", p.grad * mask))
    else:  # as torch.nn.utils.prune does
        weight.data *= mask
        return mask
    return 1


@pytest.mark.parametrize("way", ["hook", "accumulation hook", "pruned"])
def test_masked_entries_stay_zero(tmp_path: Path, way):
    def body(rank):
        torch.manual_seed(0)
        blocks = torch.block_diag(torch.ones(75, 65), torch.ones(76, 66))
        masks = [torch.ones(TALL).tril(), 1 - torch.eye(*WIDE), torch.rand(CONV) < 0.2, blocks]
        masks.append(torch.arange(900).view(-1, 1).expand(900, 64) > 400)  # frozen rows
        net = Given([mask.shape for mask in masks]).to(memory_format=torch.channels_last)
        for weight in net.weights:
            nn.init.uniform_(weight, 1, 2)
        model = DDP(net, find_unused_parameters=True, bucket_cap_mb=0.05)
        given = [torch.randn(2, *mask.shape) for mask in masks]
        given[3][0, 75:] = given[3][1, :75] = 0  # each rank trains one block
        dense = [torch.randn(mask.shape) for mask in masks]
        assert rank_of(step(model, dense)[0]) == 16  # and leaves a residual
        factors = [mask_by(way, *pair) for pair in zip(net.weights, masks)]
        for number in range(3):
            own = [g[rank] * factor for g, factor in zip(given, factors)]
            found = step(model, [None, *own[1:]] if (number, rank) == (0, 1) else own)
            for got, terms, mask in zip(found, given, masks):
                assert not got[mask == 0].any() and same_bits(got)
                assert not number or error(got, terms.mean(0) * mask) < FP8_ERROR

    launch(tmp_path, body)


def test_zeros_of_relu_and_hooks_without_zeros_are_no_mask(tmp_path: Path):
    def body(rank):
        torch.manual_seed(rank)
        net = nn.Sequential(nn.Linear(128, 128), nn.GELU(), nn.Linear(128, 128), nn.ReLU())
        net.extend([nn.Linear(128, 128), nn.ReLU()])[0].weight.register_hook(lambda g: 2 * g)
        model = DDP(net, find_unused_parameters=True)
        for _ in range(2):
            model.zero_grad()
            model(torch.randn(20, 128)).square().sum().backward()
            assert [rank_of(layer.weight.grad) for layer in net[::2]] == [16] * 3

    launch(tmp_path, body)


def test_a_matrix_factorization_keeps_its_loss(tmp_path: Path):
    class Factorization(nn.ModuleList):
        def forward(self, pairs):
            return (self[0](pairs[0]) * self[1](pairs[1])).sum(1)

    def held_out_loss(rank, is_exact):
        torch.manual_seed(0)
        truth, *tables = torch.randn(400, 32) @ torch.randn(32, 400), *torch.randn(2, 400, 64) / 10
        model = DDP(Factorization(nn.Embedding.from_pretrained(t, freeze=False) for t in tables))
        if is_exact:
            model.register_comm_hook(None, allreduce_hook)
        optimizer = torch.optim.AdamW(model.parameters(), 0.05)

        def loss(pairs):
            return nn.functional.mse_loss(model(pairs), truth[pairs[0], pairs[1]])

        for pairs in torch.randint(400, (80, 2, 2, 800)):
            optimizer.zero_grad()
            loss(pairs[rank]).backward()
            optimizer.step()
        return loss(torch.randint(400, (2, 10000))).item()

    def body(rank):
        assert held_out_loss(rank, False) < 1.01 * held_out_loss(rank, True)

    launch(tmp_path, body)


@pytest.mark.parametrize("option", ["gradient_as_bucket_view", "static_graph"])
def test_a_skipped_step_leaves_nothing(tmp_path: Path, option):
    def body(rank):
        for index in range(len(SHAPES)):
            model = DDP(Given(), bucket_cap_mb=0.05, find_unused_parameters=True, **{option: True})
            given = gradients(rank, 30)
            given[index].view(-1)[7] = torch.inf if rank == 1 else 0
            scaler = torch.amp.GradScaler("cpu", 4)
            scaler.scale(model(given)).backward()
            scaler.step(torch.optim.SGD(model.parameters(), 1))
            scaler.update()
            assert scaler.get_scale() == 2 and not flat(model).any()
            assert not any(found.any() for found in step(model, zeros()))
            check(step(model, gradients(rank)))

    launch(tmp_path, body)


def test_a_spike_lasts_one_step_and_a_new_scale_gets_feedback(tmp_path: Path):
    def body(rank):
        model, given = DDP(Given([TALL])), gradients(rank, 30)[0]
        for scale in 1, 1, 1 if rank else 1e4:
            step(model, [scale * given])
        assert step(model, [given])[0].norm() < 3 * given.norm()
        for _ in range(5):
            step(model, [1e4 * given])
        assert step(model, [0 * given])[0].norm() > 1e3 * given.norm()

    launch(tmp_path, body)


@pytest.mark.parametrize("views", [False, True])
def test_an_unused_parameter_keeps_its_residual(tmp_path: Path, views):
    def body(rank):
        model = DDP(Given(), find_unused_parameters=True, gradient_as_bucket_view=views)
        given, without = gradients(rank, 30), [None, *zeros()[1:]]
        parts = [step(model, given)[0]]
        model(without).backward()  # DDP fills in the earlier gradient
        assert model.module.weights[0].grad.equal(parts[0])
        for _ in range(8):
            assert step(model, without)[0] is None
            parts.append(step(model, zeros() if rank else without)[0])
        assert error(sum(parts), average(range(2), 30)[0]) < FP8_ERROR
        model = DDP(Given(), find_unused_parameters=True, gradient_as_bucket_view=views)
        found = step(model, gradients(rank))[0]
        model(gradients(2) if rank else without).backward()
        total = model.module.weights[0].grad.clone() + step(model, zeros())[0]
        assert error(total, found + gradients(2)[0] / 2) < FP8_ERROR

    launch(tmp_path, body)


@pytest.mark.full(after=1)
@both_backends
def test_join(tmp_path: Path, backend):
    def body(rank):
        for by_all, finds in (True, True), (False, False):
            model = DDP(Given(), bucket_cap_mb=0.05, find_unused_parameters=finds)
            with model.join(divide_by_initial_world_size=by_all):
                for number in range(rank + 1):
                    check(step(model, gradients(rank)), range(number, 3), 1 - by_all * number / 3)

    launch(tmp_path, body, "", "aab", backend=backend)


@pytest.mark.skipif(torch.__version__ < (2, 8), reason="DDP skips buckets from torch 2.8 on")
def test_skipped_buckets(tmp_path: Path):
    def body(rank):
        options = {"find_unused_parameters": True, "skip_all_reduce_unused_params": True}
        model = DDP(Given(), bucket_cap_mb=0.001, **options)
        for _ in range(2):
            found = step(model, [None, None, gradients(rank)[2]])[2]
            assert error(found, average(range(2))[2]) < FP8_ERROR

    launch(tmp_path, body)


def test_types_and_layouts(tmp_path: Path):
    def body(rank):
        given = gradients(rank)
        check(step(DDP(Given().bfloat16()), given), exact_error=0.01)
        assert error(step(DDP(Given().half()), given)[0], average(range(2))[0]) < FP8_ERROR
        assert error(step(DDP(Given().double()), given)[0], average(range(2))[0]) < 1e-6
        model = Given().to(memory_format=torch.channels_last)
        model.weights[0] = nn.Parameter(torch.zeros(TALL[::-1]).T)
        with torch.autocast("cpu"):
            found = step(DDP(model), given)
        check(found)
        model = DDP(Given([(4, 96, 96)]))
        stacked = given[0][:96, :96] * torch.arange(4.0).view(4, 1, 1)
        assert rank_of(step(model, [stacked])[0].view(-1, 96)) <= 16
        model = DDP(nn.Sequential(nn.Embedding(2, 1024, sparse=True), nn.Linear(1024, 64)))
        model(torch.tensor(rank)).sum().backward()
        assert model.module[0].weight.grad.is_sparse and same_bits(model.module[1].weight.grad)

    launch(tmp_path, body)


def network():
    torch.manual_seed(0)
    return nn.Sequential(nn.Embedding(900, 96), *(nn.Linear(96, 96) for _ in range(4)))


def loss_of(model, rank, number):
    tokens = torch.randint(900, (200,), generator=torch.Generator().manual_seed(9 * number + rank))
    return nn.functional.cross_entropy(model(tokens), tokens % 96)


@pytest.mark.parametrize("hosts", ["ab", "abbc"])
def test_training_repeats_bitwise_whoever_is_late(tmp_path: Path, hosts):
    class Checkpointed(nn.Sequential):
        def forward(self, x):
            return checkpoint(nn.Sequential(*list(self)[1:]), self[0](x), use_reentrant=True)

    def train(rank, late):
        model = DDP(Checkpointed(*network()), bucket_cap_mb=0.03)
        model.module[2].weight.register_hook(lambda _: time.sleep(0.003 * (rank == late)))
        optimizer = torch.optim.AdamW(model.parameters(), 1e-2)
        for number in range(40):
            optimizer.zero_grad()
            (loss := loss_of(model, rank, number)).backward()
            optimizer.step()
        assert loss < 2
        return flat(model)

    def body(rank):
        weights = train(rank, 0)
        assert same_bits(weights) and weights.equal(train(rank, 1))

    launch(tmp_path, body, "", hosts)


@pytest.mark.parametrize("finds", [False, True])
def test_buckets_are_sent_during_the_backward_pass(tmp_path: Path, finds):
    def await_calls(spy, count):
        wait_for(lambda: spy.call_count == count)

    def body(_rank):
        layers = nn.Sequential(*(nn.Linear(512, 512, bias=False) for _ in range(8)))
        model = DDP(layers, find_unused_parameters=finds)
        model(torch.ones(512)).sum().backward()
        spy = {"autospec": True, "side_effect": _low_rank._Message.start_sum}
        with mock.patch.object(_low_rank._Message, "start_sum", **spy) as sums:
            # Seven buckets have issued their first and their second all_reduce.
            layers[0].weight.register_hook(lambda _: await_calls(sums, 14))
            model(torch.ones(512)).sum().backward()
        assert model.bucket_bytes_cap == 25 << 20

    launch(tmp_path, body)


@both_backends
def test_two_ranks_exchange_their_late_buckets(tmp_path: Path, backend):
    def body(rank):
        torch.set_flush_denormal(bool(rank))
        model = DDP(Given(), bucket_cap_mb=0.001, find_unused_parameters=True)
        spy = {"autospec": True, "side_effect": _low_rank.Exchange.add}
        with mock.patch.object(_low_rank.Exchange, "add", **spy) as exchange:
            check(step(model, gradients(rank)))
        assert exchange.call_count == 4  # both sums of WIDE and of TALL
        assert same_bits(step(model, [1e-36 * gradients(rank)[0]])[0])
        given = gradients(rank)
        given[0][0, 0] = torch.inf if rank else 0
        assert not step(model, given)[0].isfinite().all()

    launch(tmp_path, body, backend=backend)


@pytest.mark.parametrize("rank", [1, 3, 32, 64, 65, 256])
def test_products_of_rounded_factors_are_exact(rank):
    torch.manual_seed(rank)
    nearly_equal = 2 - torch.rand(rank, 300) / 50  # the largest sums
    ranging = torch.randn(rank, 300) ** 3 * torch.logspace(-30, 15, 300)
    for given in nearly_equal, ranging:
        factor = given.clone()
        library().free.hki_factor_round(factor.data_ptr(), *factor.shape)
        assert ((factor - given).abs() <= (given.abs().amax(0) / 128).clamp(2.0**-64)).all()
        assert factor.equal(factor.bfloat16().float())
        assert (factor.T @ factor).double().equal(factor.T.double() @ factor.double())


@pytest.mark.parametrize("scale", [1e-15, 1, 1e30])
def test_orthonormalize(scale):
    torch.manual_seed(0)
    given = torch.randn(9, 77) + 30 * torch.randn(77)
    given[3], given[5], given[8, 76] = 0, given[1] - 2 * given[2], torch.inf
    factor = scale * given
    library().free.hki_factor_orthonormalize(factor.data_ptr(), *factor.shape)
    assert factor[8].isnan().any()
    factor, given = factor[:8], given[:8]
    assert (factor @ factor.T - torch.tensor([1, 1, 1, 0, 1, 0, 1, 1]).diag()).abs().max() < 1e-4
    assert error(given @ factor.T @ factor, given) < 1e-4


def test_ranks_with_other_kernels_get_equal_bits(tmp_path: Path, monkeypatch):
    """Rank 1 sums each product in the reverse order, and with bf16 inputs for the results."""

    def reversed_mm(a, b, out):
        a, b = a.bfloat16().float(), b.bfloat16().float()
        return out.copy_(sum(a[:, k, None] * b[k] for k in reversed(range(len(b)))))

    def body(rank):
        if rank:
            monkeypatch.setattr(torch, "mm", reversed_mm)
            torch.set_flush_denormal(True)
        model = DDP(Given())
        for number in range(5):
            given = gradients(rank + number, 30)
            given[0][:9] = 0
            assert all(map(same_bits, step(model, given)))

    launch(tmp_path, body, "ISA=auto,ref")


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    "hosts, name, more, is_factored",
    [
        ("aabb", "gloo", "", True),
        ("aabbcc", "hocket", "OPTIMIZE=1", True),
        ("abcdef", "hocket", "SITE=a,a,b,b,b,b", True),
        ("aaabbb", "hocket", "", False),
    ],
)
def test_tensor_parallel_replicas_stay_equal(tmp_path: Path, hosts, name, more, is_factored):
    def body(rank):
        mesh = init_device_mesh("cpu", (len(hosts) // 2, 2), mesh_dim_names=("dp", "tp"))
        shard = (205, 16) if rank % 2 else (300, 90)  # only one of them is factored
        model = Given([shard, *SHAPES, shard])
        model = DDP(model, process_group=mesh["dp"].get_group(), bucket_cap_mb=0.1)
        for number in range(5):
            own = torch.randn(shard) * (torch.inf if (number, rank) == (2, 1) else 1)
            found = step(model, [own, *gradients(rank // 2, 30), own])
            assert all([same_bits(gradient) for gradient in found[1:-1]])
            assert (rank_of(found[1]) == 16) == is_factored
        assert found[0].isfinite().all()

    launch(tmp_path, body, more, hosts, name)


def test_only_factors_cross_the_uplinks(tmp_path: Path):
    def body(rank):
        model, given = DDP(Given([(1024, 1024)])), torch.randn(1024, 1024)
        step(model, [given])
        dist.barrier()
        before = testbed.crossed_bytes()
        dist.barrier()
        assert all([same_bits(step(model, [given])[0][0, :8]) for _ in range(10)])
        factors = 2 * 32 * 1024  # bytes, which leave each of the two sites
        assert rank or 1 < (testbed.crossed_bytes() - before) / (10 * 2 * factors) < 1.3

    def main(rank, ranks, place):
        testbed.enter(rank)
        os.environ.update(HOCKET_GRADIENT_WIRE="lowrank", HOCKET_SITE="xyxy"[rank])
        os.environ.update(HOCKET_LOSSLESS="off", HOCKET_SOCKET_IFNAME="eth0", HOCKET_TUNE="off")
        wire.start(rank, ranks, place, "hocket", wire.BACKEND)
        body(rank)
        wire.stop()

    def on_hosts():
        testbed.create(4)
        testbed.add_uplinks([0, 1, 0, 1], "100mbit", round_trip_ms=0)
        wire.run(4, tmp_path, main)

    if job.run([sys.executable, testbed.__file__, "run", 1, "true"]).returncode == 77:
        pytest.skip("emulated hosts need root and iproute2")
    with job.Job({"TESTBED_HOSTS": 4}) as hosts:
        hosts.fork(on_hosts)
        assert hosts.wait() == [0]


def test_an_own_hook_wins_and_the_state_ends_with_its_model(tmp_path: Path):
    def body(rank):
        model = DDP(Given())
        model.register_comm_hook(None, allreduce_hook)
        assert error(step(model, gradients(rank, 30))[0], average(range(2), 30)[0]) < 1e-6
        step(model := DDP(Given(), find_unused_parameters=True), gradients(rank))
        references = list(map(weakref.ref, matrices()))
        del model
        gc.collect()
        assert [reference() for reference in references] == [None] * 3

    launch(tmp_path, body)


@pytest.mark.sampled(2)
@both_names
@both_backends
def test_the_thread_and_its_communicator_end_with_the_group(tmp_path: Path, name, backend):
    def body(rank):
        threads = set(sys._current_frames())
        step(DDP(Given()), gradients(rank))
        wire.stop()
        wait_for(lambda: gc.collect() >= 0 and not hocket._handle._handles)
        wait_for(lambda: set(sys._current_frames()) <= threads)

    launch(tmp_path, body, name=name, backend=backend, breaks=True)


def test_a_failure_between_the_two_sums_reaches_the_peer(tmp_path: Path, monkeypatch):
    def body(rank):
        if rank:
            monkeypatch.setattr(_power_sgd.Matrix, "write_second", mock.Mock(side_effect=KeyError))
        with pytest.raises(KeyError if rank else hocket.Aborted):
            step(DDP(Given()), gradients(rank))
        dist.barrier()

    launch(tmp_path, body)


@pytest.mark.skipif(torch.__version__ < (2, 9), reason="FSDP2 is compressed from torch 2.9 on")
def test_fsdp_gets_fp8(tmp_path: Path, capfd):
    def body(_rank):
        model = wire.fsdp.fully_shard(wire.Given(), mesh=init_device_mesh("cpu", (4,)))
        wire.check(wire.backward(model), "fp8")

    launch(tmp_path, body, "GRADIENT_WIRE=lowrank:4", "aabb")
    assert "lowrank:4 factors only the gradients of DDP, so FSDP2" in wire.notices(capfd)[0]


@pytest.mark.parametrize("variables, text", [("HOST_KEY=a", "one host"), ("SITE=x", "one site")])
def test_without_a_slow_link_gradients_stay_exact(tmp_path: Path, capfd, variables, text):
    launch(tmp_path, lambda _: wire.check(wire.backward(DDP(wire.Given())), "off"), variables)
    assert [text in line for line in wire.notices(capfd)] == [True]


@pytest.mark.sampled(3)
@pytest.mark.parametrize("value", ["lowrank:0", "lowrank:257", "lowrank:", "lowrank:8x", "fp8:4"])
def test_an_invalid_rank(tmp_path: Path, value):
    with pytest.raises(AssertionError, match=f"rank 0: HOCKET_.*={value}: use .*lowrank"):
        launch(tmp_path, print, f"GRADIENT_WIRE={value}", "a")


@pytest.mark.sampled(1)
@both_names
@pytest.mark.parametrize("values", ["lowrank,fp8", "lowrank:4,lowrank:5"])
def test_ranks_that_differ_fail(tmp_path: Path, name, values):
    def body(rank):
        with pytest.raises(hocket.Mismatch, match="all ranks have HOCKET_GRADIENT_WIRE="):
            step(DDP(Given()), gradients(rank))

    launch(tmp_path, body, f"GRADIENT_WIRE={values}", name=name, breaks=True)


@pytest.mark.full
def test_compile(tmp_path: Path):
    def body(rank):
        model = DDP(Given())
        torch.compile(lambda given: model(given).backward(), backend="eager")(gradients(rank))
        check([p.grad for p in model.parameters()])

    launch(tmp_path, body)


@pytest.mark.full(after=1)
@both_backends
def test_recovery_from_a_loss_between_two_buckets(tmp_path: Path, backend):
    def body(rank):
        model = DDP(network(), bucket_cap_mb=0.03)
        optimizer = torch.optim.AdamW(model.parameters())
        training = hocket.torch.FaultTolerant(model, optimizer)
        for number in training.steps(5):
            with training:
                if (rank, number) == (2, 2):
                    model.module[2].weight.register_hook(die)
                optimizer.zero_grad()
                loss_of(model, rank, number).backward()
                optimizer.step()
        assert dist.get_world_size() == 2 and same_bits(flat(model))
        assert rank_of(model.module[1].weight.grad) == 16

    launch(tmp_path, body, "", "abc", backend=backend, lost=(2,))
