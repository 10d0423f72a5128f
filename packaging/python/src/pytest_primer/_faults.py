"""Rules that drop, withhold or delay packets."""

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Self

from ._events import Action, Selector


@dataclass(eq=False)
class Rule:
    """State of a fault. Only the proxy's thread changes it."""

    action: Action
    selector: Selector
    times: int | None
    seconds: float = math.inf
    hits: int = 0

    def __post_init__(self) -> None:
        if self.times is not None and self.times < 1:
            raise ValueError(f"times must be at least 1, got {self.times}")
        if not self.seconds >= 0:
            raise ValueError(f"seconds must be at least 0, got {self.seconds}")


class Fault:
    """An active fault. When used as a context manager, it is released when the block exits."""

    def __init__(self, rule: Rule, release: Callable[[Rule], None]) -> None:
        self._rule = rule
        self._release = release

    @property
    def hits(self) -> int:
        """Number of packets that the fault has affected."""
        return self._rule.hits

    def release(self) -> None:
        """Removes the fault and forwards any held packets. Calling this again has no effect."""
        self._release(self._rule)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.release()

    def __repr__(self) -> str:
        return f"<Fault {self._rule.selector}: {self.hits} {self._rule.action}>"
