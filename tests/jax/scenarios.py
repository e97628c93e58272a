# SPDX-License-Identifier: Apache-2.0
"""scenarios.py NAME [ARGUMENT...]: one process of a job. It does not import hocket."""

import os
import pickle
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import jax
import jax.extend.backend
import jax.numpy as jnp
import numpy as np
from jax import lax
from jax.experimental import serialize_executable
from jax.sharding import Mesh, NamedSharding
from jax.sharding import PartitionSpec as P


def say(*words):
    os.write(1, f"process {jax.process_index()}: {' '.join(map(str, words))}\n".encode())


def compiled(f, devices=None, width=1, dtype=np.float32):
    """Returns a function that applies f to rows filled with 1, 2, ..., one on each device."""
    devices = np.array(jax.devices() if devices is None else devices)
    mesh = Mesh(devices, ("x", "y")[: devices.ndim])
    spec = P(mesh.axis_names)
    data = np.arange(1, devices.size + 1).astype(dtype)[:, None].repeat(width, 1)
    x = jax.make_array_from_callback(data.shape, NamedSharding(mesh, spec), data.__getitem__)
    mapped = jax.shard_map(f, mesh=mesh, in_specs=spec, out_specs=spec, check_vma=False)
    executable = jax.jit(mapped).lower(x).compile()

    def run():
        return np.asarray(executable(x).block_until_ready().addressable_data(0))[0, 0]

    run.route = "hocket" if "hocket_collective" in executable.as_text() else "gloo"
    run.dispatch, run.executable, run.input = lambda: executable(x), executable, x
    return run


def psum(x):
    return lax.psum(x, "x")


def total(width=1):
    run = compiled(psum, width=int(width))
    say(run.route, round(run()))


def exchange(text):
    mesh = Mesh(np.array(jax.devices()), ("x",))
    rows = np.frombuffer(text.encode() * 400, np.uint8).reshape(mesh.size, -1)
    x = jax.make_array_from_callback(rows.shape, NamedSharding(mesh, P("x")), rows.__getitem__)
    gathered = jax.jit(lambda x: x, out_shardings=NamedSharding(mesh, P()))(x)
    say("right" if np.array_equal(gathered.addressable_data(0), rows) else "wrong")


def route():
    say(compiled(psum).route, "compiled")


def lifecycle():
    """Some of the devices, a module for Gloo between others, and a second backend."""
    some = jax.devices()[:3][::-1]
    if any(device.process_index == jax.process_index() for device in some):
        assert compiled(psum, some)() == 6
    numbers = compiled(lambda x: x, dtype=np.complex64).dispatch()
    for _ in range(2):
        assert jax.jit(lambda x: x.prod())(numbers) == np.arange(1, jax.device_count() + 1).prod()
    total()
    if jax.process_count() == 1:  # several would need a new coordinator
        jax.extend.backend.clear_backends()
    total()


def delayed(x, device):
    """Returns x, much later on one device."""
    trips = jnp.where(lax.axis_index("x") == device, 5, 0)
    square = lax.fori_loop(0, trips, lambda _, v: jnp.minimum(v @ v, v), x.reshape(256, 256))
    return square.reshape(x.shape)


def independent(kind, ordered):
    """The inputs of equal collectives become ready in an order that depends on timing."""
    if ordered == "no":
        from hocket.jax._order import OrderedComputation

        wait = OrderedComputation._make_wait
        free = "conditional" if kind == "print" else kind
        OrderedComputation._make_wait = lambda c, op, after: op.opcode == free or wait(c, op, after)

    def report(x):
        lax.cond(x[0, 0] > 0, lambda: jax.debug.callback(id, psum(x @ x)), lambda: None)
        return psum(x)

    communicate = {
        "custom-call": psum,
        "while": lambda x: lax.fori_loop(0, 2, lambda i, v: psum(v) / (i + 1), x),
        "conditional": lambda x: lax.cond(x[0, 0] > 0, psum, jnp.cos, x),
        "print": report,
    }[kind]

    def program(*inputs):
        """Returns the products too, because XLA would order instructions that share a buffer."""
        products = [x.reshape(256, 256) @ x.reshape(256, 256) for x in inputs]
        return [(communicate if k == 6 else psum)(v) for k, v in enumerate(products)], products

    x = compiled(lambda x: x, width=1 << 16).dispatch()
    inputs, specs = [x * k for k in range(1, 13)], {"in_specs": P("x"), "out_specs": P("x")}
    run = jax.jit(jax.shard_map(program, mesh=x.sharding.mesh, check_vma=False, **specs))
    for _ in range(100 if ordered == "yes" else 1000):
        for k, result in enumerate(jax.block_until_ready(run(*inputs))[0], 1):
            assert np.asarray(result.addressable_data(0)).min() == 1280 * k * k, "wrong data"
    say("ordered")


