import os
import random
import signal

import pytest
from wire import PINGREQ, connect, packet, puback, publish, subscribe

from pytest_primer import Broker, BrokerError, WaitTimeout
from pytest_primer._codec import Decoder


@pytest.mark.parametrize("end", [Broker.stop, Broker.kill])
def test_port_and_sessions_outlive_the_process(mqtt_broker, dial, end):
    dial("a", flags=0).ask(subscribe("t"))
    mqtt_broker.cut("a")
    writer = dial("b", level=5)
    writer.ask(publish("t", b"kept", properties=b"\0"))
    end(mqtt_broker)
    assert writer.read()[:1] == (b"\xe0" if end is Broker.stop else b"")
    with pytest.raises(ConnectionRefusedError):
        dial()
    mqtt_broker.start()
    assert dial("a", flags=0).read().endswith(b"kept")
    assert mqtt_broker.violations() == []


def test_a_crash_ends_the_wait(mqtt_broker):
    os.kill(mqtt_broker.pid, signal.SIGKILL)
    with pytest.raises(BrokerError, match="exited unexpectedly"):
        mqtt_broker.wait_for("CONNECT")


def test_a_wrong_configuration_is_explained():
    with pytest.raises(BrokerError, match="did you mean"):
        Broker("mqtt.max_qoss = 1")


def test_the_environment_is_ignored_and_nothing_is_left(monkeypatch):
    monkeypatch.setenv("PRIMER_MQTT__MAX_QOS", "9")
    before = set(os.listdir("/proc/self/fd"))
    with Broker('listeners.tcp.other.bind = "127.0.0.1:0"') as broker:
        directory = os.readlink(f"/proc/{broker.pid}/cwd")
    assert not os.path.exists(directory)
    assert set(os.listdir("/proc/self/fd")) == before


def test_assigned_identifiers_and_topic_aliases_are_resolved(mqtt_broker, dial):
    wire = dial("", level=5)
    for topic in ("t", ""):
        wire.ask(publish(topic, b"x", properties=b"\3\x23\0\1"))
    client = mqtt_broker.wait_for("CONNACK").client
    assert client
    assert [one.payload for one in mqtt_broker.packets(client=client, topic="t")] == [b"x", b"x"]


def test_packets_are_framed_byte_by_byte(mqtt_broker, dial, monkeypatch):
    monkeypatch.setattr("pytest_primer._pipe.READ_BYTES_MAX", 1)
    mqtt_broker.drop("PUBLISH", times=1)
    sent = [connect("a"), publish("t", bytes(200)), publish("t", packet_id=2)]
    wire = dial()
    wire.ask(b"".join(sent))
    assert wire.read() == puback(2)
    assert [one.raw for one in mqtt_broker.packets(sender="client")] == sent


def test_any_bytes_can_be_decoded():
    dice = random.Random(1)
    decoder = Decoder(1)
    decoder.decode("client", connect("a", 5))
    for _ in range(3_000):
        raw = packet(dice.randrange(256), bytes(dice.choices(b"\0\0\0\1\3\x0b\x23\x26\xff", k=dice.randrange(16))))
        assert repr(decoder.decode("client", raw[: dice.randrange(1, 30)]))


def test_an_overflow_of_the_record_is_an_error_until_clear(mqtt_broker, dial, monkeypatch):
    monkeypatch.setattr("pytest_primer._journal.JOURNAL_BYTES_MAX", 5_000)
    wire = dial("a")
    wire.ask(publish("t", bytes(5_000)))
    with pytest.raises(BrokerError, match="overflowed"):
        mqtt_broker.violations()
    mqtt_broker.clear()
    wire.ask(PINGREQ)
    assert len(mqtt_broker.packets()) == 2


def test_mistakes_are_explained(mqtt_broker, dial):
    dial("sensor")
    with pytest.raises(WaitTimeout, match=r"CONNACK client='senor': expected 1, got 0\nclient 'sensor'"):
        mqtt_broker.wait_for("CONNACK", client="senor", timeout=0)
    with pytest.raises(ValueError, match="kind must be one of"):
        mqtt_broker.packets("puback")
