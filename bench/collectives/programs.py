# SPDX-License-Identifier: Apache-2.0
"""Builds a benchmark program against each library that the options of `run` select."""

from __future__ import annotations

import sys
from argparse import Namespace
from pathlib import Path

from common import ROOT, link, output
from peers import PEERS, Peer

Commands = dict[str, list[str]]  # by library: the command that launches the program's ranks


def hocket_command(
    source: Path, cflags: list[str], checkout: Path, build: Path, args: Namespace
) -> list[str]:
    program = str(link(source, build, *cflags, checkout=checkout))
    transport = ["--transport", "tcp"] if args.tcp else []
    return [f"{build}/bin/hocket", "run", "-n", str(args.n), *transport, "--", program]


def build_base(args: Namespace) -> Path:
    """Builds the other revision, and keeps it for later runs. Returns its checkout."""
    commit = output(["git", "-C", ROOT, "rev-parse", "--verify", args.base]).strip()
    source: Path = args.build / "base" / commit
    source.mkdir(parents=True, exist_ok=True)
    output(["git", "-C", ROOT, "archive", "-o", source / "source.tar", commit])
    output(["tar", "-C", source, "-xf", source / "source.tar"])
    output(["cmake", "-S", source, "-B", source / "build", "-G", "Ninja", "-DHOCKET_TESTS=OFF"])
    output(["cmake", "--build", source / "build"])
    return source


def launch_commands(source: Path, cflags: list[str], probe: list[str], args: Namespace) -> Commands:
    """Skips an MPI that cannot build the program, or run it with the arguments `probe`."""
    ours = hocket_command(source, cflags, ROOT, args.build, args)
    commands = {"hocket": ours}
    if args.base:
        base = build_base(args)
        return commands | {args.base: hocket_command(source, cflags, base, base / "build", args)}
    commands |= {text: ["env", "HOCKET_TRACE_BYTES=64G", text, *ours] for text in args.settings}
    peers = args.peers or ([] if args.settings or args.steps else PEERS)
    for kind in (kind for kind in PEERS if kind.startswith(tuple(peers))):
        if args.tcp and kind == "intel":  # it would pass small messages through shared memory
            continue
        try:
            peer, program = Peer(kind, args.build / "peers"), args.out / f"{source.stem}-{kind}"
            peer.build(source, program, cflags)
            command = [*peer.launcher(args.n, args.tcp), str(program)]
            output(["timeout", 60, *command, *probe])
            commands[peer.name] = command
        except SystemExit as error:
            print(f"bench: skipping {kind}: {error}", file=sys.stderr)
    return commands
