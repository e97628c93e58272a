# SPDX-License-Identifier: Apache-2.0
"""hocket's exceptions as torch.distributed expects them: each is also a DistBackendError, losses of
a peer a DistNetworkError too.

So ``except hocket.PeerLost``, ``except dist.DistBackendError`` and, for time limits, ``except
TimeoutError`` all work.
"""

from __future__ import annotations

import torch.distributed as dist

from .. import _errors as base

hints: dict[str, str] = {}  # by the text of a call that hocket adds to a program


def _with_hints(text: str) -> str:
    return ". ".join([text, *(h for call, h in hints.items() if call in text and h not in text)])


def _prefixed(prefix: str, text: str) -> str:
    """Adds the prefix once: pickle and copy pass the full text to the constructor again."""
    return prefix + str(text).removeprefix(prefix)


class Timeout(base.Timeout, dist.DistBackendError):
    """The time limit of an operation passed."""

    def __init__(self, text: str) -> None:
        # Callers of other backends look for these words.
        super().__init__(_with_hints(_prefixed("Operation Timed out - ", text)))


class WaitExpired(base.WaitExpired, dist.DistBackendError):
    """The limit given to ``wait`` passed; the operation goes on."""

    def __init__(self, text: str) -> None:
        super().__init__(_prefixed("Wait Timed out - ", text))


class Mismatch(base.Mismatch, dist.DistBackendError):
    """Ranks called different operations; the text has both calls."""

    def __init__(self, *args: object) -> None:
        super().__init__(*(_with_hints(a) if isinstance(a, str) else a for a in args))


class PeerLost(base.PeerLost, dist.DistBackendError, dist.DistNetworkError):  # type: ignore[misc]
    """A rank died, or was silent beyond the heartbeat timeout."""


class PeerLeft(base.PeerLeft, dist.DistBackendError, dist.DistNetworkError):  # type: ignore[misc]
    """A rank destroyed its group while others still needed it."""


class BootFailed(base.BootFailed, dist.DistBackendError, dist.DistStoreError):  # type: ignore[misc]
    """The ranks could not meet. Gloo reports that as an error of the store."""


def _joined(cls: type[base.Error]) -> type[base.Error]:
    return type(
        cls.__name__, (cls, dist.DistBackendError), {"__doc__": cls.__doc__, "__module__": __name__}
    )


BY_STATUS: dict[int, type[base.Error]] = {
    status: _joined(cls) for status, cls in base.BY_STATUS.items()
}
for _cls in (Timeout, WaitExpired, Mismatch, PeerLost, PeerLeft, BootFailed):
    BY_STATUS[_cls.status] = _cls
# pickle finds a class by its module and name.
globals().update({cls.__name__: cls for cls in BY_STATUS.values()})
Invalid = BY_STATUS[base.Invalid.status]
Unsupported = BY_STATUS[base.Unsupported.status]
Aborted = BY_STATUS[base.Aborted.status]
