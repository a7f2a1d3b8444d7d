"""Ends the network thread of a paho client."""

from contextlib import suppress

import paho.mqtt.client as mqtt


def stop_loop(client: mqtt.Client) -> None:
    """Like `loop_stop`, which fails if the thread ends by itself during the call, as it does after
    a disconnection: paho then joins `None`."""
    with suppress(AttributeError):
        client.loop_stop()
