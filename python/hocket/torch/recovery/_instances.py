# SPDX-License-Identifier: Apache-2.0
"""Finds the objects that a recovery must know although the program has not passed them."""

from __future__ import annotations

import gc
import itertools
from collections.abc import Callable
from typing import Any


def find(is_wanted: Callable[[type], bool], known: object) -> list[Any]:
    """Returns the instances of the wanted classes. None is older than ``known``."""
    objects = gc.get_objects()
    # gc.freeze() hides objects. Counting them visits each one, so that comes last.
    if id(known) not in map(id, objects) and gc.get_freeze_count():
        gc.unfreeze()
        objects = gc.get_objects()
        gc.freeze()
    kinds = list(map(type, objects))
    keys = list(map(id, kinds))  # a class need not be hashable
    wanted = {key for key, kind in dict(zip(keys, kinds)).items() if is_wanted(kind)}
    return list(itertools.compress(objects, map(wanted.__contains__, keys)))
