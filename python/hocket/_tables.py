# SPDX-License-Identifier: Apache-2.0
"""Element types and reductions as the library numbers them. A test compares them with what the
library says.
"""

from __future__ import annotations

import enum
import re

# In the order of hk_dtype.
DTYPES = ("i8", "u8", "i16", "u16", "i32", "u32", "i64", "u64", "f16", "bf16", "f32", "f64")
CODES = {name: code for code, name in enumerate(DTYPES)}
SIZES = tuple(int(re.sub(r"^[a-z]+", "", name)) // 8 for name in DTYPES)


class Op(enum.IntEnum):
    """Reductions.

    Integers wrap in SUM and PROD; AVG of integers truncates toward zero; MIN and MAX propagate NaN.
    Bits: integers only.
    """

    SUM, PROD, MIN, MAX, AVG, BAND, BOR, BXOR = range(256, 264)  # HK_REDOP(0) ...

    @classmethod
    def _missing_(cls, value: object) -> Op | None:
        """Accepts the values of release 0.1, 0 to 7, which its pickles also contain."""
        return next((op for old, op in zip(range(8), cls) if old == value), None)


SUM, PROD, MIN, MAX, AVG, BAND, BOR, BXOR = Op

# The reductions of booleans, which are stored as u8. AVG is not defined.
BOOLEAN_OPS = {SUM: MAX, MAX: MAX, BOR: MAX, PROD: MIN, MIN: MIN, BAND: MIN, BXOR: BXOR}

__all__ = ["AVG", "BAND", "BOR", "BXOR", "MAX", "MIN", "Op", "PROD", "SUM"]
