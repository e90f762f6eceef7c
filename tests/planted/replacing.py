"""Plants a bug by temporarily replacing a product method."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any

Wrong = Callable[..., Any]

Bug = Callable[[], AbstractContextManager[None]]


@contextmanager
def replaced(owner: object, name: str, wrong: Callable[[Wrong], Wrong]) -> Iterator[None]:
    """While this lasts, `owner.name` is what `wrong` makes of it."""
    right = getattr(owner, name)
    setattr(owner, name, wrong(right))
    try:
        yield
    finally:
        setattr(owner, name, right)
