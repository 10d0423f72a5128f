"""Decodes packet fields for display and matching. Validation is left to the broker."""

import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from ._events import KINDS, Kind, Packet, Side

SUBSCRIPTION_ID = 0x0B
ASSIGNED_CLIENT_ID = 0x12
TOPIC_ALIAS = 0x23
USER_PROPERTY = 0x26
# Sizes of the properties that are integers (MQTT 5.0, 2.2.2.2). The others begin with their length.
PROPERTY_SIZES = {
    **dict.fromkeys([0x01, 0x17, 0x19, 0x24, 0x25, 0x28, 0x29, 0x2A], 1),
    **dict.fromkeys([0x13, 0x21, 0x22, 0x23], 2),
    **dict.fromkeys([0x02, 0x11, 0x18, 0x27], 4),
}
FIXED_HEADER_BYTES_MAX = 5

Fields = Iterator[tuple[str, Any]]


class Reader:
    """A cursor that raises EOFError at the end of its bytes."""

    def __init__(self, data: bytes) -> None:
        self.rest = memoryview(data)

    def take(self, size: int) -> bytes:
        if size > len(self.rest):
            raise EOFError
        taken, self.rest = self.rest[:size], self.rest[size:]
        return bytes(taken)

    def integer(self, size: int) -> int:
        return int.from_bytes(self.take(size))

    def varint(self) -> int:
        value = 0
        for shift in (0, 7, 14, 21):
            byte = self.integer(1)
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                break
        return value

    def text(self) -> str:
        return self.take(self.integer(2)).decode(errors="replace")


def packet_size(start: bytes) -> int | None:
    """Returns the size of the packet with these first bytes, or None if the fixed header is incomplete."""
    reader = Reader(start[1:])
    try:
        remaining = reader.varint()
    except EOFError:
        return None
    return len(start) - len(reader.rest) + remaining


class Decoder:
    """Decodes both directions of one connection."""

    def __init__(self, connection: int) -> None:
        self.connection = connection
        self.client = ""
        self._level: int | None = None
        self._aliases: dict[tuple[Side, int], str] = {}

    def decode(self, sender: Side, raw: bytes) -> Packet:
        kind = KINDS[raw[0] >> 4]
        fields = {}
        with suppress(EOFError):  # a broken packet keeps the fields before the break
            for name, value in self._fields(kind, sender, Reader(raw)):
                fields[name] = value
        return Packet(
            kind=kind,
            sender=sender,
            client=self.client,
            connection=self.connection,
            time=time.monotonic(),
            raw=raw,
            truncated=packet_size(raw[:FIXED_HEADER_BYTES_MAX]) != len(raw),
            **fields,
        )

    def _fields(self, kind: Kind, sender: Side, reader: Reader) -> Fields:
        flags = reader.integer(1)
        reader.varint()
        match kind:
            case "CONNECT" if self._level is None:
                yield from self._connect(reader)
            case "CONNACK" if sender == "broker":
                yield "session_present", bool(reader.integer(1) & 1)
                yield "reason_code", reader.integer(1)
                self.client = self._properties(reader).get(ASSIGNED_CLIENT_ID, self.client)
            case "PUBLISH":
                yield from self._publish(sender, flags, reader)
            case "PUBACK" | "PUBREC" | "PUBREL" | "PUBCOMP":
                yield "packet_id", reader.integer(2)
                yield "reason_code", reader.integer(1) if reader.rest else 0
            case "SUBSCRIBE" | "UNSUBSCRIBE":
                yield "packet_id", reader.integer(2)
                self._properties(reader)
                filters = []
                while reader.rest:
                    filters.append(reader.text())
                    reader.take(1 if kind == "SUBSCRIBE" else 0)
                yield "filters", tuple(filters)
            case "SUBACK" | "UNSUBACK":
                yield "packet_id", reader.integer(2)
                self._properties(reader)
                yield "reason_codes", tuple(reader.rest)
            case "DISCONNECT" | "AUTH":
                yield "reason_code", reader.integer(1) if reader.rest else 0

    def _connect(self, reader: Reader) -> Fields:
        reader.text()
        self._level = reader.integer(1) & 0x7F  # bridges of mosquitto set the top bit
        yield "protocol_level", self._level
        yield "clean_start", bool(reader.integer(1) & 2)
        yield "keep_alive", reader.integer(2)
        self._properties(reader)
        self.client = reader.text()

    def _publish(self, sender: Side, flags: int, reader: Reader) -> Fields:
        qos = flags >> 1 & 3
        yield "qos", qos
        yield "dup", bool(flags & 8)
        yield "retain", bool(flags & 1)
        topic = reader.text()
        yield "topic", topic
        if qos:
            yield "packet_id", reader.integer(2)
        if alias := self._properties(reader).get(TOPIC_ALIAS):
            if topic:
                self._aliases[sender, alias] = topic
            yield "topic", self._aliases.get((sender, alias), "")
        yield "payload", bytes(reader.rest)

    def _properties(self, reader: Reader) -> dict[int, Any]:
        if self._level != 5:
            return {}
        block = Reader(reader.take(reader.varint()))
        found: dict[int, Any] = {}
        with suppress(EOFError):
            while block.rest:
                key = block.varint()
                if key in PROPERTY_SIZES:
                    found[key] = block.integer(PROPERTY_SIZES[key])
                elif key == SUBSCRIPTION_ID:
                    found[key] = block.varint()
                elif key == USER_PROPERTY:
                    found[key] = (block.text(), block.text())
                else:
                    found[key] = block.text()
        return found