def reordered():
    """A constant that differs makes XLA list two collectives in another order in each process."""

    def program(x):
        a, b = (lax.ppermute(v, "x", [(0, 1), (1, 0)]) for v in (x, x * x))
        return jnp.where(jax.process_index() == 0, a - b, b - 2 * a)

    say(compiled(program, width=4)())


def exception():
    total()
    if jax.process_index() == 1:
        raise ValueError("bad batch")
    total()


def dispatched():
    """Runs of different modules keep their order, although nobody waits in between."""
    slow = compiled(lambda x: psum(delayed(x, 0)), width=1 << 16)
    fast = compiled(psum)
    results = [run.dispatch() for _ in range(5) for run in (slow, fast)]
    say({float(np.asarray(result.addressable_data(0))[0, 0]) for result in results})


def crossed():
    """Two functions differ only in a constant. Each process starts them in another order."""
    n, grid = jax.device_count(), np.reshape(jax.devices(), (2, -1))

    def function(k):
        def step(_, x):
            square = x.reshape(256, 256)
            x = jnp.minimum(square @ square, square).reshape(x.shape)
            return lax.pmax(lax.ppermute(psum(k * x), "x", [(0, 1), (1, 0)]), "y")

        return compiled(lambda x: lax.fori_loop(0, 2, step, x), grid, width=1 << 16)

    runs = {k: function(k) for k in (2, 2, 3)}  # one process may get a module from the cache
    with ThreadPoolExecutor(1) as thread:
        for step in range(20):
            a, b = (2, 3) if (step + jax.process_index()) % 2 else (3, 2)
            first = thread.submit(runs[a])
            time.sleep(0.01 * (step % 3))
            assert (runs[b](), first.result()) == (3 * n * b * b, 3 * n * a * a)
    say("right")


def constants():
    with ThreadPoolExecutor(1) as thread:
        thread.submit(compiled(jnp.sin)).result()
    say(compiled(lambda x: psum(x * (2 + jax.process_index())))())


def printing(x):
    result = psum(x)
    if jax.process_index() == 0:
        jax.debug.callback(id, result)
    return result


def prefetch():
    """device_put compares the processes' values by an all-gather."""
    n = jax.device_count()
    rows = NamedSharding(Mesh(np.array(jax.devices()), "x"), P("x"))
    step = compiled(printing).executable

    def load(k):
        # Once, the processes wait for each other's threads for longer than a mismatch takes.
        time.sleep(7 * (k == 3 and jax.process_index() == 0))
        return jax.device_put(np.full((n, 1), k, np.float32), rows)

    with ThreadPoolExecutor(1) as thread:
        batch = thread.submit(load, 0)
        for k in range(50):
            x, batch = batch.result(), thread.submit(load, k + 1)
            time.sleep(7 * (k == 2 and jax.process_index() == 1))
            assert np.asarray(step(x).addressable_data(0)) == n * k
    say("right")


def unmatched(where):
    with ThreadPoolExecutor(1) as thread:
        thread.submit(compiled(printing if where == "worker" else psum)).result()
    compiled(lambda x: (lax.pmax if jax.process_index() else lax.pmin)(x, "x"))()


