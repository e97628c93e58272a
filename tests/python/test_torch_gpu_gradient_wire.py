# SPDX-License-Identifier: Apache-2.0
"""HOCKET_GRADIENT_WIRE on GPU gradients, under each backend. `make gpu-check` runs this.

test_torch_beside.py runs the same programs on CPU tensors, with Gloo in NCCL's place.
"""

import hashlib
import os
import time

import gpu_device
import pytest
import torch
import torch.distributed as dist
from ranks import die, file_barrier, say, wait_until
from test_torch_gradient_wire import ERRORS, SCALES, SMALL, Given, gradients
from torch import nn
from torch.distributed import fsdp
from torch.nn.parallel import DistributedDataParallel as DDP

import hocket


def low_rank_gradients(rank):
    """Their sum has rank 2, so its factors lose nothing."""
    common, own = torch.Generator().manual_seed(0), torch.Generator().manual_seed(1 + rank)
    return [
        scale * torch.randn(shape[0], 2, generator=own) @ torch.randn(2, shape[1], generator=common)
        if len(shape) == 2
        else torch.randn(shape, generator=own)
        for shape, scale in SCALES.items()
    ]


class Job:
    """One rank's view. It collects a hash of each result, which all ranks must have too."""

    def __init__(self, device, place):
        self.device, self.place, self.hashes = device, place, []
        self.rank, self.ranks = dist.get_rank(), dist.get_world_size()
        self.wire = os.environ["HOCKET_GRADIENT_WIRE"]
        self.gradients = low_rank_gradients if self.wire == "lowrank" else gradients

    def model(self, dtype=torch.float32):
        return Given().to(self.device, dtype)

    def loss(self, model, given=None):
        return model([g.to(self.device) for g in given or self.gradients(self.rank)])

    def backward(self, model):
        model.zero_grad()
        self.loss(model).backward()
        return model

    def check(self, model, factor=1, rounding=0):
        every = zip(*map(self.gradients, range(self.ranks)))
        for p, terms in zip(model.parameters(), every):
            exact, found = torch.stack(terms).mean(0) * factor, p.grad
            largest = exact.abs().max()
            if mesh := getattr(found, "device_mesh", None):
                exact = [*exact.chunk(mesh.shape[-1]), exact[:0]][mesh.get_coordinate()[-1]]
                found = found.to_local()
            found = found.cpu().float()
            least, greatest = ERRORS[
                "off" if p.shape in SMALL else self.wire.replace("lowrank", "fp8")
            ]
            error = (found - exact).abs().max() / largest if len(exact) else 0
            assert least / 2 <= error < greatest * (1 + (self.wire == "lowrank")) + rounding, (
                p.shape,
                error,
            )
            if not mesh:
                self.hashes.append(hashlib.sha256(found.numpy().tobytes()).hexdigest())

    def check_overflow(self, model):
        """What GradScaler looks for. Afterwards the next step is right."""
        for index in range(2):  # a large and a small parameter
            given = self.gradients(self.rank)
            given[index].view(-1)[5] = torch.inf if self.rank == 1 else 0
            model.zero_grad()
            self.loss(model, given).backward()
            found = list(model.parameters())[index].grad
            if not hasattr(found, "to_local") or not found.device_mesh.get_coordinate()[-1]:
                assert not getattr(found, "to_local", found.detach)().cpu().isfinite().all()
        self.check(self.backward(model))


def ddp(job):
    if job.device.type == "cuda":
        torch.set_float32_matmul_precision("high")  # TF32
    for option in "static_graph", "find_unused_parameters", "gradient_as_bucket_view":
        model = DDP(job.model(), bucket_cap_mb=0.05, **{option: True})
        for _ in range(3):
            job.check(job.backward(model))
    with model.no_sync():
        job.backward(model)
    job.loss(model).backward()
    job.check(model, factor=2)
    job.check_overflow(model)
    for dtype in torch.bfloat16, torch.float16:
        job.check(job.backward(DDP(job.model(dtype))), rounding=0.02)
    model = DDP(job.model(), find_unused_parameters=True)
    for _ in range(2):
        model.zero_grad()
        job.loss(model, job.gradients(job.rank)[:3]).backward()
        assert [p.grad is None for p in model.parameters()] == [False] * 3 + [True] * 3
    for _ in range(2):
        job.check(job.backward(DDP(job.model())))
    assert job.hashes[-len(SCALES) :] == job.hashes[-2 * len(SCALES) : -len(SCALES)]


