import pytest
from wire import connect, publish

# More than the ten lines a minute that the broker logs for one client or address.
REPEATS = 25


@pytest.mark.parametrize("level", [3, 4, 5])
def test_each_verdict_is_recorded_before_the_client_learns_of_the_end(mqtt_broker, dial, level):
    will_clause = "MQTT-3.1.2-12" if level == 5 else "MQTT-3.1.2-14"
    for count in range(1, REPEATS + 1):
        dial("late", level=level).ask(publish("a/#", b"\0"))
        assert [one.clause for one in mqtt_broker.violations("late")] == ["MQTT-3.3.2-2"] * count
        dial().ask(connect("early", level, flags=0x1E))  # a will with QoS 3
        assert [one.clause for one in mqtt_broker.violations("early")] == [will_clause] * count


def test_clients_that_send_and_leave_at_once(mqtt_broker, dial):
    for number in range(2 * REPEATS):
        wire = dial()
        wire.send(connect(f"c{number}") + publish("a/#") if number % 2 else connect("", 5, flags=3))
        wire.close()
    mqtt_broker.wait_for_close(count=2 * REPEATS)
    assert len(mqtt_broker.violations()) == 2 * REPEATS


def test_the_broker_judges_packets_that_are_never_completed(mqtt_broker, dial):
    for client, data in [("huge", b"\x30\xff\xff\xff\x7f"), ("length", b"\x30\xff\xff\xff\xff\xff")]:
        assert dial(client).ask(data) == b""
        assert mqtt_broker.violations(client)
        assert mqtt_broker.wait_for("PUBLISH", client=client).truncated
    assert dial().ask(b"GET / HTTP/1.1\r\n\r\n") == b""
    assert "HTTP" in mqtt_broker.wait_for_close("").reason


def test_a_second_connect_does_not_rename_the_client(mqtt_broker, dial):
    dial("first").ask(connect("second"))
    assert mqtt_broker.wait_for_close("first").violation.clause == "MQTT-3.1.0-2"


def test_a_takeover_is_no_violation(mqtt_broker, dial):
    dial("a [MQTT-1.2.3-4]")
    dial("a [MQTT-1.2.3-4]")
    assert mqtt_broker.wait_for_close().violation is None


@pytest.mark.parametrize("mqtt_broker_config", ['access.users = ["ada:secret"]\nlog.level = "error"'])
def test_a_refused_login_is_no_violation(mqtt_broker, dial):
    assert dial().ask(connect("a"))[3] != 0
    assert "authentication failed" in mqtt_broker.wait_for_close("a").reason
    assert mqtt_broker.violations() == []
