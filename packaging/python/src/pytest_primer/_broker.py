"""The public `Broker` class. It forwards changes to the proxy thread and reads events from the journal."""

import asyncio
import signal
import tempfile
import threading
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Self, TypeVar

from ._events import BrokerError, Close, Kind, Packet, Selector, Side, Violation, WaitTimeout
from ._faults import Fault, Rule
from ._journal import Journal
from ._limits import WAIT_S_DEFAULT
from ._process import HOST
from ._proxy import Proxy

E = TypeVar("E", Packet, Close)


class Broker:
    """A Primer broker with an empty data directory, behind a proxy that records packets and injects faults.

    `config` is the contents of primer.toml, and `timeout` is the default wait timeout in seconds. Use the broker as a
    context manager, or call `close()`.

    Methods filter packets by `kind`, `client` ID, `sender`, and the exact `topic` of a PUBLISH.
    """

    def __init__(self, config: str = "", *, timeout: float = WAIT_S_DEFAULT) -> None:
        self.timeout = timeout
        self._journal = Journal()
        with ExitStack() as cleanup:
            directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="pytest-primer-")))
            (directory / "primer.toml").write_text(config, encoding="utf-8")
            self._loop = asyncio.SelectorEventLoop()
            self._loop.set_exception_handler(self._on_proxy_error)
            cleanup.callback(self._loop.close)
            thread = threading.Thread(target=self._loop.run_forever, name="pytest-primer", daemon=True)
            thread.start()
            cleanup.callback(thread.join)
            cleanup.callback(self._loop.call_soon_threadsafe, self._loop.stop)
            self._proxy = Proxy(directory, self._journal)
            cleanup.callback(lambda: self._call(self._proxy.close()))
            self.start()
            self._cleanup = cleanup.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<Broker {self.url}>"

    @property
    def host(self) -> str:
        """The address that clients should connect to."""
        return HOST

    @property
    def port(self) -> int:
        """The TCP port that clients should connect to. It stays the same across restarts."""
        return self._proxy.port

    @property
    def url(self) -> str:
        """The broker URL, in the form `mqtt://HOST:PORT`."""
        return f"mqtt://{self.host}:{self.port}"

    @property
    def pid(self) -> int | None:
        """Process ID of the broker, or None while it is stopped."""
        process = self._proxy.process
        return process.pid if process else None

    def packets(
        self,
        kind: Kind | None = None,
        *,
        client: str | None = None,
        sender: Side | None = None,
        topic: str | None = None,
    ) -> list[Packet]:
        """Returns the matching packets recorded so far, oldest first, including those affected by a fault."""
        selector = Selector(kind, client, sender, topic)
        return [event for event in self._journal.follow() if isinstance(event, Packet) and selector.matches(event)]

    def violations(self, client: str | None = None) -> list[Violation]:
        """Returns the protocol violations so far. Call `wait_for_close()` first to check a whole connection."""
        closes = (event for event in self._journal.follow() if isinstance(event, Close))
        return [close.violation for close in closes if close.violation and client in (None, close.client)]

    def wait_for(
        self,
        kind: Kind,
        *,
        client: str | None = None,
        sender: Side | None = None,
        topic: str | None = None,
        where: Callable[[Packet], object] | None = None,
        count: int = 1,
        timeout: float | None = None,
    ) -> Packet:
        """Waits for the `count`-th matching packet, counting those already recorded. Raises WaitTimeout on timeout."""
        __tracebackhide__ = True
        selector = Selector(kind, client, sender, topic)

        def matches(packet: Packet) -> bool:
            return selector.matches(packet) and (where is None or bool(where(packet)))

        what = f"{selector} where=..." if where else str(selector)
        return self._wait(Packet, matches, what, client, count, timeout)

    def wait_for_close(self, client: str | None = None, *, count: int = 1, timeout: float | None = None) -> Close:
        """Waits for the `count`-th connection close, counting those already recorded. Raises WaitTimeout on timeout."""
        __tracebackhide__ = True
        what = "close" if client is None else f"close client={client!r}"
        return self._wait(Close, lambda close: client in (None, close.client), what, client, count, timeout)

    def clear(self) -> None:
        """Clears the recorded packets, closes and violations. Connections, sessions and faults are not affected."""
        self._journal.clear()

    def report(self) -> str:
        """Returns a human-readable summary of each client's most recent packets."""
        return self._journal.report()

    def log(self) -> list[str]:
        """Returns the most recent lines of the broker's log."""
        return list(self._proxy.log.copy())

    def cut(self, client: str | None = None) -> None:
        """Resets the connections of a client, or of all clients, and waits until the broker has noticed.

        Raises BrokerError if the named client is not connected.
        """
        self._call(self._proxy.cut(client))

    def drop(
        self,
        kind: Kind,
        *,
        client: str | None = None,
        sender: Side | None = None,
        topic: str | None = None,
        times: int | None = None,
    ) -> Fault:
        """Discards all matching packets, or the next `times` of them. Other packets are forwarded as usual."""
        return self._inject(Rule("dropped", Selector(kind, client, sender, topic), times))

    def withhold(
        self,
        kind: Kind,
        *,
        client: str | None = None,
        sender: Side | None = None,
        topic: str | None = None,
        times: int | None = None,
    ) -> Fault:
        """Holds matching packets until the fault is released. Later packets in the same direction wait behind them."""
        return self._inject(Rule("withheld", Selector(kind, client, sender, topic), times))

    def delay(
        self,
        kind: Kind,
        seconds: float,
        *,
        client: str | None = None,
        sender: Side | None = None,
        topic: str | None = None,
        times: int | None = None,
    ) -> Fault:
        """Holds each matching packet for `seconds`. Later packets in the same direction wait behind it."""
        return self._inject(Rule("delayed", Selector(kind, client, sender, topic), times, seconds))

    def stop(self) -> None:
        """Shuts the broker down with SIGTERM. The port refuses connections until `start()`."""
        self._call(self._proxy.stop(signal.SIGTERM))

    def kill(self) -> None:
        """Crashes the broker with SIGKILL. The port refuses connections until `start()`."""
        self._call(self._proxy.stop(signal.SIGKILL))

    def start(self) -> None:
        """Starts the stopped broker with its stored data, and waits until it accepts clients."""
        self._call(self._proxy.start())

    def restart(self) -> None:
        """Calls `stop()` and `start()`."""
        self.stop()
        self.start()

    def close(self) -> None:
        """Kills the broker and deletes its data. Recorded events remain available."""
        self._cleanup.close()

    def _call(self, work: Coroutine[Any, Any, None]) -> None:
        if self._loop.is_closed():
            work.close()
            raise BrokerError("the broker is closed")
        asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def _on_proxy_error(self, _: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        self._journal.fail(context.get("exception") or BrokerError(context["message"]))

    def _inject(self, rule: Rule) -> Fault:
        self._call(self._proxy.add_rule(rule))
        return Fault(rule, self._release)

    def _release(self, rule: Rule) -> None:
        if not self._loop.is_closed():
            self._call(self._proxy.remove_rule(rule))

    def _wait(
        self,
        of_type: type[E],
        matches: Callable[[E], bool],
        what: str,
        client: str | None,
        count: int,
        timeout: float | None,
    ) -> E:
        __tracebackhide__ = True
        if count < 1:
            raise ValueError(f"count must be at least 1, got {count}")
        seconds = self.timeout if timeout is None else timeout
        seen = 0
        for event in self._journal.follow(seconds):
            if isinstance(event, of_type) and matches(event):
                seen += 1
                if seen == count:
                    return event
        lines = [
            f"timed out after {seconds:g} s waiting for {what}: expected {count}, got {seen}",
            self._journal.report(client),
        ]
        with suppress(RuntimeError):
            asyncio.get_running_loop()
            lines.append("hint: this call blocked your event loop; use `await asyncio.to_thread(broker.wait_for, ...)`")
        raise WaitTimeout("\n".join(lines))
