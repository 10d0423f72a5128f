"""Whole runs of pytest."""

import re
import signal
import time
from contextlib import suppress
from pathlib import Path

from wire import PATIENCE_S

TUTORIAL = Path(__file__).parents[3] / "docs/tutorials/testing-clients.md"


def test_the_tutorial(pytester):
    source = "\n\n".join(re.findall(r"^```python\n(.*?)^```", TUTORIAL.read_text(), re.M | re.S))
    pytester.makepyfile(test_sensor=source)
    result = pytester.runpytest_subprocess("-o", f"mqtt_timeout={PATIENCE_S}")
    result.assert_outcomes(passed=source.count("def test_"))
    assert result.ret == 0


def test_failures_show_the_packets_also_under_xdist(pytester):
    pytester.makepyfile("""
        import pytest
        from paho.mqtt.publish import single

        @pytest.fixture
        def broken(mqtt_broker):
            single("in/setup", qos=1, hostname=mqtt_broker.host, port=mqtt_broker.port)
            assert False

        def test_setup(broken):
            pass

        def test_call(mqtt_broker):
            single("in/call", qos=1, hostname=mqtt_broker.host, port=mqtt_broker.port)
            assert False
    """)
    result = pytester.runpytest_subprocess("-n", "2")
    result.assert_outcomes(failed=1, errors=1)
    for topic in ("in/setup", "in/call"):
        result.stdout.fnmatch_lines(
            ["*Captured MQTT packets (mqtt_broker)*", f"*-> PUBLISH*topic='{topic}'*", "*Captured broker log*"]
        )


def test_the_broker_dies_with_pytest(pytester, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(pytester.path))
    pytester.makepyfile("""
        import os, pathlib, signal

        def test_killed(mqtt_broker):
            pathlib.Path("pid").write_text(str(mqtt_broker.pid))
            os.kill(os.getpid(), signal.SIGKILL)
    """)
    assert pytester.runpytest_subprocess().ret == -signal.SIGKILL
    status = Path("/proc", (pytester.path / "pid").read_text(), "status")
    deadline = time.monotonic() + PATIENCE_S
    with suppress(FileNotFoundError, ProcessLookupError):
        while "zombie" not in status.read_text():
            assert time.monotonic() < deadline, "the broker is still running"
            time.sleep(0.05)
