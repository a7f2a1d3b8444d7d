"""Tests with a real mosquitto that forwards messages to Meridian, and gets messages from it."""

import os
import subprocess
import threading
import time

import paho.mqtt.client as mqtt
import pytest
from conftest import free_port
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho_loop import stop_loop

WAIT = 30


class Mosquitto:
    """mosquitto with a bridge to Meridian."""

    def __init__(self, folder, port, lines):
        self.port = free_port()
        self.folder = folder
        self.config = folder / "mosquitto.conf"
        self.config.write_text(f"""
listener {self.port} 127.0.0.1
allow_anonymous true
user root
persistence true
persistence_location {folder}/
connection depot
address localhost:{port}
remote_clientid depot
restart_timeout 1
{lines}
""")
        self.process = None

    def start(self):
        log = open(self.folder / "mosquitto.log", "a")
        self.process = subprocess.Popen(["mosquitto", "-c", str(self.config), "-v"],
                                        stdout=log, stderr=log)

    def stop(self):
        if self.process:
            self.process.terminate()
            self.process.wait()
            self.process = None

    def waits_for_log(self, text):
        log = self.folder / "mosquitto.log"
        deadline = time.monotonic() + WAIT
        while text not in log.read_text():
            assert time.monotonic() < deadline, f"{text}:\n{log.read_text()}"
            time.sleep(0.1)


@pytest.fixture
def bridge(own_broker, tmp_path):
    """Returns a function that starts mosquitto with these lines for its bridge."""
    started = []

    def start(*lines, port=own_broker.tcp):
        folder = tmp_path / "mosquitto"
        folder.mkdir()
        started.append(Mosquitto(folder, port, "\n".join(lines)))
        started[0].start()
        return started[0]

    yield start
    for mosquitto in started:
        mosquitto.stop()


class Client:
    """A client that connects again by itself, with a session, and keeps what it receives."""

    def __init__(self, client_id, port, *filters):
        self.received = []
        self.changed = threading.Condition()
        subscribed = threading.Event()
        self.client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, client_id=client_id,
                                  protocol=mqtt.MQTTv5)
        self.client.reconnect_delay_set(1, 1)
        self.client.on_connect = lambda client, *_: [
            client.subscribe((name, mqtt.SubscribeOptions(qos=1, retainAsPublished=True)))
            for name in filters]
        self.client.on_subscribe = lambda *_: subscribed.set()
        self.client.on_message = self.keep
        session = Properties(PacketTypes.CONNECT)
        session.SessionExpiryInterval = 600
        deadline = time.monotonic() + WAIT
        while True:
            try:
                self.client.connect("127.0.0.1", port, properties=session)
                break
            except OSError:
                assert time.monotonic() < deadline
                time.sleep(0.1)
        self.client.loop_start()
        assert not filters or subscribed.wait(WAIT)

    def keep(self, _client, _data, message):
        with self.changed:
            self.received.append((message.topic, message.payload.decode(), message.retain))
            self.changed.notify_all()

    def publish(self, topic, payload, retain=False):
        published = self.client.publish(topic, payload, qos=1, retain=retain)
        published.wait_for_publish(WAIT)
        assert published.is_published()

    def waits_for(self, *messages):
        """Waits until each of the messages, (topic, payload, retain), has come."""
        with self.changed:
            assert self.changed.wait_for(lambda: set(messages) <= set(self.received), WAIT), (
                messages, self.received)

    def close(self):
        self.client.disconnect()
        stop_loop(self.client)


STATE = "$SYS/broker/connection/depot/state"


