"""A worker for the queue `jobs`, with aiomqtt 2. Run: python aiomqtt_worker.py [HOST [PORT]]"""

import asyncio
import sys

import aiomqtt


async def handle(payload):
    print("done:", payload.decode(), flush=True)  # your work


async def work(client):
    await client.subscribe("$ack/+/$queue/jobs", qos=1)
    async for job in client.messages:
        try:
            await handle(job.payload)
            answer = "ack"
        except ValueError as error:
            answer = f"reject {error}"  # it will never work: to the dead letters
        except Exception as error:
            print("failed:", error, file=sys.stderr)
            answer = "nack 10s"  # it may work later
        await client.publish(job.topic.value, answer, qos=1)


async def main(host="localhost", port=1883):
    while True:
        try:
            async with aiomqtt.Client(host, int(port)) as client:
                await work(client)
        except aiomqtt.MqttError as error:
            print("connecting again:", error, file=sys.stderr)
            await asyncio.sleep(1)


asyncio.run(main(*sys.argv[1:]))
