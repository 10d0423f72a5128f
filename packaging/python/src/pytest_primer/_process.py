"""One run of `primer serve`, and its reasons for closing connections. Runs in the proxy's thread."""

import asyncio
import base64
import importlib.metadata
import json
import os
import re
import secrets
import signal
import subprocess
import sys
from collections import deque
from contextlib import suppress
from pathlib import Path

from ._events import BrokerError
from ._limits import LOG_LINES_MAX, PROCESS_S_MAX, READ_BYTES_MAX, REASON_S_MAX

HOST = "127.0.0.1"
LISTENING = re.compile(r"127\.0\.0\.1:(\d+)")
DASHBOARD = re.compile(r"http://[^:/]+:(\d+)")
DENIED = re.compile(r"Client connection from ([\d.]+):\d+ denied: (.*)")
# The wanted incident is nearly always among the newest. The second size is the largest that the broker allows.
PAGE_SIZES = (20, 1_000)
POLL_S = 0.02


def installed_program() -> Path:
    """Returns the program of this wheel, even if the virtual environment is not on the PATH."""
    for file in importlib.metadata.files("pytest-primer") or []:
        if file.name == "primer":
            return Path(file.locate()).resolve()
    raise BrokerError("`primer` binary not found\nhint: reinstall pytest-primer")


class Process:
    def __init__(self, directory: Path, log: deque[str]) -> None:
        self.port = 0
        self.is_stopping = False
        self.exited: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._http_port = 0
        self._key = f"pytest:{secrets.token_hex()}"
        self._asking = asyncio.Lock()
        self._log = log
        self._partial_line = b""
        self._denials: deque[tuple[str, str]] = deque(maxlen=LOG_LINES_MAX)
        (directory / "api-keys").write_text(f"{self._key}:viewer\n")
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PRIMER_")}
        environment |= {
            "PRIMER_LOG__FORMAT": "json",
            "PRIMER_LOG__LEVEL": "info",
            "PRIMER_HTTP__ENABLED": "true",
            "PRIMER_HTTP__BIND": f"{HOST}:0",
            "PRIMER_HTTP__KEYS_FILE": "api-keys",
        }
        launcher = [sys.executable, "-I", "-S", str(Path(__file__).with_name("_launch.py")), str(os.getpid())]
        options = ["--config", "primer.toml", "--data", "data", "--bind", HOST, "-p", "0"]
        # Linux ties the child to the calling thread, which lives as long as the Broker.
        self._child = subprocess.Popen(
            [*launcher, installed_program(), "serve", *options],
            cwd=directory,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            start_new_session=True,  # Ctrl-C in a debugger must not stop the broker
        )
        assert self._child.stderr
        self._stderr = self._child.stderr
        self.pid = self._child.pid
        asyncio.get_running_loop().add_reader(self._stderr, self._read_log)

    async def wait_until_ready(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(PROCESS_S_MAX):
                while not self.exited.done():
                    if self.port and self._http_port:
                        return
                    await asyncio.sleep(POLL_S)
        await self.stop(signal.SIGKILL)
        raise BrokerError("\n".join(["the broker failed to start:", *self._log]))

    async def stop(self, how: signal.Signals) -> None:
        self.is_stopping = True
        self._child.send_signal(how)
        await asyncio.wait([self.exited], timeout=PROCESS_S_MAX)
        if not self.exited.done():
            self._child.kill()
            raise BrokerError(f"the broker did not stop within {PROCESS_S_MAX:g} s")

    async def close_reason(self, source_ip: str, is_accepted: bool) -> str:
        """Returns why the connection from an address has ended. Call this after the broker has closed its side."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + REASON_S_MAX
        while True:
            if denial := next((why for ip, why in self._denials if ip == source_ip), None):
                return denial
            if self.exited.done():
                return "the broker stopped"
            try:
                ending = await self._find_ending(source_ip)
            except (OSError, EOFError, BrokerError):
                await asyncio.wait([self.exited], timeout=PROCESS_S_MAX if self.is_stopping else REASON_S_MAX)
                if not self.exited.done():
                    raise
                continue
            # An incident is recorded before the socket closes, but a log line is written afterwards.
            if ending or is_accepted or loop.time() > deadline:
                return ending or "the broker reported no reason"
            await asyncio.sleep(POLL_S)

    async def _find_ending(self, source_ip: str) -> str | None:
        for size in PAGE_SIZES:
            incidents = json.loads(await self._get(f"/api/v5/incidents?kind=ending&limit={size}"))["data"]
            for incident in incidents:
                if (incident["from"] or "").startswith(f"{source_ip}:"):
                    return str(incident["detail"])
            if len(incidents) < size:
                break
        return None

    async def _get(self, path: str) -> bytes:
        # Not http.client, which blocks, and which the mocks of users' tests often replace.
        key = base64.b64encode(self._key.encode()).decode()
        async with self._asking, asyncio.timeout(PROCESS_S_MAX):
            reader, writer = await asyncio.open_connection(HOST, self._http_port)
            try:
                writer.write(f"GET {path} HTTP/1.0\r\nHost: {HOST}\r\nAuthorization: Basic {key}\r\n\r\n".encode())
                head = await reader.readuntil(b"\r\n\r\n")
                length = re.search(rb"(?i)content-length: (\d+)", head)
                if head.split()[1] != b"200" or not length:
                    raise BrokerError(f"GET {path} failed: {head.splitlines()[0].decode()}")
                return await reader.readexactly(int(length[1]))
            finally:
                writer.close()

    def _read_log(self) -> None:
        data = os.read(self._stderr.fileno(), READ_BYTES_MAX)
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        for line in lines:
            self._on_line(line.decode(errors="replace"))
        if not data:
            asyncio.get_running_loop().remove_reader(self._stderr)
            self._stderr.close()
            self.exited.set_result(self._child.wait())

    def _on_line(self, line: str) -> None:
        try:
            fields = dict(json.loads(line))
            level, message = fields.pop("level"), fields.pop("message")
        except (ValueError, TypeError, KeyError):  # errors in the configuration and panics are plain text
            self._log.append(line)
            return
        if message == "dashboard started" and (found := DASHBOARD.match(fields["url"])):
            self._http_port = int(found[1])
            return  # the line contains a sign-in link
        if message == "listening for MQTT connections":
            if fields["listener"] == "tcp:default" and (found := LISTENING.match(fields["address"])):
                self.port = int(found[1])
        elif found := DENIED.match(message):
            self._denials.append((found[1], found[2]))
        fields.pop("timestamp", None)
        self._log.append(" ".join([level, message, *(f"{name}={value}" for name, value in fields.items())]))
