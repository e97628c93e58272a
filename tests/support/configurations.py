# SPDX-License-Identifier: Apache-2.0
"""Everything that a user can switch. The random tests draw their configurations from this table.

Each generator runs configurations that together have every valid pair of the values it supports.
Run this file to see how many those are. The sampled tier runs some of them.

A pair that cannot work belongs in REFUSED, and must raise an error that names both settings. RDMA
runs only with the C programs, on the mock device. The programs also draw the number of CPUs, since
it decides whether a rank gets worker threads.
"""

from __future__ import annotations

import functools
import itertools
import os
import random
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

# The generators: tests/combinations, tests/python/differential and test_torch_recovery_loops.py.
C, DIFFERENTIAL, LOOPS = frozenset({"c"}), frozenset({"differential"}), frozenset({"loops"})
TORCH = DIFFERENTIAL | LOOPS
ALL = C | TORCH
Generators = frozenset[str]
Pair = frozenset[str]  # of two words "setting=value"


class Value(NamedTuple):
    variables: str = ""  # without any, the generator itself acts on the value
    generators: Generators = ALL


SECRET = "HOCKET_SECRET_FILE={folder}/secret"
SLURM = "SLURM_TOPOLOGY_ADDR={site}.node{rank} SLURM_TOPOLOGY_ADDR_PATTERN=switch.node"
SETTINGS: dict[str, dict[str, Value]] = {
    "name": {
        "hocket": Value("", TORCH),
        "gloo": Value("HOCKET_REPLACE=gloo", TORCH),
        "gloo:cpu": Value("HOCKET_REPLACE=gloo:cpu", TORCH),
    },
    "backend": {
        name: Value(f"HOCKET_TORCH_BACKEND={name}", TORCH) for name in ("native", "python")
    },
    "lazy_init": {"off": Value("", TORCH), "on": Value("TORCH_GLOO_LAZY_INIT=1", TORCH)},
    "tls": {"off": Value("", TORCH), "on": Value("GLOO_DEVICE_TRANSPORT=TCP_TLS", TORCH)},
    "ranks": {"processes": Value(), "threads": Value("", C)},
    "transport": {
        "shm": Value(),
        "tcp": Value("HOCKET_TRANSPORT=tcp"),
        "hosts": Value("HOCKET_HOST_KEY={host}"),
        "ib": Value("HOCKET_TRANSPORT=ib HOCKET_LIBIBVERBS={build}/mock_verbs/libibverbs.so.1", C),
    },
    "sites": {
        "off": Value(),
        "named": Value("HOCKET_SITE={site}"),
        "auto": Value(f"HOCKET_SITE=auto {SLURM}"),
        "detected": Value(SLURM),
    },
    "streams": {"auto": Value(), "4": Value("HOCKET_SOCKETS=4")},
    "sockets": {
        "default": Value(),
        "small": Value("HOCKET_SOCKBUF=128K"),
        "paced": Value("HOCKET_PACE=2gbit"),
    },
    "interface": {
        "any": Value(),
        "hocket": Value("HOCKET_SOCKET_IFNAME=lo"),
        "gloo": Value("GLOO_SOCKET_IFNAME=lo", TORCH),
    },
    "security": {
        "default": Value(),
        "secret": Value(f"HOCKET_SECURITY=secret {SECRET}"),
        "private": Value(f"HOCKET_SECURITY=private {SECRET}"),
        "off": Value("HOCKET_SECURITY=off"),
    },
    "eager": {size: Value(f"HOCKET_EAGER_LIMIT={size}") for size in ("0", "1024", "1048576")},
    # In PyTorch, the name sets these two.
    "scope": {"comm": Value("", C), "peer": Value("", C)},
    "flags": {"none": Value("", C), "gloo": Value("", C)},
    "heartbeat": {"off": Value(), "on": Value("HOCKET_HEARTBEAT_TIMEOUT=15")},
    "determinism": {n: Value(f"HOCKET_DETERMINISM={n}") for n in ("run", "strict", "relaxed")},
    "compression": {
        "off": Value(),
        **{n: Value(f"HOCKET_WIRE={n}") for n in ("bf16", "fp8", "int8")},
    },
    "lossless": {n: Value(f"HOCKET_LOSSLESS={n}") for n in ("auto", "on", "off")},
    "algorithm": {
        "auto": Value(),
        "ring": Value("HOCKET_ALGO=ring;broadcast:chain;reduce:binomial"),
        "direct": Value("HOCKET_ALGO=direct;broadcast:scatter_all_gather"),
    },
    "executor": {name: Value(f"HOCKET_EXECUTOR={name}") for name in ("auto", "inline", "event")},
    "single_copy": {name: Value(f"HOCKET_SINGLE_COPY={name}") for name in ("auto", "on", "off")},
    "slots": {"default": Value(), "few": Value("HOCKET_SLOTS=2 HOCKET_SLOT_BYTES=16K")},
    "threads": {
        **{n: Value(f"HOCKET_THREADS={n} HOCKET_THREAD_BYTES=4K") for n in ("1", "2", "4", "auto")},
        "default": Value(),
    },
    "cpus": {n: Value(f"FAKE_CPUS={n}") for n in ("2", "16", "64")},  # see many_cpus.c
    "tracing": {
        "off": Value(),
        "trace": Value("HOCKET_TRACE={folder}/trace"),
        "stats": Value("HOCKET_STATS=on"),
    },
    "recorder": {
        "on": Value("HOCKET_FLIGHT_RECORDER={folder}"),
        "off": Value("HOCKET_FLIGHT_RECORDER=off"),
    },
    "replicas": {n: Value(f"HOCKET_CHECK_REPLICAS={n}", LOOPS) for n in ("auto", "on", "off")},
    "optimize": {n: Value(f"HOCKET_OPTIMIZE={n}", TORCH) for n in ("off", "on")},
    "gradients": {n: Value(f"HOCKET_GRADIENT_WIRE={n}", LOOPS) for n in ("off", "fp8", "int8")},
    "buffers": {"plain": Value(), "registered": Value()},
    "subgroups": {"off": Value(), "on": Value()},
    "recovery": {
        "none": Value("", C | DIFFERENTIAL),
        "shrink": Value("", C | LOOPS),
        "respawn": Value("", LOOPS),
    },
    # How some ranks end before the others. In Python, `fail` is an uncaught exception, and `leave`
    # is destroy_process_group.
    "ending": {
        "none": Value("", C | DIFFERENTIAL),
        "kill": Value(),
        "fail": Value(),
        "exit": Value("", C | DIFFERENTIAL),
        "leave": Value("", C | DIFFERENTIAL),
        "timeout": Value("", C),
        "abort": Value("", C),
    },
}

