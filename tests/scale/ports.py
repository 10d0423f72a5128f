"""Picks local TCP ports for the servers that a script starts.

A port from `bind(0)` is in the ephemeral range, so any outgoing connection can take it before the server binds it.
These ports are below that range. They are reserved in blocks, using the same scheme as tests/harness/src/port.rs,
because scripts run in parallel with the Rust tests.
"""

import os
import socket
import threading

BLOCK = 50
BLOCK_STARTS = range(10_000, 20_000, BLOCK)


def _try_bind(kind, port):
    """Returns a socket bound to the port, or None if the port is in use."""
    bound = socket.socket(socket.AF_INET, kind)
    try:
        bound.bind(("127.0.0.1", port))
    except OSError:
        bound.close()
        return None
    return bound


def _unused_ports():
    # A block is locked by a UDP socket on its first port, which stays open until the process exits.
    offset = os.getpid() % len(BLOCK_STARTS)
    for start in [*BLOCK_STARTS[offset:], *BLOCK_STARTS[:offset]]:
        if lock := _try_bind(socket.SOCK_DGRAM, start):
            lock.detach()
            for port in range(start, start + BLOCK):
                if probe := _try_bind(socket.SOCK_STREAM, port):
                    probe.close()
                    yield port
    raise RuntimeError(f"no free port between {BLOCK_STARTS.start} and {BLOCK_STARTS.stop}")


_ports = _unused_ports()
_lock = threading.Lock()


def free_port():
    """Returns a port that is not in use and has not been assigned to any running test or script."""
    with _lock:
        return next(_ports)