def uneven_inputs(job):
    """Rank 0 joins one step early, and then runs the hook outside of a backward pass."""
    for divides_by_all in True, False:
        model = DDP(job.model(), bucket_cap_mb=0.05, find_unused_parameters=True)
        with model.join(divide_by_initial_world_size=divides_by_all):
            job.check(job.backward(model))
            if job.rank:
                found = job.backward(model).module.weights[1].grad.cpu()
                total = sum(job.gradients(rank)[1] for rank in range(1, job.ranks))
                torch.testing.assert_close(found, total / (job.ranks - (not divides_by_all)))


def structure(job):
    """An embedding gets its changed rows, and a masked matrix keeps its zeros."""
    torch.manual_seed(job.rank)
    net = nn.Sequential(nn.Embedding(300, 96), nn.Linear(96, 96)).to(job.device)
    mask = torch.ones(96, 96).tril().to(job.device)
    net[1].weight.register_hook(lambda gradient: gradient * mask)
    model = DDP(net)
    model(torch.arange(200).to(job.device)).square().sum().backward()
    table, matrix = (layer.weight.grad.cpu() for layer in net)
    assert torch.linalg.matrix_rank(table) == 96 and not table[200:].any()
    assert matrix.tril().any() and not matrix.triu(1).any()


def meshes(job):
    """init_device_mesh would choose NCCL for a GPU, whatever the default group has."""
    yield dist.DeviceMesh.from_group(dist.group.WORLD, job.device.type)
    if job.ranks == 4:
        grid = torch.arange(4).view(2, 2)
        groups = [dist.new_subgroups_by_enumeration(rows.tolist())[0] for rows in (grid.T, grid)]
        yield dist.DeviceMesh.from_group(groups, job.device.type, grid, mesh_dim_names=("r", "s"))


def sharded(job):
    for mesh in meshes(job):
        model = fsdp.fully_shard(job.model(), mesh=mesh)
        for _ in range(2):
            job.check(job.backward(model))
        job.loss(model).backward()
        job.check(model, factor=2)
        model.set_requires_gradient_sync(False)
        job.backward(model).set_requires_gradient_sync(True)
        job.loss(model).backward()
        job.check(model, factor=2)
        job.check_overflow(model)
        policy = fsdp.MixedPrecisionPolicy(reduce_dtype=torch.bfloat16)
        model = fsdp.fully_shard(job.model(), mesh=mesh, mp_policy=policy)
        job.check(job.backward(model), rounding=0.02)


def read_on_one_rank(job):
    """Rank 0 reads a gradient during the backward pass, and so waits earlier than its neighbors."""

    def read(gradient):
        assert len(gradient.to_local())

    for mesh in [*meshes(job), *replicated_on_hosts(job)]:
        model = layers(job, 3).insert(2, Probe())
        for module in model[0], model[1], model[3], model:
            fsdp.fully_shard(module, mesh=mesh)
        sums = []
        for reads in False, True:
            if reads and not job.rank:
                model[2].hook.append(lambda _, last=model[3]: read(last.weight.grad))
            model.zero_grad()
            model(torch.ones(4, 160, device=job.device) * job.rank).sum().backward()
            sums.append([p.grad.to_local().cpu() for p in model.parameters()])
        torch.testing.assert_close(*sums, rtol=0, atol=0)


def replicated_on_hosts(job):
    """Each rank is a replica, so HSDP's all_reduce has several ranks on a host."""
    groups = [dist.group.WORLD, dist.new_subgroups(1)[0]]
    grid = torch.arange(job.ranks).view(-1, 1)
    yield dist.DeviceMesh.from_group(groups, job.device.type, grid, mesh_dim_names=("r", "s"))


def layers(job, count):
    torch.manual_seed(0)
    return nn.Sequential(*(nn.Linear(160, 160) for _ in range(count))).to(job.device)


def backward_before_the_other_host(job, model, name, is_first_host):
    """The other host begins only when this one has reached the input."""
    x = torch.ones(4, 160, device=job.device, requires_grad=True)
    for _ in range(3):
        model(x).sum().backward()
    loss, late = model(x).sum(), []
    event = None
    if job.device.type == "cuda" and gpu_device.is_real():
        gpu_device.delay(1000)
        (event := torch.Event()).record()

    def at_first_layer(_):
        late.append(event is None or not event.query())
        say(f"{job.place}.{name}")

    for module in model.modules():
        if hook := getattr(module, "hook", None):
            hook.append(at_first_layer)
    if not is_first_host:
        wait_until(f"{job.place}.{name}")
    loss.backward()
    assert late == [True] or not is_first_host, "the backward pass has waited for the GPU"


class Probe(nn.Module):
    """Calls the functions in ``hook`` when the backward pass gets here."""

    def __init__(self):
        super().__init__()
        self.hook = [lambda _: None]

    def forward(self, x):
        (y := x.view_as(x)).register_hook(lambda g: self.hook[-1](g))
        return y


