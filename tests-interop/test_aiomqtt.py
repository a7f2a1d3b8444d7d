"""Tests with aiomqtt, a client for asyncio: MQTT 3.1.1 and 5.0."""

import asyncio
import socket

import aiomqtt
import pytest
from conftest import run_async

VERSIONS = {"3.1.1": aiomqtt.ProtocolVersion.V311, "5.0": aiomqtt.ProtocolVersion.V5}
WAIT = 10


def client(broker, name, version, **more):
    return aiomqtt.Client("127.0.0.1", broker.tcp, identifier=name, protocol=VERSIONS[version],
                          **more)


async def take(client, count):
    async def taken():
        messages = []
        async for message in client.messages:
            payload = message.payload.decode()
            messages.append((str(message.topic), payload, message.qos, message.retain))
            if len(messages) == count:
                return messages

    return await asyncio.wait_for(taken(), WAIT)


@pytest.mark.parametrize("version", VERSIONS)
def test_messages_of_every_qos_come_once_and_in_order(broker, version):
    async def run():
        async with client(broker, f"aio-{version}", version) as one:
            await one.subscribe(f"aio/{version}/#", qos=2)
            wanted = [(f"aio/{version}/{qos}", str(number), qos, False)
                      for qos in range(3) for number in range(30)]
            for topic, payload, qos, _ in wanted:
                await one.publish(topic, payload, qos=qos)
            got = await take(one, len(wanted))
            by_qos = [[m for m in got if m[2] == qos] for qos in range(3)]
            assert by_qos == [wanted[:30], wanted[30:60], wanted[60:]]
            await one.unsubscribe(f"aio/{version}/#")

    run_async(run())


@pytest.mark.parametrize("version", VERSIONS)
def test_a_will_comes_to_who_listens_and_stays_for_who_does_later(broker, version):
    topic = f"aio-will/{version}"

    async def run():
        async with client(broker, f"aio-heir-{version}", version) as heir:
            await heir.subscribe(topic, qos=1)
            will = aiomqtt.Will(topic, "gone", qos=1, retain=True)
            mortal = client(broker, f"aio-mortal-{version}", version, will=will)
            await mortal.__aenter__()
            mortal._client.socket().shutdown(socket.SHUT_RDWR)  # without DISCONNECT
            assert await take(heir, 1) == [(topic, "gone", 1, False)]
        async with client(broker, f"aio-late-{version}", version) as late:
            await late.subscribe(topic, qos=1)
            assert await take(late, 1) == [(topic, "gone", 1, True)]
            await late.publish(topic, b"", qos=1, retain=True)

    run_async(run())