@pytest.mark.parametrize("version", ["", "mqttv31", "mqttv311", "mqttv50"])
def test_a_bridge_forwards_in_both_directions_through_a_restart_of_the_node(
        own_broker, bridge, version):
    lines = [f"bridge_protocol_version {version}"] if version else []
    mosquitto = bridge("topic gps/# out 1", "topic cmd/# in 1", *lines)
    site = Client("site", mosquitto.port, "cmd/#")
    center = Client("center", own_broker.tcp, "gps/#", "$SYS/broker/connection/#")
    center.waits_for((STATE, "1", True))

    site.publish("gps/hel/truck-7/position", "before")
    center.waits_for(("gps/hel/truck-7/position", "before", False))
    center.publish("cmd/hel/truck-7/lights", "on")
    site.waits_for(("cmd/hel/truck-7/lights", "on", False))

    own_broker.stop()
    site.publish("gps/hel/truck-7/position", "meanwhile")
    own_broker.start()
    center.waits_for(("gps/hel/truck-7/position", "meanwhile", False))
    center.publish("cmd/hel/truck-7/lights", "off")
    site.waits_for(("cmd/hel/truck-7/lights", "off", False))

    # Without a DISCONNECT, the will of the bridge says that it is gone.
    mosquitto.stop()
    center.waits_for((STATE, "0", True))
    if version != "mqttv50":
        # In MQTT 5.0, the session of a mosquitto bridge ends with its connection.
        center.publish("cmd/hel/truck-7/lights", "blink")
    center.received.clear()
    mosquitto.start()
    center.waits_for((STATE, "1", True))
    if version != "mqttv50":
        # The client on site comes back later than the bridge, and mosquitto has lost its session.
        mosquitto.waits_for_log("'cmd/hel/truck-7/lights', ... (5 bytes)")
    center.close()
    site.close()


@pytest.mark.parametrize("version", ["mqttv31", "mqttv311", "mqttv50"])
def test_a_topic_in_both_directions_does_not_loop(own_broker, bridge, version):
    mosquitto = bridge("topic # both 1", f"bridge_protocol_version {version}")
    center = Client("center", own_broker.tcp, "t/#", "$SYS/broker/connection/#")
    center.waits_for((STATE, "1", True))
    # mosquitto publishes its state before it subscribes.
    mosquitto.waits_for_log("Received SUBACK")
    site = Client("site", mosquitto.port, "t/#")
    center.publish("t/down", "1")
    center.publish("t/kept", "1", retain=True)
    site.publish("t/up", "1")
    site.publish("t/kept-up", "1", retain=True)
    # The retain flag passes the bridge.
    everything = [("t/down", "1", False), ("t/kept", "1", True), ("t/up", "1", False),
                  ("t/kept-up", "1", True)]
    center.waits_for(*everything)
    site.waits_for(*everything)
    time.sleep(1)
    for client in (center, site):
        messages = [message for message in client.received if message[0] != STATE]
        assert sorted(messages) == sorted(everything)
        client.close()


ACCESS_RULES = """
[[rule]]
users = ["depot"]
publish = ["gps/#"]
subscribe = ["cmd/#"]

[[rule]]
clients = ["center"]
publish = ["cmd/#"]
subscribe = ["gps/#", "$SYS/#"]
"""


def test_a_bridge_uses_tls_and_a_user_and_needs_no_rule_for_its_state(own_broker, bridge):
    subprocess.run([os.environ["MERIDIAN_BIN"], "user", "add", "depot", "--file", "users.toml"],
                   cwd=own_broker.folder, input=b"secret\n", check=True, capture_output=True)
    (own_broker.folder / "acl.toml").write_text(ACCESS_RULES)
    with open(own_broker.folder / "meridian.toml", "a") as config:
        config.write('[auth]\nusers_file = "users.toml"\nacl_file = "acl.toml"\n')
    own_broker.stop()
    own_broker.start()
    center = Client("center", own_broker.tcp, "gps/#", "$SYS/broker/connection/#")
    mosquitto = bridge(
        "topic gps/# out 1", "topic cmd/# in 1", f"bridge_cafile {own_broker.ca}",
        "remote_username depot", "remote_password secret", port=own_broker.tls)
    site = Client("site", mosquitto.port, "cmd/#")
    center.waits_for((STATE, "1", True))
    site.publish("gps/hel/truck-7/position", "here")
    center.waits_for(("gps/hel/truck-7/position", "here", False))
    center.publish("cmd/hel/truck-7/lights", "on")
    site.waits_for(("cmd/hel/truck-7/lights", "on", False))
    center.close()
    site.close()
