# SPDX-License-Identifier: Apache-2.0
"""Starts a respawned process in a group of one rank.

The running ranks are past the collectives of the program's set-up, such as DDP's constructor.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from typing import Any

import torch.distributed as dist

from .. import _patches
from ._default_group import must_join


def _with_one_rank(original: Callable[..., Any], name: str) -> Callable[..., Any]:
    keyword, alone = ("group_size", 1) if name == "new_subgroups" else ("ranks", [0])

    @functools.wraps(original)
    def create(*arguments: Any, **keywords: Any) -> Any:
        if not must_join():
            return original(*arguments, **keywords)
        keywords.pop(keyword, None)
        return original(alone, *arguments[1:], **keywords)

    return create


@functools.cache
def _allow_any_subgroup() -> None:
    """Until this process has joined, it is the only member of every group that it creates."""
    _patches.apply("subgroups", _with_one_rank)


def rendezvous() -> Iterator[tuple[Any, int, int]]:
    """Takes the place of torch's rendezvous handler."""
    _allow_any_subgroup()
    return iter([(dist.HashStore(), 0, 1)])
