# SPDX-License-Identifier: Apache-2.0
"""A barrier that names the missing ranks on every rank.

Each rank sends to rank 0, which answers with the ranks that are missing. These messages pass a
stuck collective, and after a timeout they stay posted, so the group keeps working.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterable

import torch
from torch import Tensor

from ... import _clock
from ..._errors import Error
from ..._handle import Handle
from ..._request import Request
from ..base._messages import ANY_SOURCE, MONITORED_BARRIER, MONITORED_PRESENCE, NO_TIMEOUT, Messages

_REPLY_SECONDS = 10.0  # for a reply between two ranks that have both arrived
_PRESENCE_SECONDS = 2.0  # for the ranks that wait to tell each other, once rank 0 is missing
_POLL_SECONDS = 0.05


def barrier(
    handle: Handle, number: int, seconds: float, root_seconds: float, wait_all_ranks: bool
) -> None:
    """Runs the group's ``number``-th one. Raises RuntimeError.

    Rank 0 waits ``seconds`` for the others, and they wait ``root_seconds`` for it.
    """
    try:
        if handle.rank:
            _arrive(handle, number, seconds, root_seconds)
        else:
            _collect(handle, number, seconds, wait_all_ranks)
    finally:
        # What stays posted is no reason to abort the other ranks at teardown.
        handle.leaves |= not all(request.poll() for request in handle._pending.copy().values())


def _bytes(count: int) -> Tensor:
    return torch.zeros(count, dtype=torch.uint8, device="cpu")


def _arrive(handle: Handle, number: int, seconds: float, root_seconds: float) -> None:
    messages = Messages(handle, MONITORED_BARRIER, number, NO_TIMEOUT)
    is_missing = _bytes(handle.ranks)
    text = (
        f"Rank {handle.rank} successfully reached monitoredBarrier, but received errors while "
        f"waiting for send/recv from rank 0 in {int(seconds * 1000)} ms."
    )
    try:
        reply = messages.receive(is_missing, 0)
        arrival = messages.send(_bytes(1), 0)
        arrival.sends = False  # teardown need not wait for it
        missing = _await_root(handle, number, arrival, root_seconds)
        if not missing and not _comes(reply, root_seconds + _REPLY_SECONDS):
            missing = [0]
        if not missing:
            reply.wait()
    except Error as error:
        lost = _named([_lost_rank(handle, error, 0)])
        raise type(error)(f"{text} {lost} failed to pass it: {error}") from None
    if missing := missing or [r for r, flag in enumerate(is_missing.tolist()) if flag]:
        raise RuntimeError(f"{text} {_named(missing)} failed to pass it")


def _await_root(handle: Handle, number: int, arrival: Request, seconds: float) -> list[int]:
    """Returns nothing if rank 0 takes the arrival in time, and otherwise all missing ranks.

    The first rank that gives up tells all others, and those that wait do the same.
    """
    deadline = _clock.now() + seconds
    if _comes(arrival, min(seconds, _POLL_SECONDS)):
        return []
    messages = Messages(handle, MONITORED_PRESENCE, number, NO_TIMEOUT)
    own = torch.tensor([handle.rank], device="cpu")
    senders = own.repeat(handle.ranks)
    first = messages.receive(senders[:1], ANY_SOURCE)
    while not first.poll() and (left := deadline - _clock.now()) > 0:
        if _comes(arrival, min(left, _POLL_SECONDS)):
            messages.send(own, handle.rank).sends = False  # which completes the receive
            return []
    slots = senders[1 : handle.ranks - 2].reshape(-1, 1)
    receives = [first, *(messages.receive(slot, ANY_SOURCE) for slot in slots)]
    for peer in set(range(1, handle.ranks)) - {handle.rank}:
        with contextlib.suppress(Error):  # that rank is lost
            messages.send(own, peer).sends = False
    deadline = _clock.now() + _PRESENCE_SECONDS
    while _clock.now() < deadline:
        if _comes(arrival, _POLL_SECONDS):
            return []
        if all(receive.poll() for receive in receives[: handle.ranks - 2]):
            break
    return sorted(set(range(handle.ranks)) - set(senders.tolist()))


def _collect(handle: Handle, number: int, seconds: float, wait_all_ranks: bool) -> None:
    messages = Messages(handle, MONITORED_BARRIER, number, NO_TIMEOUT)
    deadline = _clock.now() + seconds
    ms = int(seconds * 1000)
    try:
        arrivals = {r: messages.receive(_bytes(1), r) for r in range(1, handle.ranks)}
    except Error as error:
        lost = _named([_lost_rank(handle, error, 0)])
        raise type(error)(f"{lost} failed to pass monitoredBarrier in {ms} ms: {error}") from None
    waiting, errors = dict(arrivals), {}
    while waiting and (wait_all_ranks or not errors):
        left = deadline - _clock.now()
        _comes(next(iter(waiting.values())), min(left, _POLL_SECONDS))
        for r in [r for r, arrival in waiting.items() if arrival.poll()]:
            if failure := waiting.pop(r).failure():
                errors[_lost_rank(handle, failure, r)] = failure
        if left <= 0:
            break
    missing = sorted({*errors, *waiting}) if wait_all_ranks else sorted(errors or waiting)[:1]
    _reply(messages, arrivals, missing)
    if not missing:
        return
    text = f"{_named(missing)} failed to pass monitoredBarrier in {ms} ms"
    if errors:
        cause = errors[min(errors)]
        raise type(cause)(f"{text}: {cause}") from None
    if not ms and not wait_all_ranks:
        processed = ", ".join(map(str, range(1, missing[0]))) or "none"
        text = (
            f"Rank 0 timed out in monitoredBarrier after {ms} ms. Successfully processed ranks: "
            f"{processed}. {_named(missing)} had not come"
        )
    raise RuntimeError(text)


def _lost_rank(handle: Handle, error: BaseException, peer: int) -> int:
    """A loss that breaks the group fails the messages of all ranks. Its text names the cause."""
    match = re.search(r"rank (\d+) \(host", str(error))
    ranks = handle.job_ranks
    return ranks.index(int(match[1])) if match and int(match[1]) in ranks else peer


def _reply(messages: Messages, arrivals: dict[int, Request], missing: list[int]) -> None:
    """Waits for the ranks that have arrived, since rank 0 may exit next."""
    is_missing = _bytes(len(arrivals) + 1)
    for r in missing:
        is_missing[r] = 1
    replies = {}
    for r in arrivals:
        with contextlib.suppress(Error):  # that rank is lost
            replies[r] = messages.send(is_missing, r)
    deadline = _clock.now() + _REPLY_SECONDS
    for r, reply in replies.items():
        reply.sends = False  # teardown need not wait for a late rank
        if arrivals[r].done:
            reply.outlast(max(0.0, deadline - _clock.now()))


def _named(ranks: Iterable[int]) -> str:
    numbers = list(map(str, ranks))
    return f"Rank{'s' if len(numbers) > 1 else ''} {', '.join(numbers)}"


def _comes(request: Request, seconds: float) -> bool:
    return request.outlast(max(0.0, seconds)) or request.poll()
