"""A `Proportion` as a number, for the result fields that are percentages in JSON."""

from typing import Self

from chaos.checkers.findings import Proportion


class Percentage(float):
    """`part` as a percentage of `whole`, or 0 if `whole` is 0. Arithmetic gives a plain float."""

    __slots__ = ("count",)

    count: Proportion

    def __new__(cls, part: int, whole: int) -> Self:
        percentage = super().__new__(cls, 100 * part / whole if whole else 0.0)
        percentage.count = Proportion(part, whole)
        return percentage

    def __reduce__(self) -> tuple[type[Self], tuple[int, int]]:
        return type(self), (self.count.affected, self.count.checked)
