# SPDX-License-Identifier: Apache-2.0
"""A receive from any source fails once no rank can send, and no sooner."""

import threading
import time

import numpy as np
import pytest
from ranks import run

import hocket

RECEIVES = {
    "recv": lambda comm: comm.recv(np.zeros(1)),
    "recv_object": lambda comm: comm.recv_object(),
    "wait": lambda comm: comm.recv(np.zeros(1), async_op=True).wait(),
    "wait_any": lambda comm: hocket.wait_any([comm.recv(np.zeros(1), async_op=True) for _ in "ab"]),
}


def expects_too_much(rank, ranks, place, receive, transport, has_daemon):
    with hocket.init(transport=transport, timeout=20) as comm:
        if rank:
            comm.send_object(np.full(50_000 * rank - 49_999, rank), 0, async_op=True)
            return
        if has_daemon:  # such as the monitor of a progress bar
            threading.Thread(target=time.sleep, args=[60], daemon=True).start()
        time.sleep(0.1)
        assert {comm.recv_object()[-1] for _ in range(2)} == {1, 2}
        with pytest.raises(hocket.PeerLeft, match=r"ranks 1, 2 have left.* from any rank"):
            RECEIVES[receive](comm)


@pytest.mark.sampled(4)
@pytest.mark.parametrize("has_daemon", [False, True])
@pytest.mark.parametrize("transport", ["auto", "tcp"])
@pytest.mark.parametrize("receive", RECEIVES)
def test_it_fails_after_the_last_message(receive, transport, has_daemon, tmp_path):
    run(3, tmp_path, expects_too_much, receive, transport, has_daemon)


def sends_to_itself(rank, ranks, place, is_daemon):
    with hocket.init(timeout=20) as comm:
        if rank:
            return
        for seconds in [0, 0.6] if is_daemon else [0.6]:
            sender = threading.Timer(seconds, comm.send_object, [7, 0])
            sender.daemon = is_daemon
            sender.start()
            assert comm.recv_object() == 7
            sender.join()
        work = comm.recv(np.zeros(1), async_op=True)
        with pytest.raises(TimeoutError):
            work.wait(0.4)
        comm.send(np.ones(1), 0)
        work.wait()


@pytest.mark.parametrize("is_daemon", [False, True])
def test_it_waits_while_the_rank_may_send_to_itself(is_daemon, tmp_path):
    run(2, tmp_path, sends_to_itself, is_daemon)
