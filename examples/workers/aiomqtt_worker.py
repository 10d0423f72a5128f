"""A worker for the queue `jobs`, with aiomqtt 2. Run: python aiomqtt_worker.py [HOST [PORT]]"""

import asyncio
import socket
import sys

import aiomqtt

# Disable Nagle's algorithm, which would delay each response by 40 ms.
NO_DELAY = [(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)]


class BadJob(Exception):
    """A permanent failure: retrying the job will not help."""


async def handle(payload):
    if not payload:
        raise BadJob("the job is empty")
    print("done:", payload.decode(), flush=True)  # do your work here


async def work(client):
    await client.subscribe("$ack/+/$queue/jobs", qos=1)
    async for job in client.messages:
        try:
            await handle(job.payload)
            answer = "ack"
        except BadJob as error:
            answer = f"reject {error}"  # move to the dead-letter queue
        except Exception as error:
            print("failed:", error, file=sys.stderr)
            answer = "nack"  # retry later
        await client.publish(job.topic.value, answer, qos=1)


async def main(host="localhost", port=1883):
    while True:
        try:
            async with aiomqtt.Client(host, int(port), socket_options=NO_DELAY) as client:
                await work(client)
        except aiomqtt.MqttError as error:
            print("reconnecting:", error, file=sys.stderr)
            await asyncio.sleep(1)


asyncio.run(main(*sys.argv[1:]))
