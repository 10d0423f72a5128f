"""Values and exceptions that tests receive."""

import re
from dataclasses import dataclass
from typing import Literal, get_args

from ._limits import REPORT_PAYLOAD_BYTES_MAX

Side = Literal["client", "broker"]
# In the order of the packet types on the wire.
Kind = Literal[
    "RESERVED", "CONNECT", "CONNACK", "PUBLISH", "PUBACK", "PUBREC", "PUBREL", "PUBCOMP",
    "SUBSCRIBE", "SUBACK", "UNSUBSCRIBE", "UNSUBACK", "PINGREQ", "PINGRESP", "DISCONNECT", "AUTH",
]  # fmt: skip
KINDS: tuple[Kind, ...] = get_args(Kind)
Action = Literal["dropped", "withheld", "delayed"]


class BrokerError(RuntimeError):
    """Raised when the broker or fixture fails, or cannot perform the requested operation."""


class WaitTimeout(AssertionError):
    """Raised when an expected event does not occur before the timeout."""


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class Packet:
    """A packet recorded by the proxy. Fields that are absent or cannot be decoded are None."""

    kind: Kind
    sender: Side
    client: str
    """The client ID, or an empty string if it is not known yet."""
    connection: int
    """Sequence number of the TCP connection across all clients, starting at 1."""
    time: float
    """When the packet reached the proxy, according to `time.monotonic()`."""
    raw: bytes
    truncated: bool = False
    """True if `raw` and `payload` are cut short because the packet exceeds 1 MiB or was never completed."""
    fault: Action | None = None
    protocol_level: int | None = None
    clean_start: bool | None = None
    keep_alive: int | None = None
    session_present: bool | None = None
    packet_id: int | None = None
    topic: str | None = None
    qos: int | None = None
    dup: bool | None = None
    retain: bool | None = None
    payload: bytes | None = None
    filters: tuple[str, ...] | None = None
    reason_code: int | None = None
    reason_codes: tuple[int, ...] | None = None

    def __repr__(self) -> str:
        return f"<{self.client!r} {self}>"

    def __str__(self) -> str:
        # Without `raw`, which may contain a password.
        words = ["->" if self.sender == "client" else "<-", self.kind]
        for name in ("protocol_level", "keep_alive", "packet_id", "topic", "qos", "filters", "reason_codes"):
            if (value := getattr(self, name)) is not None:
                words.append(f"{name}={value!r}")
        flags = ("clean_start", "session_present", "dup", "retain", "truncated")
        words += [name for name in flags if getattr(self, name)]
        if self.reason_code:
            words.append(f"reason_code={self.reason_code:#04x}")
        if self.payload is not None:
            more = "..." if len(self.payload) > REPORT_PAYLOAD_BYTES_MAX else ""
            words.append(f"payload={self.payload[:REPORT_PAYLOAD_BYTES_MAX]!r}{more}")
        if self.fault:
            words.append(f"({self.fault})")
        return " ".join(words)


@dataclass(frozen=True, slots=True)
class Violation:
    """An MQTT protocol violation by a client, as reported by the broker."""

    client: str
    clause: str
    """Normative statement, such as `MQTT-3.3.2-2`, or section, such as `MQTT5 3.3.2.3.4`."""
    detail: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Close:
    """A closed connection, as seen by the broker."""

    client: str
    connection: int
    time: float
    reason: str
    """A human-readable reason. The wording may change."""

    @property
    def violation(self) -> Violation | None:
        """The protocol violation that caused the broker to close the connection, if any."""
        found = re.search(r" \[(MQTT[-35][^\]]+)\]", self.reason)
        return Violation(self.client, found[1], self.reason[: found.start()]) if found else None

    def __str__(self) -> str:
        return f"-- closed: {self.reason}"


@dataclass(frozen=True)
class Selector:
    """Criteria for packets. None matches anything."""

    kind: Kind | None
    client: str | None
    sender: Side | None
    topic: str | None

    def __post_init__(self) -> None:
        # A misspelt word would match nothing, and a test for the absence of a packet would pass.
        if self.kind not in (None, *KINDS):
            raise ValueError(f"kind must be one of {', '.join(KINDS)}, got {self.kind!r}")
        if self.sender not in (None, *get_args(Side)):
            raise ValueError(f"sender must be 'client' or 'broker', got {self.sender!r}")

    def matches(self, packet: Packet) -> bool:
        return all(value in (None, getattr(packet, name)) for name, value in vars(self).items())

    def __str__(self) -> str:
        criteria = [f"{name}={value!r}" for name, value in vars(self).items() if name != "kind" and value is not None]
        return " ".join([self.kind or "packet", *criteria])