# A pair with one of these settings counts only in a configuration where that setting has an effect.
NEEDS = {
    **dict.fromkeys(("streams", "sockets", "interface", "security"), "transport=tcp,hosts"),
    **dict.fromkeys(("tls", "lazy_init"), "name=gloo,gloo:cpu"),
    "lossless": "transport=tcp,hosts",
    "sites": "transport=tcp",
    "compression": "transport=tcp,hosts,ib",
    "gradients": "transport=tcp,hosts",
    "single_copy": "transport=shm,hosts",
}

# Pairs that cannot work, and the two names in the error with which they are refused at once.
# A forced algorithm is refused in the first call that it cannot serve.
REFUSED = {
    "determinism=strict compression=bf16,fp8,int8": ("HOCKET_DETERMINISM", "HOCKET_WIRE"),
    "algorithm=ring determinism=strict": ("forced algorithm", "strict determinism"),
    "algorithm=ring compression=bf16,fp8,int8": ("forced algorithm", "wire format"),
    "transport=ib sockets=paced": ("RDMA", "HOCKET_PACE"),
    "tls=on security=secret,off": ("GLOO_DEVICE_TRANSPORT", "HOCKET_SECURITY"),
    "transport=ib security=private": ("RDMA", "HOCKET_SECURITY"),
    "name=gloo:cpu recovery=shrink,respawn": ("HOCKET_REPLACE", "FaultTolerant"),
}

# Pairs that some generators cannot run.
NOT_RUN = {
    "ranks=threads ending=kill,fail,exit": (C, "these end the whole process"),
    "ranks=threads transport=hosts": (C, "a process has one host key"),
    "ranks=processes transport=ib": (C, "the mock device connects only threads"),
    "transport=ib ending=kill,fail,exit": (C, "the mock device connects only threads"),
    "name=gloo:cpu tls=on": (TORCH, "its real Gloo group would need certificates"),
}