def closures():
    def scaled(factor):
        return compiled(lambda x: psum(x * factor))

    calls = scaled(2), scaled(5)

    def evaluate(i):
        time.sleep(8 * (i == jax.process_index()))
        return calls[i]()

    with ThreadPoolExecutor(2) as threads:
        assert list(threads.map(evaluate, (0, 1))) == [6, 15]
    say("right")


def out_of_order():
    step, batch = compiled(psum), np.ones((jax.device_count(), 1))
    with ThreadPoolExecutor(1) as thread:
        calls = [step, lambda: thread.submit(jax.device_put, batch, step.input.sharding).result()]
        for call in calls:
            call()
        calls[jax.process_index()]()


def stored(folder):
    """Loads an executable of the first job, exports a function, and makes a call of release 0.4."""
    devices = [jax.local_devices(process)[i] for i in (1, 0) for process in (1, 0)]
    run = compiled(lambda x: lax.all_gather(x, "x", axis=1, tiled=True), devices)
    if not (file := Path(folder, str(jax.process_index()))).exists():
        file.write_bytes(pickle.dumps(serialize_executable.serialize(run.executable)))
    parts = pickle.loads(file.read_bytes())
    loaded = serialize_executable.deserialize_and_load(*parts, execution_devices=devices)
    for shard in loaded(run.input).addressable_shards:
        assert shard.data.tolist() == [[1, 2, 3, 4]]
    whole = NamedSharding(run.input.sharding.mesh, P())
    exported = jax.export.export(jax.jit(lambda x: 2 * x, out_shardings=whole))(run.input)
    result = exported.call(compiled(psum, devices[::-1]).input)
    assert np.ravel(result.addressable_data(0)).tolist() == [2, 4, 6, 8]
    n = jax.device_count()
    old = {"call": np.int32([1, 0, 7]), "groups": np.int32([n, *range(n)]), "pairs": np.int32([0])}
    run = compiled(lambda x: jax.ffi.ffi_call("hocket_collective_v1", x)(x, **old))
    assert run() == n * (n + 1) / 2
    say("right")


def failure(kind):
    """The last process dies or differs. Some others wait only for ranks that wait for it."""
    is_last = jax.process_index() == jax.process_count() - 1
    first = {"max": lambda x: lax.pmax(x, "x"), "permute": lambda x: lax.ppermute(x, "x", [(0, 1)])}
    first = first.get(kind, psum) if is_last else psum
    run = compiled(lambda x: lax.psum(jnp.sin(first(x)), "y"), np.reshape(jax.devices(), (2, -1)))
    if kind == "hang":
        run()  # the other cases fail in the first use of their groups
    compiled(psum)()
    say("ready")
    begin = time.monotonic()
    if is_last and kind == "kill":
        os.kill(os.getpid(), signal.SIGKILL)
    if is_last and kind == "hang":
        time.sleep(600)
    try:
        run()
    except Exception as error:
        say(f"after {time.monotonic() - begin:.2f} s:", error)
    time.sleep(600)  # so that no survivor learns of the failure from this one's exit


def netket():
    import netket as nk

    graph = nk.graph.Chain(12)
    spins = nk.hilbert.Spin(0.5, graph.n_nodes)
    sampler = nk.sampler.MetropolisLocal(spins, n_chains=16)
    state = nk.vqs.MCState(sampler, nk.models.RBM(), n_samples=512, seed=1, sampler_seed=2)
    driver = nk.driver.VMC(
        nk.operator.IsingJax(spins, graph, h=1.0),
        nk.optimizer.Sgd(0.02),
        variational_state=state,
        preconditioner=nk.optimizer.SR(diag_shift=0.01),
    )
    driver.run(20, show_progress=False)
    say("energy", float(driver.energy.mean.real), sys.modules["hocket.jax"].module_counts())


if __name__ == "__main__":
    if "HOCKET_LAUNCH" in os.environ:
        jax.distributed.initialize()
    elif "HOCKET_RANKS" in os.environ:
        ranks, rank = (int(os.environ[name]) for name in ("HOCKET_RANKS", "HOCKET_RANK"))
        jax.distributed.initialize(num_processes=ranks, process_id=rank)
    globals()[sys.argv[1]](*sys.argv[2:])
