# SPDX-License-Identifier: Apache-2.0
"""The types of _comm.py. A result has the type of the input, or is a Work of that."""

from collections.abc import Iterable, Sequence
from typing import Any, Literal, Protocol, SupportsIndex, TypeVar, overload, runtime_checkable

from ._handle import Handle
from ._recovery import Agreement
from ._stats import Stats
from ._tables import Op

_A = TypeVar("_A")
_N = TypeVar("_N", bool, int, float, complex)
_T = TypeVar("_T", covariant=True)
_Op = Op | Literal["sum", "prod", "min", "max", "avg", "band", "bor", "bxor"]

ANY_SOURCE: int

class _NumPyScalar(Protocol):
    @property
    def ndim(self) -> Literal[0]: ...

@runtime_checkable
class Work(Protocol[_T]):
    def wait(self, timeout: float | None = ...) -> _T: ...
    def test(self) -> bool: ...
    @property
    def result(self) -> _T: ...
    @property
    def source(self) -> int | None: ...

def wait_all(works: Iterable[Work[_A]], timeout: float | None = ...) -> list[_A]: ...
def wait_any(works: Iterable[Work[object]], timeout: float | None = ...) -> int | None: ...

class Comm:
    rank: int
    ranks: int
    _handle: Handle
    def __init__(self, handle: Handle) -> None: ...
    def __enter__(self) -> Comm: ...
    def __exit__(self, *exception: object) -> None: ...
    @overload
    def all_reduce(
        self,
        array: bool,
        op: _Op = ...,
        *,
        out: None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
        wire: str | None = ...,
        residual: object = ...,
    ) -> int: ...
    @overload
    def all_reduce(
        self,
        array: bool,
        op: _Op = ...,
        *,
        out: None = ...,
        async_op: Literal[True],
        timeout: float | None = ...,
        wire: str | None = ...,
        residual: object = ...,
    ) -> Work[int]: ...
    @overload
    def all_reduce(
        self,
        array: _A,
        op: _Op = ...,
        *,
        out: _A | None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
        wire: str | None = ...,
        residual: object = ...,
    ) -> _A: ...
    @overload
    def all_reduce(
        self,
        array: _A,
        op: _Op = ...,
        *,
        out: _A | None = ...,
        async_op: Literal[True],
        timeout: float | None = ...,
        wire: str | None = ...,
        residual: object = ...,
    ) -> Work[_A]: ...
    @overload
    def all_gather(
        self,
        array: _NumPyScalar,
        *,
        out: None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
    ) -> Any: ...
    @overload
    def all_gather(
        self,
        array: _NumPyScalar,
        *,
        out: None = ...,
        async_op: Literal[True],
        timeout: float | None = ...,
    ) -> Work[Any]: ...
    @overload
    def all_gather(
        self,
        array: _N,
        *,
        out: None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
    ) -> list[_N]: ...
    @overload
    def all_gather(
        self, array: _N, *, out: None = ..., async_op: Literal[True], timeout: float | None = ...
    ) -> Work[list[_N]]: ...
    @overload
    def all_gather(
        self,
        array: _A,
        *,
        out: _A | None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
    ) -> _A: ...
    @overload
    def all_gather(
        self,
        array: _A,
        *,
        out: _A | None = ...,
        async_op: Literal[True],
        timeout: float | None = ...,
    ) -> Work[_A]: ...
    @overload
    def reduce_scatter(
        self,
        array: _A,
        op: _Op = ...,
        *,
        out: _A | None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
        wire: str | None = ...,
    ) -> _A: ...
    @overload
    def reduce_scatter(
        self,
        array: _A,
        op: _Op = ...,
        *,
        out: _A | None = ...,
        async_op: Literal[True],
        timeout: float | None = ...,
        wire: str | None = ...,
    ) -> Work[_A]: ...
    @overload
    def broadcast(
        self,
        array: _A,
        root: SupportsIndex = ...,
        *,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
    ) -> _A: ...
    @overload
    def broadcast(
        self,
        array: _A,
        root: SupportsIndex = ...,
        *,
        async_op: Literal[True],
        timeout: float | None = ...,
    ) -> Work[_A]: ...
    @overload
    def reduce(
        self,
        array: bool,
        root: SupportsIndex = ...,
        op: _Op = ...,
        *,
        out: None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
        wire: str | None = ...,
    ) -> int | None: ...
    @overload
    def reduce(
        self,
        array: bool,
        root: SupportsIndex = ...,
        op: _Op = ...,
        *,
        out: None = ...,
        async_op: Literal[True],
        timeout: float | None = ...,
        wire: str | None = ...,
    ) -> Work[int | None]: ...
    @overload
    def reduce(
        self,
        array: _A,
        root: SupportsIndex = ...,
        op: _Op = ...,
        *,
        out: _A | None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
        wire: str | None = ...,
    ) -> _A | None: ...
    @overload
    def reduce(
        self,
        array: _A,
        root: SupportsIndex = ...,
        op: _Op = ...,
        *,
        out: _A | None = ...,
        async_op: Literal[True],
        timeout: float | None = ...,
        wire: str | None = ...,
    ) -> Work[_A | None]: ...
    @overload
    def gather(
        self,
        array: _NumPyScalar,
        root: SupportsIndex = ...,
        *,
        out: None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
    ) -> Any | None: ...
    @overload
    def gather(
        self,
        array: _NumPyScalar,
        root: SupportsIndex = ...,
        *,
        out: None = ...,
        async_op: Literal[True],
        timeout: float | None = ...,
    ) -> Work[Any | None]: ...
    @overload
    def gather(
        self,
        array: _N,
        root: SupportsIndex = ...,
        *,
        out: None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
    ) -> list[_N] | None: ...
    @overload
    def gather(
        self,
        array: _N,
        root: SupportsIndex = ...,
        *,
        out: None = ...,
        async_op: Literal[True],
        timeout: float | None = ...,
    ) -> Work[list[_N] | None]: ...
    @overload
    def gather(
        self,
        array: _A,
        root: SupportsIndex = ...,
        *,
        out: _A | None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
    ) -> _A | None: ...
    @overload
    def gather(
        self,
        array: _A,
        root: SupportsIndex = ...,
        *,
        out: _A | None = ...,
        async_op: Literal[True],
        timeout: float | None = ...,
    ) -> Work[_A | None]: ...
    @overload
    def scatter(
        self,
        array: _A | None = ...,
        root: SupportsIndex = ...,
        *,
        out: _A | None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
    ) -> _A: ...
    @overload
    def scatter(
        self,
        array: _A | None = ...,
        root: SupportsIndex = ...,
        *,
        out: _A | None = ...,
        async_op: Literal[True],
        timeout: float | None = ...,
    ) -> Work[_A]: ...
    @overload
    def all_to_all(
        self,
        array: _A,
        *,
        out: _A | None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
    ) -> _A: ...
    @overload
    def all_to_all(
        self,
        array: _A,
        *,
        out: _A | None = ...,
        async_op: Literal[True],
        timeout: float | None = ...,
    ) -> Work[_A]: ...
    @overload
    def scan(
        self,
        array: bool,
        op: _Op = ...,
        *,
        out: None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
    ) -> int: ...
    @overload
    def scan(
        self,
        array: bool,
        op: _Op = ...,
        *,
        out: None = ...,
        async_op: Literal[True],
        timeout: float | None = ...,
    ) -> Work[int]: ...
    @overload
    def scan(
        self,
        array: _A,
        op: _Op = ...,
        *,
        out: _A | None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
    ) -> _A: ...
    @overload
    def scan(
        self,
        array: _A,
        op: _Op = ...,
        *,
        out: _A | None = ...,
        async_op: Literal[True],
        timeout: float | None = ...,
    ) -> Work[_A]: ...
    @overload
    def exscan(
        self,
        array: bool,
        op: _Op = ...,
        *,
        out: None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
    ) -> int | None: ...
    @overload
    def exscan(
        self,
        array: bool,
        op: _Op = ...,
        *,
        out: None = ...,
        async_op: Literal[True],
        timeout: float | None = ...,
    ) -> Work[int | None]: ...
    @overload
    def exscan(
        self,
        array: _A,
        op: _Op = ...,
        *,
        out: _A | None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
    ) -> _A | None: ...
    @overload
    def exscan(
        self,
        array: _A,
        op: _Op = ...,
        *,
        out: _A | None = ...,
        async_op: Literal[True],
        timeout: float | None = ...,
    ) -> Work[_A | None]: ...
    @overload
    def barrier(self, *, async_op: Literal[False] = ..., timeout: float | None = ...) -> None: ...
    @overload
    def barrier(self, *, async_op: Literal[True], timeout: float | None = ...) -> Work[None]: ...
    def all_gather_v(
        self, array: _A, *, out: _A | None = ..., timeout: float | None = ...
    ) -> _A: ...
    def gather_v(
        self,
        array: _A,
        root: SupportsIndex = ...,
        *,
        out: _A | None = ...,
        timeout: float | None = ...,
    ) -> _A | None: ...
    @overload
    def scatter_v(
        self,
        arrays: None = ...,
        root: SupportsIndex = ...,
        *,
        out: object = ...,
        timeout: float | None = ...,
    ) -> Any: ...
    @overload
    def scatter_v(
        self,
        arrays: list[_A] | tuple[_A, ...] | None,
        root: SupportsIndex = ...,
        *,
        out: _A | None = ...,
        timeout: float | None = ...,
    ) -> _A: ...
    @overload
    def scatter_v(
        self,
        arrays: _A | None,
        root: SupportsIndex = ...,
        *,
        out: _A | None = ...,
        timeout: float | None = ...,
    ) -> _A: ...
    def all_to_all_v(self, arrays: Iterable[_A], *, timeout: float | None = ...) -> list[_A]: ...
    @overload
    def broadcast_object(
        self, obj: None = ..., root: SupportsIndex = ..., *, timeout: float | None = ...
    ) -> Any: ...
    @overload
    def broadcast_object(
        self, obj: _A | None, root: SupportsIndex = ..., *, timeout: float | None = ...
    ) -> _A: ...
    def all_gather_object(self, obj: _A, *, timeout: float | None = ...) -> list[_A]: ...
    def gather_object(
        self, obj: _A, root: SupportsIndex = ..., *, timeout: float | None = ...
    ) -> list[_A] | None: ...
    @overload
    def scatter_object(
        self, objects: None = ..., root: SupportsIndex = ..., *, timeout: float | None = ...
    ) -> Any: ...
    @overload
    def scatter_object(
        self,
        objects: Iterable[_A] | None,
        root: SupportsIndex = ...,
        *,
        timeout: float | None = ...,
    ) -> _A: ...
    @overload
    def send_object(
        self,
        obj: object,
        peer: SupportsIndex,
        tag: SupportsIndex = ...,
        *,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
    ) -> None: ...
    @overload
    def send_object(
        self,
        obj: object,
        peer: SupportsIndex,
        tag: SupportsIndex = ...,
        *,
        async_op: Literal[True],
        timeout: float | None = ...,
    ) -> Work[None]: ...
    @overload
    def recv_object(
        self,
        peer: SupportsIndex = ...,
        tag: SupportsIndex = ...,
        *,
        return_source: Literal[False] = ...,
        timeout: float | None = ...,
    ) -> Any: ...
    @overload
    def recv_object(
        self,
        peer: SupportsIndex = ...,
        tag: SupportsIndex = ...,
        *,
        return_source: Literal[True],
        timeout: float | None = ...,
    ) -> tuple[Any, int]: ...
    @overload
    def send(
        self,
        array: object,
        peer: SupportsIndex,
        tag: SupportsIndex = ...,
        *,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
    ) -> None: ...
    @overload
    def send(
        self,
        array: object,
        peer: SupportsIndex,
        tag: SupportsIndex = ...,
        *,
        async_op: Literal[True],
        timeout: float | None = ...,
    ) -> Work[None]: ...
    @overload
    def recv(
        self,
        array: _A,
        peer: SupportsIndex = ...,
        tag: SupportsIndex = ...,
        *,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
    ) -> int: ...
    @overload
    def recv(
        self,
        array: _A,
        peer: SupportsIndex = ...,
        tag: SupportsIndex = ...,
        *,
        async_op: Literal[True],
        timeout: float | None = ...,
    ) -> Work[_A]: ...
    @overload
    def sendrecv(
        self,
        array: _A,
        dest: SupportsIndex | None,
        source: SupportsIndex = ...,
        tag: SupportsIndex = ...,
        *,
        out: _A | None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
        recv_tag: SupportsIndex | None = ...,
    ) -> _A: ...
    @overload
    def sendrecv(
        self,
        array: _A,
        dest: SupportsIndex | None,
        source: SupportsIndex = ...,
        tag: SupportsIndex = ...,
        *,
        out: _A | None = ...,
        async_op: Literal[True],
        timeout: float | None = ...,
        recv_tag: SupportsIndex | None = ...,
    ) -> Work[_A]: ...
    @overload
    def sendrecv(
        self,
        array: _A,
        dest: SupportsIndex | None,
        source: SupportsIndex | None,
        tag: SupportsIndex = ...,
        *,
        out: _A | None = ...,
        async_op: Literal[False] = ...,
        timeout: float | None = ...,
        recv_tag: SupportsIndex | None = ...,
    ) -> _A | None: ...
    @overload
    def sendrecv(
        self,
        array: _A,
        dest: SupportsIndex | None,
        source: SupportsIndex | None,
        tag: SupportsIndex = ...,
        *,
        out: _A | None = ...,
        async_op: Literal[True],
        timeout: float | None = ...,
        recv_tag: SupportsIndex | None = ...,
    ) -> Work[_A | None]: ...
    def stats(self) -> Stats: ...
    def split(self, color: int, key: int = ...) -> Comm | None: ...
    def dup(self) -> Comm: ...
    def group(self, ranks: Sequence[int], tag: int = ...) -> Comm: ...
    def shrink(self, step: int = ...) -> tuple[Comm, Agreement]: ...
    def grow(
        self, ranks: int, id: bytes | None = ..., *, init_timeout: float | None = ...
    ) -> Comm: ...
    def admit(self, max_ranks: int) -> Comm | None: ...
    def abort(self) -> None: ...
    def destroy(self, timeout: float = ...) -> None: ...
