"""A worker for the queue `jobs`, with paho-mqtt 2. Run: python paho_worker.py [HOST [PORT]]"""

import queue
import sys

import paho.mqtt.client as mqtt


class BadJob(Exception):
    """A permanent failure: retrying the job will not help."""


def handle(payload):
    if not payload:
        raise BadJob("the job is empty")
    print("done:", payload.decode(), flush=True)  # do your work here


host = sys.argv[1] if len(sys.argv) > 1 else "localhost"
port = int(sys.argv[2]) if len(sys.argv) > 2 else 1883
jobs = queue.Queue()
client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2)
client.on_connect = lambda client, *_: client.subscribe("$ack/+/$queue/jobs", qos=1)
client.on_message = lambda _client, _userdata, job: jobs.put(job)
client.connect(host, port)
client.loop_start()  # a background thread keeps the connection alive during long jobs

while True:
    job = jobs.get()
    try:
        handle(job.payload)
        answer = "ack"
    except BadJob as error:
        answer = f"reject {error}"  # move to the dead-letter queue
    except Exception as error:
        print("failed:", error, file=sys.stderr)
        answer = "nack"  # retry later
    client.publish(job.topic, answer, qos=1)