def overlap(job):
    is_first_host = os.environ["HOCKET_HOST_KEY"] == "a"
    model = layers(job, 6).insert(0, Probe())
    backward_before_the_other_host(job, DDP(model, bucket_cap_mb=0.05), "ddp", is_first_host)


def sharded_overlap(job):
    """Without resharding, the backward pass has no all-gather to wait for."""
    model, mesh = layers(job, 3).insert(1, Probe()), next(meshes(job))
    for module in model[0], model[2], model[3], model:
        fsdp.fully_shard(module, mesh=mesh, reshard_after_forward=False)
    backward_before_the_other_host(job, model, "fsdp", os.environ["HOCKET_HOST_KEY"] == "a")


def lose_a_rank(job):
    model = DDP(job.model(), bucket_cap_mb=0.05, broadcast_buffers=False)
    for _ in range(3):
        job.check(job.backward(model))
    loss = job.loss(model)
    file_barrier(job.rank, range(job.ranks), job.place)
    if job.rank == 1:
        die()
    begin = time.monotonic()
    with pytest.raises(RuntimeError) as error:
        loss.backward()
    assert time.monotonic() - begin < 15
    assert torch.ones(3, device=job.device).sum().item() == 3
    if job.device.type == "cuda":
        torch.cuda.synchronize()
    return f"{type(error.value).__name__}: {error.value}"


def run_programs(rank, ranks, device, place, programs):
    job = Job(device, place)
    for program in programs:
        program(job)
    return job.hashes


def check_programs(launch, tmp_path, monkeypatch, capfd, hosts, wire, programs):
    monkeypatch.setenv("HOCKET_GRADIENT_WIRE", wire)
    hashes = launch(hosts, tmp_path, run_programs, str(tmp_path / "said"), programs)
    assert all(own == hashes[0] for own in hashes)
    log = capfd.readouterr().err
    assert "compresses the gradients in DDP's" in log
    has_hsdp = read_on_one_rank in programs or (sharded in programs and len(hosts) == 4)
    assert ("compresses the gradients in HSDP's" in log) == has_hsdp


def launcher(name):
    if name in ("nccl", "real gloo") and gpu_device.device_type() != "cuda":
        pytest.skip(f"{name} needs CUDA tensors")
    return lambda hosts, place, body, *args, **options: gpu_device.run(
        len(hosts), place, body, name, *args, hosts=hosts, **options
    )


EVERYTHING = ddp, uneven_inputs, sharded, overlap, sharded_overlap
CASES = [
    ("hocket", "ab", "fp8", EVERYTHING),
    ("hocket", "ab", "lowrank", (ddp, uneven_inputs, overlap, structure)),
    ("gloo", "aabb", "fp8", EVERYTHING),
    ("gloo", "aab", "lowrank", (ddp, uneven_inputs, overlap)),
    ("nccl", "ab", "fp8", EVERYTHING),
    ("nccl", "ab", "lowrank", (ddp, uneven_inputs, overlap, structure)),
    ("nccl", "aabb", "fp8", EVERYTHING),
    ("nccl", "aab", "int8", (ddp, sharded, read_on_one_rank)),
    ("nccl", "abba", "lowrank", (ddp, uneven_inputs, overlap)),
    ("real gloo", "aab", "fp8", (ddp, sharded)),
]


@pytest.mark.parametrize("name, hosts, wire, programs", CASES)
def test_gradients(tmp_path, monkeypatch, capfd, name, hosts, wire, programs):
    monkeypatch.setenv("MOCK_CUDA_LATE_US", "100")
    check_programs(launcher(name), tmp_path, monkeypatch, capfd, hosts, wire, programs)


def run_and_lose(rank, ranks, device, place):
    return lose_a_rank(Job(device, place))


def check_errors(errors):
    for error in errors[:1] + errors[2:]:
        assert error.startswith(hocket.PeerLost.__name__) and "rank 1 (" in error, error


@pytest.mark.parametrize("name, hosts", [("hocket", "ab"), ("nccl", "ab"), ("nccl", "aabb")])
def test_a_lost_rank_is_named(tmp_path, monkeypatch, name, hosts):
    monkeypatch.setenv("HOCKET_GRADIENT_WIRE", "fp8")
    # Here NCCL uses sockets within a host too. Its watchdog would see their end, and abort.
    monkeypatch.setenv("TORCH_NCCL_ASYNC_ERROR_HANDLING", "0")
    errors = launcher(name)(hosts, tmp_path, run_and_lose, str(tmp_path / "said"), lost=(1,))
    check_errors(errors)
