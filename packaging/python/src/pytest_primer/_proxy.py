"""The port that clients connect to, with the broker behind it. All methods run in the proxy's thread."""

import asyncio
import signal
import socket
from collections import deque
from ipaddress import IPv4Address
from pathlib import Path

from ._connection import Connection
from ._events import BrokerError
from ._faults import Rule
from ._journal import Journal
from ._limits import LOG_LINES_MAX, PROCESS_S_MAX
from ._process import HOST, Process

# Each connection reaches the broker from its own loopback address. The address identifies the connection in the
# broker's reports, and keeps the broker from merging or suppressing the reports of one address.
SOURCE_IP_BASE = IPv4Address("127.1.0.0")


class Proxy:
    def __init__(self, directory: Path, journal: Journal) -> None:
        self.log: deque[str] = deque(maxlen=LOG_LINES_MAX)
        self.process: Process | None = None
        self._directory = directory
        self._journal = journal
        self._rules: list[Rule] = []
        self._connections: set[Connection] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._accepted = 0
        self._listener: socket.socket | None = None
        # Bound but never listening: while the broker is down, the port refuses clients and stays ours.
        self._reservation = socket.socket()
        self._reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self._reservation.bind((HOST, 0))
        self.port: int = self._reservation.getsockname()[1]

    async def start(self) -> None:
        if self.process:
            raise BrokerError("the broker is already running")
        process = Process(self._directory, self.log)
        await process.wait_until_ready()
        process.exited.add_done_callback(lambda _: self._on_exit(process))
        self.process = process
        self._listener = socket.create_server((HOST, self.port), backlog=socket.SOMAXCONN)
        self._listener.setblocking(False)
        asyncio.get_running_loop().add_reader(self._listener, self._accept, self._listener, process)

    async def stop(self, how: signal.Signals) -> None:
        self._stop_listening()
        if self.process:
            await self.process.stop(how)
        await wait_for_verdicts(list(self._connections))

    async def close(self) -> None:
        try:
            await self.stop(signal.SIGKILL)
        finally:
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)
            self._reservation.close()

    async def cut(self, client: str | None) -> None:
        chosen = [one for one in self._connections if client in (None, one.decoder.client) and one.is_open]
        if not chosen and client is not None:
            names = sorted({one.decoder.client for one in self._connections if one.is_open})
            raise BrokerError(f"client {client!r} is not connected; connected clients: {names}")
        for connection in chosen:
            connection.cut()
        await wait_for_verdicts(chosen)

    async def add_rule(self, rule: Rule) -> None:
        self._rules.append(rule)

    async def remove_rule(self, rule: Rule) -> None:
        if rule in self._rules:
            self._rules.remove(rule)
        for connection in self._connections:
            connection.pump()

    def _on_exit(self, process: Process) -> None:
        self.process = None
        self._stop_listening()
        for connection in self._connections:
            connection.abandon()
        if not process.is_stopping:
            self._journal.fail(BrokerError(f"the broker exited unexpectedly with status {process.exited.result()}"))

    def _stop_listening(self) -> None:
        if self._listener:
            asyncio.get_running_loop().remove_reader(self._listener)
            self._listener.shutdown(socket.SHUT_RD)  # a forked child of the test may have a copy of the socket
            self._listener.close()
            self._listener = None

    def _accept(self, listener: socket.socket, process: Process) -> None:
        try:
            client, _ = listener.accept()
        except (BlockingIOError, ConnectionError):
            return
        self._accepted += 1
        task = asyncio.create_task(self._serve(self._accepted, client, process))
        self._tasks.add(task)
        task.add_done_callback(self._on_served)

    def _on_served(self, task: asyncio.Task[None]) -> None:
        self._tasks.remove(task)
        if not task.cancelled() and (failure := task.exception()):
            self._journal.fail(failure)

    async def _serve(self, number: int, client: socket.socket, process: Process) -> None:
        with client, socket.socket() as broker:
            for end in (client, broker):
                end.setblocking(False)
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            broker.bind((str(SOURCE_IP_BASE + number), 0))
            try:
                await asyncio.get_running_loop().sock_connect(broker, (HOST, process.port))
            except ConnectionError:
                return  # the broker has just stopped
            connection = Connection(number, client, broker, self._rules, self._journal)
            self._connections.add(connection)
            try:
                await connection.run(process)
            finally:
                self._connections.remove(connection)


async def wait_for_verdicts(connections: list[Connection]) -> None:
    async with asyncio.timeout(PROCESS_S_MAX):
        for connection in connections:
            await connection.has_verdict.wait()
