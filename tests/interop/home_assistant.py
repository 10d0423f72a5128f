"""Checks that Home Assistant receives a burst of messages over TLS without delay.

    home_assistant.py PRIMER TRANSPORT          with a client that has Home Assistant's read loop
    home_assistant.py PRIMER TRANSPORT --real   with Home Assistant itself, which this Python must have

TRANSPORT is `tcp` or `websockets`. The broker is a site made by `primer init`. Home Assistant echoes each reading at
QoS 0, so the broker sends it nothing else that would make its socket readable again.
"""

import json
import os
import queue
import select
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack
from pathlib import Path

import paho.mqtt.client as mqtt

sys.path.append(str(Path(__file__).resolve().parents[1] / "scale"))
from ports import free_port

PRIMER, TRANSPORT = os.path.abspath(sys.argv[1]), sys.argv[2]
READINGS = 60
PASSWORD = "secret"
# Starts the core with the MQTT integration. The usual start would need the dependencies of dozens of other integrations.
LAUNCHER = """
import asyncio
from homeassistant import auth, bootstrap, config_entries, core, loader, setup

async def main():
    hass = core.HomeAssistant("ha")
    hass.config.skip_pip = True
    loader.async_setup(hass)
    hass.config_entries = config_entries.ConfigEntries(hass, {})
    await bootstrap.async_load_base_functionality(hass)
    hass.auth = await auth.auth_manager_from_config(hass, [], [])
    echo = {"action": "mqtt.publish", "data": {"topic": "echo", "payload": "{{ trigger.payload }}"}}
    trigger = {"trigger": "mqtt", "topic": "readings/+"}
    automation = {"mode": "parallel", "max": 1000, "triggers": trigger, "actions": echo}
    for domain in ("homeassistant", "mqtt", "automation"):
        assert await setup.async_setup_component(hass, domain, {"automation": automation})
    await hass.async_run()

asyncio.run(main())
"""


def spawn(stack, command):
    process = subprocess.Popen(command, stdout=sys.stderr)
    stack.callback(lambda: (process.kill(), process.wait()))


def start_site(stack, plain_port, tls_port):
    subprocess.run([PRIMER, "init", "."], check=True, stdout=subprocess.DEVNULL)
    config = Path("primer.toml").read_text().partition("[http]")[0]
    config = config.replace('":1883"', f'"127.0.0.1:{plain_port}"').replace('":8883"', f'"127.0.0.1:{tls_port}"')
    Path("primer.toml").write_text(config.replace(".ssl.", ".wss.") if TRANSPORT == "websockets" else config)
    spawn(stack, [PRIMER, "serve", "--no-http"])
    create = [PRIMER, "user", "create", "home", "--permissions", "app", "-p", str(plain_port)]
    for _ in range(100):
        if subprocess.run(create, input=PASSWORD, text=True, capture_output=True).returncode == 0:
            return
        time.sleep(0.2)
    sys.exit("the broker did not start")


def new_client(**options):
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, protocol=mqtt.MQTTv5, **options)
    client.username_pw_set("home", PASSWORD)
    return client


def run_stand_in(port):
    """Reads like `_async_reader_callback` in Home Assistant's MQTT integration: once each time the socket is readable."""
    client = new_client(transport=TRANSPORT)
    client.tls_set("ca.crt")
    client.on_connect = lambda *_: client.subscribe("readings/+")
    client.on_message = lambda _client, _data, message: client.publish("echo", message.payload)
    client.connect("localhost", port)
    while select.select([client.socket()], [], [])[0] and client.loop_read(500) == mqtt.MQTT_ERR_SUCCESS:
        client.loop_write()


def start_real(stack, port):
    data = {"broker": "localhost", "port": port, "username": "home", "password": PASSWORD, "protocol": "5"}
    data |= {"certificate": Path("ca.crt").read_text(), "transport": TRANSPORT, "ws_path": "/mqtt"}
    entry = {"entry_id": "1", "domain": "mqtt", "title": "Primer", "version": 1, "source": "user", "data": data}
    Path("ha/.storage").mkdir(parents=True)
    entries = {"version": 1, "key": "core.config_entries", "data": {"entries": [entry]}}
    Path("ha/.storage/core.config_entries").write_text(json.dumps(entries))
    Path("ha/configuration.yaml").touch()
    spawn(stack, [sys.executable, "-c", LAUNCHER])


def check(plain_port):
    echoes = queue.Queue()
    sensor = new_client()
    sensor.on_connect = lambda *_: sensor.subscribe("echo")
    sensor.on_message = lambda _client, _data, message: echoes.put(message.payload)
    sensor.connect("127.0.0.1", plain_port)
    sensor.loop_start()
    for _ in range(60 if "--real" in sys.argv else 10):
        sensor.publish("readings/0", "ready")
        time.sleep(1)
        if not echoes.empty():
            break
    # A single write, so that the broker forwards the readings together.
    packets = (b"\x30\x0f\x00\x0areadings/1\x00%02d" % number for number in range(READINGS))
    sensor.socket().sendall(b"".join(packets))
    received = set()
    try:
        while len(received) < READINGS:
            received |= {echoes.get(timeout=10)} - {b"ready"}
    except queue.Empty:
        sys.exit(f"Home Assistant received {len(received)} of {READINGS} readings")
    print(f"Home Assistant received all {READINGS} readings")


def main():
    with tempfile.TemporaryDirectory(prefix="primer-home-") as folder, ExitStack() as stack:
        os.chdir(folder)
        os.environ["XDG_CONFIG_HOME"] = folder
        plain_port, tls_port = free_port(), free_port()
        start_site(stack, plain_port, tls_port)
        if "--real" in sys.argv:
            start_real(stack, tls_port)
        else:
            threading.Thread(target=run_stand_in, args=[tls_port], daemon=True).start()
        check(plain_port)


main()
