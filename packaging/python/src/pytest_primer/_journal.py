"""The bounded record of events. The proxy's thread writes it, and any thread may read it or wait for it."""

import threading
import time
from collections import deque
from collections.abc import Iterator
from itertools import islice

from ._events import BrokerError, Close, Packet
from ._limits import JOURNAL_BYTES_MAX, OVERHEAD_BYTES, REPORT_CLIENTS_MAX, REPORT_LINES_MAX

Event = Packet | Close


class Journal:
    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._events: deque[Event] = deque()
        self._bytes = 0
        self._added = 0
        self._has_overflowed = False
        self._failure: BaseException | None = None
        self._begun = time.monotonic()

    def add(self, event: Event) -> None:
        with self._changed:
            self._events.append(event)
            self._added += 1
            self._bytes += charge(event)
            while self._bytes > JOURNAL_BYTES_MAX:
                self._bytes -= charge(self._events.popleft())
                self._has_overflowed = True
            self._changed.notify_all()

    def fail(self, failure: BaseException) -> None:
        """Marks the record as untrustworthy, so that no assertion passes for lack of events."""
        with self._changed:
            self._failure = self._failure or failure
            self._changed.notify_all()

    def clear(self) -> None:
        with self._changed:
            self._events.clear()
            self._bytes = 0
            self._has_overflowed = False

    def follow(self, seconds: float = 0) -> Iterator[Event]:
        """Yields the recorded events, and then those of the next `seconds`."""
        deadline = time.monotonic() + seconds
        seen = 0
        while True:
            left = deadline - time.monotonic()
            with self._changed:
                if seen == self._added and self._failure is None:
                    self._changed.wait(left)
                if self._failure is not None:
                    raise BrokerError(f"packet recording is incomplete: {self._failure}") from self._failure
                if self._has_overflowed:
                    raise BrokerError("packet recording overflowed\nhint: call clear() between phases of a large test")
                fresh = list(islice(reversed(self._events), self._added - seen))
                seen = self._added
            yield from reversed(fresh)
            if left <= 0:
                return

    def report(self, client: str | None = None) -> str:
        """Lists the last events of `client`, or of each client if `client` has none."""
        by_client: dict[str, list[Event]] = {}
        with self._changed:
            for event in self._events:
                by_client.setdefault(event.client, []).append(event)
        names = [client] if client in by_client else list(by_client)
        lines = []
        if len(names) > REPORT_CLIENTS_MAX:
            lines.append(f"({len(names) - REPORT_CLIENTS_MAX} earlier clients omitted)")
        for name in names[-REPORT_CLIENTS_MAX:]:
            events = by_client[name]
            lines.append(f"client {name!r}:")
            if len(events) > REPORT_LINES_MAX:
                lines.append(f"  ({len(events) - REPORT_LINES_MAX} earlier events omitted)")
            for event in events[-REPORT_LINES_MAX:]:
                lines.append(f"{event.time - self._begun:8.3f}s #{event.connection} {event}")
        return "\n".join(lines) or "No packets were recorded."


def charge(event: Event) -> int:
    # A packet is stored twice: raw and decoded.
    return OVERHEAD_BYTES + (2 * len(event.raw) if isinstance(event, Packet) else len(event.client))
