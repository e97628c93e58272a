#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Takes the place of ssh between emulated hosts, for mpirun: remote_shell.py HOST COMMAND...

A host cannot enter another's namespaces, so the process that created them starts the command.
"""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import sys
import threading
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from nodes import Nodes

VARIABLE = "REMOTE_SHELL_SOCKET"


def serve(nodes: Nodes) -> None:
    """Serves requests from the nodes until this process ends."""
    path = nodes.environment[VARIABLE] = str(nodes.folder / "remote-shell")
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    listener.bind(path)
    listener.listen()

    def run(connection: socket.socket) -> None:
        with connection, contextlib.suppress(BrokenPipeError):  # mpirun kills its remote shells
            request, streams, _, _ = socket.recv_fds(connection, 1 << 16, 3)
            host, command = request.decode().split(" ", 1)
            line = nodes.on(nodes.names.index(host), "sh", "-c", command)
            code = subprocess.call(line, stdin=streams[0], stdout=streams[1], stderr=streams[2])
            for stream in streams:
                os.close(stream)
            connection.send(bytes([code % 256]))

    def accept() -> None:
        while True:
            threading.Thread(target=run, args=(listener.accept()[0],), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()


def main() -> int:
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
        connection.connect(os.environ[VARIABLE])
        socket.send_fds(connection, [" ".join(sys.argv[1:]).encode()], [0, 1, 2])
        return connection.recv(1)[0]


if __name__ == "__main__":
    sys.exit(main())
