# SPDX-License-Identifier: Apache-2.0
"""Finds the objects that a recovery must know although the program has not passed them."""

from __future__ import annotations

import gc
from collections.abc import Callable
from typing import Any


def find(is_wanted: Callable[[type], bool], known: object) -> list[Any]:
    """Returns the instances of the wanted classes. ``known`` is an object of the program."""
    objects = gc.get_objects()
    if gc.get_freeze_count() and id(known) not in map(id, objects):  # gc.freeze() hides them
        gc.unfreeze()
        objects = gc.get_objects()
        gc.freeze()
    classes = {id(kind): kind for kind in map(type, objects)}
    wanted = {key for key, kind in classes.items() if is_wanted(kind)}
    return [value for value in objects if id(type(value)) in wanted]
