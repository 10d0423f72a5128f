"""Worker with aiomqtt, which sends PUBACK on receipt, and DISCONNECT when an exception ends it. See README.md."""

import asyncio
import os

import aiomqtt

ledger = open(os.environ["LEDGER"], "a", buffering=1)


async def main():
    version = aiomqtt.ProtocolVersion(int(os.environ["VERSION"]))
    async with aiomqtt.Client("127.0.0.1", int(os.environ["PORT"]), protocol=version) as client:
        filters = os.environ["FILTERS"].split()
        await client.subscribe([(one, 1) for one in filters])
        ledger.write("ready\n")
        async for job in client.messages:
            if not any(job.topic.matches(one) for one in filters):
                continue
            name, ms, what = (job.payload.decode().split(" ", 2) + [""])[:3]
            topic = job.topic.value
            ledger.write(f"begin {name} {topic}\n")
            if what == "extend":
                await client.publish(topic, "extend 1h", qos=1)
            await asyncio.sleep(int(ms) / 1000)
            if what == "crash":
                raise RuntimeError("this job ends its worker")
            ledger.write(f"done {name}\n")
            if topic.startswith("$ack/"):
                await client.publish(topic, "ack" if what in ("", "leave", "extend") else what, qos=1)
            if what == "leave":
                return


asyncio.run(main())
