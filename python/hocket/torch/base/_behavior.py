# SPDX-License-Identifier: Apache-2.0
"""Every way in which a group behaves differently as Gloo's replacement. Both backends read it.

docs/guides/pytorch.md has the main differences. These are the others:

- A message that two receives match goes to the older. As Gloo's replacement, it goes to the one
  that names its sender.
- Empty tensors in a collective need the same dtype on all ranks. As Gloo's replacement, they may
  have any.
- all_to_all_single takes split sizes on all ranks or none. As Gloo's replacement, some ranks may
  omit them.
- The future of an all_gather has a flat list of the outputs. As Gloo's replacement, it has a list
  with an entry per rank.
- Work.wait waits for a future's callbacks only as Gloo's replacement.
- A pinned CPU tensor that is used in place waits for CUDA's default stream. As Gloo's replacement,
  it waits for no stream.
- If rank 0 is absent from monitored_barrier, the others raise after the barrier's timeout. As
  Gloo's replacement, they wait for the group's.

As Gloo's replacement, a large broadcast rarely waits again for a rank that stays late. With
TORCH_GLOO_LAZY_INIT=1, it needs only the connections that it needs on Gloo. A call that names a
dead rank may still succeed if it need not wait, such as an eager send.

A call that need not wait may also succeed after another rank's group.abort(), as for a receive
whose message has arrived. In gather, scatter and all_to_all, Mismatch applies to each two ranks
that exchange elements. A sparse all_reduce raises Invalid instead. Under either name, a send waits
for its receive by default.
"""

from __future__ import annotations

from typing import NamedTuple

from ..._library import (
    GLOO_WAITS,
    INDEPENDENT_MESSAGES,
    NO_DEFAULT_STREAM,
    NO_SELF_SENDS,
    ORIGINS,
    OWN_EVENTS,
    PAIRWISE_TYPES,
    SYNC_ROOTED,
)


class Behavior(NamedTuple):
    """The defaults are those of the name "hocket". behavior.hpp copies some fields."""

    name: str = "hocket"  # in Python

    # Creation
    reads_gloo_variables: bool = False  # see _gloo_settings.py
    falls_back_to_gloo: bool = False  # where the Python backend cannot serve
    new_group_waits: bool = False  # for its other ranks

    # Operations
    flags: int = OWN_EVENTS | ORIGINS | NO_SELF_SENDS  # of hk_comm_set_flags
    independent_messages: bool = False  # they wait for no other call on their tensor, nor delay one
    short_messages: bool = False  # a receive takes fewer bytes than it has room for, of any dtype
    untyped_empty_tensors: bool = False  # a rank without data need not know the others' dtype
    optional_splits: bool = False  # only some ranks may give all_to_all_single split sizes
    results_by_rank: bool = False  # the value of an all_gather's future has an entry per rank
    waits_for_callbacks: bool = False  # Work.wait does, for those of its future
    waits_long_for_root: bool = False  # in monitored_barrier, for the group's timeout

    # Failure and teardown
    peer_scope: bool = False  # HK_SCOPE_PEER
    outlives_shutdown: bool = False  # see _lifetime.py

    # Texts. Programs look for Gloo's words in errors.
    lost_peer_suffix: str = ""
    bootstrap_timeout_suffix: str = ""
    cpu_only_setting: str = "The backend 'cpu:hocket,cuda:gloo'"


HOCKET = Behavior()
GLOO = Behavior(
    name="gloo",
    reads_gloo_variables=True,
    falls_back_to_gloo=True,
    new_group_waits=True,
    flags=HOCKET.flags
    | SYNC_ROOTED
    | GLOO_WAITS
    | PAIRWISE_TYPES
    | NO_DEFAULT_STREAM
    | INDEPENDENT_MESSAGES,
    independent_messages=True,
    short_messages=True,
    untyped_empty_tensors=True,
    optional_splits=True,
    results_by_rank=True,
    waits_for_callbacks=True,
    waits_long_for_root=True,
    peer_scope=True,
    outlives_shutdown=True,
    lost_peer_suffix=" (Connection closed by peer)",
    bootstrap_timeout_suffix=" (wait timeout after {ms}ms)",
    cpu_only_setting="HOCKET_REPLACE=gloo:cpu",
)

# The running loops of FaultTolerant. There any failure must release every rank, so peer_scope and
# new_group_waits do not apply.
recovery_loops: set[object] = set()
