# SPDX-License-Identifier: Apache-2.0
"""Runs a script in a fork of a process that has imported PyTorch, which saves seconds per rank.

    python -S fork_server.py SOCKET SCRIPT [ARGUMENT...]

The fork takes over the caller's host, process group, variables and descriptors. So a launcher sees
a rank behind a wrapper.
"""

import json
import os
import signal
import socket
import sys

HIGH_FD = 500
SHARED_FDS = "HOCKET_ACTIVITY_FD", "HOCKET_HEADS_FD"


def run_script(request, fds):
    import runpy
    import traceback

    import testbed

    for kind in "net", "uts":
        with open(f"/proc/{request['pid']}/ns/{kind}") as namespace:
            assert testbed.libc.setns(namespace.fileno(), 0) == 0
    os.setpgid(0, request["pid"])
    for high in [os.dup2(fd, HIGH_FD + k) for k, fd in enumerate(fds)]:
        os.dup2(high, request["fds"][high - HIGH_FD])
    sys.stdout = sys.stderr = open(1, "w", buffering=1)  # noqa: SIM115
    os.environ.clear()
    os.environ.update(request["variables"])
    sys.argv = request["argv"]
    try:
        runpy.run_path(sys.argv[0], run_name="__main__")
    except SystemExit as error:
        return error.code
    except BaseException:
        traceback.print_exc()
        return 1
    return 0


def serve(listener):
    while True:
        connection, _ = listener.accept()
        message, fds, *_ = socket.recv_fds(connection, 1 << 20, 4)
        if not os.fork():
            if not (pid := os.fork()):
                os._exit(run_script(json.loads(message), fds))
            code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
            connection.send(bytes([code if code >= 0 else 128 - code]))
            os._exit(0)
        connection.close()
        for fd in fds:
            os.close(fd)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    fds = [1, 2, *(int(os.environ[name]) for name in SHARED_FDS)]
    request = {"pid": os.getpid(), "variables": dict(os.environ), "argv": sys.argv[2:], "fds": fds}
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as server:
        server.connect(sys.argv[1])
        socket.send_fds(server, [json.dumps(request).encode()], fds)
        sys.exit((server.recv(1) or b"\1")[0])