# Functions and options that are in the table, or that every generator of their language draws.
COVERED = """
    hk_comm_set_failure_scope hk_comm_set_flags HOCKET_JOIN HOCKET_JOIN_DIR hk_options.tag
    hk_options.source hk_options.timeout_us FaultTolerant.snapshot_every FaultTolerant.on_recovery
"""
EXCUSED = {
    "a variable in the table selects the same": """
        hk_config.transport hk_config.algorithm hk_config.executor hk_config.determinism
        hk_config.wire hk_config.heartbeat_timeout_us hk_config.eager_limit hk_config.site
        hk_options.algorithm hk_options.wire Options.transport Options.algorithm
        Options.determinism Options.wire Options.heartbeat_timeout""",
    "it only sets how long a wait may take": """
        HOCKET_TIMEOUT HOCKET_INIT_TIMEOUT HOCKET_STALL hk_config.timeout_us
        hk_config.init_timeout_us hk_comm_set_timeout""",
    "it needs joining hosts; see tests/recovery": "FaultTolerant.max_ranks",
    "it needs restarts; see test_torch_recovery_checkpoints.py": """
        FaultTolerant.checkpoint FaultTolerant.checkpoint_every""",
    "it names a trainer's run; see tests/frameworks": "HOCKET_RUN",
    "it only changes the log": "HOCKET_DEBUG HOCKET_DEBUG_SUBSYS HOCKET_DEBUG_FILE HOCKET_QUIET",
    "it only ends a trace; see tests/diagnosis": "HOCKET_TRACE_BYTES",
    "a launcher sets it; see tests/clusters": """
        HOCKET_RANK HOCKET_RANKS HOCKET_JOB HOCKET_STATUS_FILE HOCKET_ACTIVITY_FD
        HOCKET_ACTIVITY_SLOT HOCKET_HEADS_FD HOCKET_LAUNCH HOCKET_COMMAND""",
    "it selects addresses, and needs the emulated hosts of tests/deployment": """
        HOCKET_ADDR HOCKET_PORT HOCKET_PORT_RANGE HOCKET_ADVERTISE_ADDR""",
    "it only says where a library or program is": """
        HOCKET_LIBCRYPTO HOCKET_LIBPMIX HOCKET_LIBRARY HOCKET_TORCH_CACHE
        HOCKET_PYTHON""",
    "it is passed on to the RDMA device; see tests/rdma": """
        HOCKET_IB_HCA HOCKET_IB_GID_INDEX HOCKET_IB_ADDR_RANGE HOCKET_IB_MTU HOCKET_IB_TIMEOUT
        HOCKET_IB_PCI_RELAXED_ORDERING HOCKET_IB_RETRY_CNT HOCKET_IB_SL HOCKET_IB_TC
        HOCKET_IB_PKEY""",
    "it needs GPU buffers; see tests/gpu": "HOCKET_DEVICE_POOL hk_options.stream",
    "it records the calls of other backends; see test_torch_watch.py": "HOCKET_WATCH",
    "it needs JAX; see tests/jax": "HOCKET_JAX",
    "it selects among kernels with equal results; see kern_test": "HOCKET_ISA",
    "it selects algorithms, as HOCKET_ALGO does": "HOCKET_TUNE",
    "it is an argument of one call; see async_test and wire_test": """
        hk_options.after hk_options.after_count hk_options.done hk_options.done_arg
        hk_options.residual""",
    "it is no choice of a user's": """
        hk_config.size hk_options.size hk_options.priority HOCKET_FAULT HOCKET_WIRE_VERSION""",
}


class Configuration(dict[str, str]):
    """A value for each setting. As text, it is the words "setting=value"."""

    @classmethod
    def parse(cls, text: str) -> Configuration:
        return cls(word.partition("=")[::2] for word in text.split())

    def __str__(self) -> str:
        return " ".join(map("=".join, self.items()))

    def variables(self, folder: Path, rank: int = 0) -> dict[str, str]:
        """Returns a rank's environment. ``folder`` is private to the job."""
        with open(os.open(folder / "secret", os.O_WRONLY | os.O_CREAT, 0o600), "w") as file:
            file.write("a secret for tests of 32 characters or more")
        build = Path(os.environ["HOCKET_LIBRARY"]).parent
        words = " ".join(SETTINGS[name][value].variables for name, value in self.items())
        site = "abacb"[rank % 5] if self.get("transport") == "tcp" else "a"
        place = {"rank": rank, "host": rank % 2, "site": site}
        return {
            name: text.format(folder=folder, build=build, **place)
            for name, text in self.parse(words).items()
        }


