"""A client's connection through the proxy: one pipe per direction, and the shutdown sequence."""

import asyncio
import socket
import struct
import time
from dataclasses import replace

from ._codec import Decoder
from ._events import Close, Packet
from ._faults import Rule
from ._journal import Journal
from ._pipe import Pipe
from ._process import Process


class Connection:
    def __init__(
        self, number: int, client: socket.socket, broker: socket.socket, rules: list[Rule], journal: Journal
    ) -> None:
        self.decoder = Decoder(number)
        self._client = client
        self._source_ip: str = broker.getsockname()[0]
        self._journal = journal
        self._is_accepted = False
        self._is_cut = False
        self._up = Pipe("client", client, broker, self.decoder, rules, journal.add)
        self._down = Pipe("broker", broker, client, self.decoder, rules, self._on_broker_packet)
        self.has_verdict = asyncio.Event()

    @property
    def is_open(self) -> bool:
        """True until the end of the connection is passed on to the client."""
        return not self._down.sink_ended.is_set()

    async def run(self, process: Process) -> None:
        try:
            await self._down.source_ended.wait()
            self._up.end_sink()
            self._up.record_fragment()
            await self._record_close(process)
            self.has_verdict.set()
            self._down.is_paused = False
            self.pump()
            # Closing before the client does could cause a reset, which discards the last packet.
            await self._up.source_ended.wait()
            if not self._down.is_held:
                await self._down.sink_ended.wait()
        finally:
            self.has_verdict.set()
            self._up.unregister()
            self._down.unregister()

    def pump(self) -> None:
        self._up.pump()
        self._down.pump()

    def cut(self) -> None:
        """Resets the client's socket. The broker reads what was forwarded, and then the end of the stream."""
        self._is_cut = True
        self._up.unregister()
        self._down.unregister()
        self._client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self._client.close()
        self._up.source_ended.set()
        self._up.end_sink()
        self._down.end_sink()
        self.pump()

    def abandon(self) -> None:
        """Ensures that neither a fault nor a slow client keeps the connection of a dead broker open."""
        self._down.is_orphan = True
        self.pump()

    def _on_broker_packet(self, packet: Packet) -> None:
        if packet.kind == "CONNACK" and not packet.reason_code:
            self._is_accepted = True
        elif packet.kind in ("CONNACK", "DISCONNECT"):
            # The client learns of the end only after the verdict is recorded.
            self._down.is_paused = True
        self._journal.add(packet)

    async def _record_close(self, process: Process) -> None:
        reason = "no data reached the broker"
        if self._up.has_forwarded:
            reason = await process.close_reason(self._source_ip, self._is_accepted)
        close = Close(
            client=self.decoder.client, connection=self.decoder.connection, time=time.monotonic(), reason=reason
        )
        if self._is_cut and not close.violation:
            close = replace(close, reason="cut by the test")
        self._journal.add(close)
