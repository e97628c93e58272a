# SPDX-License-Identifier: Apache-2.0
"""The operations of test programs. Importing this package registers all of them."""

from differential.operations import (
    aliases,
    functional,
    lifecycle,
    movement,
    objects,
    point_to_point,
    reductions,
)
from differential.registry import OPERATIONS

__all__ = [
    "OPERATIONS",
    "aliases",
    "functional",
    "lifecycle",
    "movement",
    "objects",
    "point_to_point",
    "reductions",
]
