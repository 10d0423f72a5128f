"""Worker with paho-mqtt that works in its callbacks, and has one callback for each filter. See README.md."""

import os
import time

import paho.mqtt.client as mqtt

ledger = open(os.environ["LEDGER"], "a", buffering=1)
filters = os.environ["FILTERS"].split()
has_left = False


def on_job(client, _userdata, job):
    global has_left
    if has_left:
        return
    name, ms, what = (job.payload.decode().split(" ", 2) + ["", ""])[:3]
    ledger.write(f"begin {name} {job.topic}\n")
    if what == "extend":
        client.publish(job.topic, "extend 1h")
        client.loop_write()  # paho would send it after the callback
    time.sleep(int(ms) / 1000 if ms.isdigit() else 0)  # $SYS has other payloads
    if what == "crash":
        raise RuntimeError("this job ends its worker")
    ledger.write(f"done {name}\n")
    client.ack(job.mid, job.qos)
    if job.topic.startswith("$ack/"):
        client.publish(job.topic, "ack" if what in ("", "leave", "extend") else what, qos=1)
    if what == "leave":
        has_left = True
        client.disconnect()


client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, protocol=int(os.environ["VERSION"]), manual_ack=True)
for one in filters:
    client.message_callback_add(one.split("/", 2)[2] if one.startswith("$share/") else one, on_job)
client.on_connect = lambda *_: client.subscribe([(one, 1) for one in filters])
client.on_subscribe = lambda *_: ledger.write("ready\n")
client.connect("127.0.0.1", int(os.environ["PORT"]))
client.loop_forever()
