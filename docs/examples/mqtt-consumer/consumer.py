"""Prints each position, also those that were reported while this program was stopped.

Usage: consumer.py HOST PORT CLIENT_ID [SINCE]
"""

import json
import sys

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode
from paho.mqtt.subscribeoptions import SubscribeOptions

LOST = "$SYS/session/lost"
host, port, client_id, *since = sys.argv[1:]


def on_connect(client: mqtt.Client, _data: None, _flags: mqtt.ConnectFlags, reason: ReasonCode,
               _properties: Properties | None) -> None:
    if reason.is_failure:
        print(f"not connected: {reason}", file=sys.stderr)
        return
    replay = Properties(PacketTypes.SUBSCRIBE)
    if since:
        # The broker ignores the start if the session already has the subscription.
        replay.UserProperty = ("since", since[0])
    # Otherwise each connect would bring the last position of each device again.
    options = SubscribeOptions(qos=1, retainHandling=SubscribeOptions.RETAIN_SEND_IF_NEW_SUB)
    client.subscribe("geo/+/+/position", options=options, properties=replay)
    client.subscribe(LOST, qos=1)


def on_subscribe(_client: mqtt.Client, _data: None, _id: int, reasons: list[ReasonCode],
                 properties: Properties | None) -> None:
    if reasons[0].is_failure:
        sys.exit(f"refused: {getattr(properties, 'ReasonString', reasons[0])}")


def on_message(_client: mqtt.Client, _data: None, message: mqtt.MQTTMessage) -> None:
    """The library acknowledges the message when this function returns."""
    if message.topic == LOST:
        print(f"lost: {message.payload.decode()}", file=sys.stderr)
    elif message.payload:  # An empty message says that the device was forgotten.
        position = json.loads(message.payload)
        print(position["event_id"], position["device"], position["ts"], flush=True)


client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id=client_id, protocol=mqtt.MQTTv5)
client.on_connect, client.on_subscribe, client.on_message = on_connect, on_subscribe, on_message

session = Properties(PacketTypes.CONNECT)
session.SessionExpiryInterval = 7 * 24 * 3600
session.ReceiveMaximum = 1000
client.connect_async(host, int(port), clean_start=False, properties=session)
client.loop_forever(retry_first_connection=True)
