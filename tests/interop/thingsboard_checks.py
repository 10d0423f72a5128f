"""Checks of a claim with ThingsBoard's client: `thingsboard_checks.py PORT CHECK KEY SECRET`.

The claim is for the names `meter-*`. Each check is a function of this file; a failed one ends with a traceback and exit
code 1.
"""

import json
import queue
import sys
import time

import paho.mqtt.client as mqtt
from tb_device_mqtt import TBDeviceMqttClient

WAIT = 10
PORT = int(sys.argv[1])
KEY, SECRET = sys.argv[3:5]


def provision(name=None, secret=SECRET, **credentials):
    """Returns the broker's answer, or None after a refusal."""
    return TBDeviceMqttClient.provision("127.0.0.1", KEY, secret, port=PORT, device_name=name, **credentials)


def watch(topic):
    """Returns a queue with the JSON payloads on a topic."""
    heard = queue.Queue()
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2)
    client.on_subscribe = lambda *_: heard.put("subscribed")
    client.on_message = lambda c, u, message: heard.put(json.loads(message.payload))
    client.connect("127.0.0.1", PORT)
    client.subscribe(topic, 1)
    client.loop_start()
    assert heard.get(timeout=WAIT) == "subscribed"
    return heard


def telemetry():
    answer = provision("meter-17")
    assert (answer["credentialsType"], answer["deviceName"]) == ("ACCESS_TOKEN", "meter-17"), answer
    presence, values = watch("$device/meter-17/presence"), watch("v1/devices/me/telemetry")

    device = TBDeviceMqttClient("127.0.0.1", PORT, username=answer["credentialsValue"])
    device.connect()
    assert presence.get(timeout=WAIT)["online"]
    deadline = time.monotonic() + WAIT
    while not device.is_connected():
        assert time.monotonic() < deadline, "the client has got no CONNACK"
        time.sleep(0.01)
    device.send_telemetry({"kwh": 17})
    got = values.get(timeout=WAIT)
    assert got == [{"kwh": 17}], got
    device.disconnect()
    assert not presence.get(timeout=WAIT)["online"]

    assert provision("meter-17") is None, "the name of a device that has used its token is taken"


def refusals():
    assert provision("meter-1", secret=SECRET[::-1]) is None
    assert provision("pump-1") is None
    assert provision("meter-1", access_token="chosen-by-the-device") is None
    assert provision()["deviceName"].startswith("meter-")


if __name__ == "__main__":
    globals()[sys.argv[2]]()