def _setting(word: str) -> str:
    return word.partition("=")[0]


@functools.cache
def _words(text: str) -> tuple[str, ...]:
    """Expands "setting=a,b"."""
    return tuple(f"{_setting(text)}={value}" for value in text.partition("=")[2].split(","))


def pairs_in(text: str) -> list[Pair]:
    """Expands a key of REFUSED or NOT_RUN."""
    return list(map(frozenset, itertools.product(*map(_words, text.split()))))


class Space:
    """The configurations of one generator."""

    def __init__(self, generator: Generators) -> None:
        texts = [*REFUSED, *(text for text, (who, _) in NOT_RUN.items() if generator <= who)]
        self._excluded = {pair for text in texts for pair in pairs_in(text)}
        choices = {
            name: [
                f"{name}={key}" for key, value in values.items() if generator <= value.generators
            ]
            for name, values in SETTINGS.items()
        }
        self._choices = {name: words for name, words in choices.items() if words}
        self._supported = set(itertools.chain(*choices.values()))
        for words in self._choices.values():
            words[:] = [word for word in words if self._is_possible([word])]

    def _fits(self, word: str, words: list[str]) -> bool:
        return not any(frozenset((word, other)) in self._excluded for other in words)

    def _is_possible(self, words: list[str]) -> bool:
        return all(any(self._fits(w, words) for w in choice) for choice in self._choices.values())

    def pairs(self) -> set[Pair]:
        """Returns the valid pairs."""
        return {
            frozenset(pair)
            for both in itertools.combinations(self._choices.values(), 2)
            for pair in itertools.product(*both)
        } - self._excluded

    def refused(self) -> list[str]:
        """Returns the keys of REFUSED that this generator can try."""
        return [text for text in REFUSED if pairs_in(text)[0] <= self._supported]

    def _with_needs(self, pair: Pair) -> list[list[str]]:
        """Returns the ways to give its settings an effect, or just the pair if there is none."""
        needs = {NEEDS[_setting(word)] for word in pair if _setting(word) in NEEDS}
        ways = (sorted({*pair, *more}) for more in itertools.product(*map(_words, sorted(needs))))
        return [
            words
            for words in ways
            if len(set(map(_setting, words))) == len(words)
            and all(w in self._choices[_setting(w)] and self._fits(w, words) for w in words)
        ] or [sorted(pair)]

    def _complete(self, words: list[str], chance: random.Random, wanted: set[Pair]) -> list[str]:
        """Adds the other settings, with the values that give the most wanted pairs."""
        missing = [name for name in self._choices if name not in map(_setting, words)]
        while True:
            result = list(words)
            for name in chance.sample(missing, len(missing)):
                if not (fitting := [w for w in self._choices[name] if self._fits(w, result)]):
                    break
                gains = [sum(frozenset((w, o)) in wanted for o in result) for w in fitting]
                result.append(chance.choice([w for w, g in zip(fitting, gains) if g == max(gains)]))
            else:
                return sorted(result)

    def draw(self, chance: random.Random, given: str = "") -> Configuration:
        """Returns a valid configuration. ``given`` restricts it: "scope=peer ending=kill,exit"."""
        words = [chance.choice(_words(text)) for text in given.split()]
        return Configuration.parse(" ".join(self._complete(words, chance, set())))

    def covering(self) -> Iterator[Configuration]:
        """Yields a few configurations that have all valid pairs, and always the same ones."""
        chance = random.Random(0)
        left = {pair: self._with_needs(pair) for pair in sorted(self.pairs(), key=sorted)}
        while left:
            words = self._complete(chance.choice(next(iter(left.values()))), chance, set(left))
            has = set(words).issuperset
            left = {pair: ways for pair, ways in left.items() if not any(map(has, ways))}
            yield Configuration.parse(" ".join(words))


if __name__ == "__main__":
    spaces = {name: Space(frozenset({name})) for name in sorted(ALL)}
    for name, space in spaces.items():
        print(f"{name}: {len(space.pairs())} pairs in {len(list(space.covering()))} configurations")
    print(f"together: {len({pair for s in spaces.values() for pair in s.pairs()})} pairs")
