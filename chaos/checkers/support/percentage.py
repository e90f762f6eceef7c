"""A percentage that keeps its counts, so that reports can show the size of a small sample."""

from typing import Self


class Percentage(float):
    """`part` as a percentage of `whole`, or 0 if `whole` is 0. Arithmetic gives a plain float."""

    __slots__ = ("part", "whole")

    part: int
    whole: int

    def __new__(cls, part: int, whole: int) -> Self:
        percentage = super().__new__(cls, 100 * part / whole if whole else 0.0)
        percentage.part = part
        percentage.whole = whole
        return percentage

    def __reduce__(self) -> tuple[type[Self], tuple[int, int]]:
        return type(self), (self.part, self.whole)
