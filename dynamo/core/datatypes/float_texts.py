"""Adds floats that are stored as texts, with the results that Redis has on x86-64.

Redis computes in C's `long double`, which has 64 significant bits there, and keeps 17 decimal
places. So 0.1 + 0.2 is "0.3". Numbers are limited to the range of a double, to bound the work.
"""

import math
import re
from decimal import Decimal
from fractions import Fraction
from typing import Final

TEXT_BYTES_MAX: Final = 400

_BITS: Final = 64
_PLACES: Final = 17
_DECIMAL: Final = re.compile(rb"[+-]?(?:[0-9]++\.?[0-9]*+|\.[0-9]++)(?:[eE][+-]?[0-9]{1,3})?")
_INFINITE: Final = re.compile(rb"[+-]?inf(?:inity)?", re.IGNORECASE)


def is_float(text: bytes) -> bool:
    """Whether a text is a decimal number, or infinity."""
    return len(text) <= TEXT_BYTES_MAX and bool(_DECIMAL.fullmatch(text) or is_infinite(text))


def is_infinite(text: bytes) -> bool:
    """Whether a text names infinity."""
    return _INFINITE.fullmatch(text) is not None


def add_float_texts(first_text: bytes, second_text: bytes) -> bytes | None:
    """The sum of two texts that are floats; None if it is not finite."""
    if not math.isfinite(float(first_text) + float(second_text)):
        return None
    first, second = (
        _rounded(Fraction(Decimal(text.decode()))) for text in (first_text, second_text)
    )
    scaled = round(_rounded(first + second) * 10**_PLACES)
    text = b"%d.%017d" % divmod(abs(scaled), 10**_PLACES)
    return (b"-" if scaled < 0 else b"") + text.rstrip(b"0").rstrip(b".")


def _rounded(number: Fraction) -> Fraction:
    """Round to `_BITS` significant bits, with ties to even."""
    exponent = number.numerator.bit_length() - number.denominator.bit_length()
    if abs(number) >= Fraction(2) ** exponent:
        exponent += 1
    unit = Fraction(2) ** (exponent - _BITS)
    return round(number / unit) * unit
