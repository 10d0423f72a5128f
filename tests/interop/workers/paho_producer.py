"""Appends to the log `l` with paho-mqtt, and prints the reason code: paho_producer.py PORT EPOCH NUMBER"""

import sys

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

port, epoch, number = sys.argv[1:]
properties = Properties(PacketTypes.PUBLISH)
properties.UserProperty = [("primer-producer", "p"), ("primer-epoch", epoch), ("primer-seq", number)]


def on_publish(client, _userdata, _mid, reason, _properties):
    print(f"RC:{reason.value}")
    client.disconnect()


client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, protocol=mqtt.MQTTv5)
client.on_connect = lambda *_: client.publish("$log/l", "x", qos=1, properties=properties)
client.on_publish = on_publish
client.connect("127.0.0.1", int(port))
client.loop_forever()
