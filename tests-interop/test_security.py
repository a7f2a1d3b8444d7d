"""Tests access rules and client certificates with the programs of mosquitto and OpenSSL."""

import subprocess
import time

import pytest
from awscrt import mqtt
from awsiot import mqtt_connection_builder
from conftest import Broker, free_port, make_certificates, openssl
from fleet_api import WAIT_S


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    folder = tmp_path_factory.mktemp("guarded")
    make_certificates(folder)
    # rustls accepts only certificates of version 3. Without an extension, OpenSSL makes version 1.
    (folder / "device").write_text("basicConstraints=CA:FALSE\n")
    for name in ["device-7", "device-8"]:
        openssl("ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", f"{name}.sec1",
                folder=folder)
        openssl("pkcs8", "-topk8", "-nocrypt", "-in", f"{name}.sec1", "-out", f"{name}.key",
                folder=folder)
        openssl("req", "-new", "-key", f"{name}.key", "-subj", f"/CN={name}", "-out", f"{name}.csr",
                folder=folder)
        openssl("x509", "-req", "-in", f"{name}.csr", "-CA", "ca.pem", "-CAkey", "ca.key",
                "-CAcreateserial", "-days", "2", "-extfile", "device", "-out", f"{name}.pem",
                folder=folder)
    (folder / "acl.toml").write_text(
        '[[rule]]\nusers = ["*"]\npublish = ["dev/%u/#"]\nsubscribe = ["dev/%u/#"]\n')
    broker = Broker(folder, *(free_port() for _ in range(5)))
    (folder / "meridian.toml").write_text(f"""
[node]
data_dir = "{folder}/data"
[listeners.tls]
bind = "127.0.0.1:{broker.tls}"
cert = "server.pem"
key = "server.key"
client_ca = "ca.pem"
[listeners.http]
bind = "127.0.0.1:{broker.http}"
[auth]
allow_anonymous = false
acl_file = "acl.toml"
""")
    broker.start()
    yield broker
    broker.process.terminate()
    assert broker.process.wait(timeout=30) == 0


def as_device(broker, name):
    folder = broker.folder
    return ["-h", "127.0.0.1", "-p", str(broker.tls), "--cafile", broker.ca,
            "--cert", str(folder / f"{name}.pem"), "--key", str(folder / f"{name}.key"),
            "-V", "mqttv5"]


def test_a_device_speaks_under_its_own_name_only(guarded):
    reader = subprocess.Popen(
        ["mosquitto_sub", *as_device(guarded, "device-7"), "-t", "dev/device-7/#", "-C", "1",
         "-W", str(WAIT_S), "-v"],
        stdout=subprocess.PIPE, text=True)
    deadline = time.monotonic() + WAIT_S
    while not any("dev/device-7/#" in client["subscriptions"]
                  for client in guarded.get("/api/v1/clients")["data"]):
        assert time.monotonic() < deadline
        time.sleep(0.02)

    def publish(name):
        return subprocess.run(
            ["mosquitto_pub", *as_device(guarded, name), "-t", "dev/device-7/x", "-m", name,
             "-q", "1", "-d"],
            capture_output=True, text=True, timeout=WAIT_S)

    assert "RC:135" in publish("device-8").stdout
    assert publish("device-7").returncode == 0
    out, _ = reader.communicate(timeout=WAIT_S)
    assert out == "dev/device-7/x device-7\n"


def test_a_subscription_to_everything_is_refused(guarded):
    refused = subprocess.run(
        ["mosquitto_sub", *as_device(guarded, "device-7"), "-t", "#", "-W", "60"],
        capture_output=True, text=True, timeout=120)
    assert "denied" in (refused.stdout + refused.stderr).lower()


def test_without_a_certificate_the_handshake_fails(guarded):
    # In TLS 1.3, the client completes the handshake before the server notices the missing
    # certificate. `-ign_eof` makes the client wait for the alert.
    refused = subprocess.run(
        ["openssl", "s_client", "-connect", f"127.0.0.1:{guarded.tls}", "-CAfile", guarded.ca,
         "-ign_eof"],
        input="", capture_output=True, text=True, timeout=WAIT_S)
    assert "certificate required" in refused.stdout + refused.stderr


def test_tls_1_2_is_refused(guarded):
    refused = subprocess.run(
        ["openssl", "s_client", "-connect", f"127.0.0.1:{guarded.tls}", "-tls1_2"],
        input="", capture_output=True, text=True, timeout=WAIT_S)
    assert refused.returncode != 0 and "protocol version" in refused.stdout + refused.stderr


def test_a_device_of_aws_iot_connects_with_its_certificate(guarded):
    # The library adds a user name of its own, such as `?SDK=PythonV2&Version=1.28.2`.
    connection = mqtt_connection_builder.mtls_from_path(
        endpoint="localhost", port=guarded.tls, ca_filepath=guarded.ca,
        cert_filepath=str(guarded.folder / "device-7.pem"),
        pri_key_filepath=str(guarded.folder / "device-7.key"),
        client_id="of-aws", clean_session=True, keep_alive_secs=30)
    connection.connect().result(20)
    own, _ = connection.subscribe("dev/device-7/#", mqtt.QoS.AT_LEAST_ONCE)
    assert own.result(20)["qos"] == mqtt.QoS.AT_LEAST_ONCE
    known = guarded.get("/api/v1/clients/of-aws")
    assert (known["user"], known["connected"]) == ("device-7", True)
    connection.disconnect().result(20)


@pytest.mark.parametrize("name", [
    "hub.azure-devices.net/device-7/?api-version=2021-04-12", "DVES_USER", "device-8"])
def test_the_user_name_beside_a_certificate_proves_nothing_and_refuses_nobody(guarded, name):
    published = subprocess.run(
        ["mosquitto_pub", *as_device(guarded, "device-7"), "-u", name, "-P", "any",
         "-t", "dev/device-7/x", "-m", "x", "-q", "1", "-d"],
        capture_output=True, text=True, timeout=WAIT_S)
    assert published.returncode == 0 and "RC:135" not in published.stdout
    foreign = subprocess.run(
        ["mosquitto_pub", *as_device(guarded, "device-7"), "-u", name, "-P", "any",
         "-t", f"dev/{name}/x", "-m", "x", "-q", "1", "-d"],
        capture_output=True, text=True, timeout=WAIT_S)
    assert "RC:135" in foreign.stdout
