"""The receivers of notifications on loopback: an SMTP server and an HTTP server."""

import base64
import contextlib
import email
import email.policy
import http.server
import json
import pathlib
import ssl
import subprocess
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from email.message import EmailMessage
from typing import Any, NamedTuple

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import SMTP, AuthResult, Envelope, LoginPassword, Session
from conftest import Broker, free_port, make_certificates

PASSWORD = "the password of the mail server"
WAIT_TIMEOUT_S = 120

# Reads a message of Web Push as a browser does (RFC 8291).
DECRYPT = """
const crypto = require('node:crypto');
const [key, body] = process.argv.slice(1).map((hex) => Buffer.from(hex, 'hex'));
const own = crypto.createECDH('prime256v1');
own.setPrivateKey(key);
const derive = (input, salt, info, bytes) =>
  Buffer.from(crypto.hkdfSync('sha256', input, salt, info, bytes));
if (body) {
  const [salt, sender] = [body.subarray(0, 16), body.subarray(21, 86)];
  const info = Buffer.concat([Buffer.from('WebPush: info\\0'), own.getPublicKey(), sender]);
  const input = derive(own.computeSecret(sender), Buffer.alloc(16), info, 32);
  const part = (name, bytes) => derive(input, salt, `Content-Encoding: ${name}\\0`, bytes);
  const cipher = crypto.createDecipheriv('aes-128-gcm', part('aes128gcm', 16), part('nonce', 12));
  process.stdout.write(cipher.update(body.subarray(86, -17)));
} else process.stdout.write(own.getPublicKey('base64url'));
"""


def until[T](find: Callable[[], T | None]) -> T:
    """Returns the first result of `find` that is true."""
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while not (found := find()):
        assert time.monotonic() < deadline, "the condition was not met in time"
        time.sleep(0.1)
    return found


def call(node: Broker, method: str, path: str, body: object = None,
         user: str = "") -> tuple[int, Any]:
    """Calls the API. The password of a user is its name, three times."""
    data = None if body is None else json.dumps(body).encode()
    login = base64.b64encode(f"{user}:{user * 3}".encode()).decode()
    headers = {"Authorization": f"Basic {login}"} if user else {}
    url = f"http://127.0.0.1:{node.http}/api/v1/{path}"
    try:
        request = urllib.request.Request(url, data, headers, method=method)
        answer = urllib.request.urlopen(request, timeout=WAIT_TIMEOUT_S)
    except urllib.error.HTTPError as problem:
        answer = problem
    with answer:
        return answer.status, json.loads(answer.read() or "null")


def change(node: Broker, method: str, path: str, body: object = None, user: str = "") -> Any:
    """Makes a call that must succeed. Repeats it while a group has no leader."""
    def attempt() -> tuple[int, Any] | None:
        result = call(node, method, path, body, user)
        return None if result[0] == 503 else result

    status, answer = until(attempt)
    assert status < 300, answer
    return answer


def problems(node: Broker) -> list[str]:
    """The codes of the lasting problems of all nodes."""
    nodes = call(node, "GET", "nodes")[1]["data"]
    return [problem["code"] for one in nodes for problem in one.get("problems") or []]


class MailServer:
    """Demands encryption and a password. Refuses the addresses in `refused` for now."""

    def __init__(self, folder: pathlib.Path, security: str) -> None:
        self.mails: list[EmailMessage] = []
        self.refused: set[str] = set()
        folder.mkdir()
        make_certificates(folder)
        (folder / "password").write_text(f"{PASSWORD}\n")
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(folder / "server.pem", folder / "server.key")
        options: dict[str, Any] = {
            "starttls": {"tls_context": context, "require_starttls": True},
            # aiosmtpd counts only STARTTLS as encryption.
            "tls": {"ssl_context": context, "auth_require_tls": False},
        }[security]
        port = free_port()
        self.controller = Controller(self, "127.0.0.1", port, ready_timeout=WAIT_TIMEOUT_S,
                                     server_hostname="localhost", authenticator=self.check,
                                     **options)
        self.config = f"""
[notifications.mail]
host = "127.0.0.1"
port = {port}
security = "{security}"
from = "Fleet <fleet@example.com>"
username = "fleet"
password_file = "{folder}/password"
ca = "{folder}/ca.pem"
"""

    @staticmethod
    def check(_server: SMTP, _session: Session, _envelope: Envelope, _mechanism: str,
              login: LoginPassword) -> AuthResult:
        return AuthResult(success=login == (b"fleet", PASSWORD.encode()), handled=False)

    async def handle_DATA(self, _server: SMTP, session: Session, envelope: Envelope) -> str:
        if not session.authenticated:
            return "530 sign in first"
        if self.refused & set(envelope.rcpt_tos):
            return "451 try again later"
        assert envelope.original_content
        mail = email.message_from_bytes(envelope.original_content, policy=email.policy.default)
        assert envelope.rcpt_tos == [mail["To"]]
        self.mails.append(mail)
        return "250 OK"

    def to(self, address: str) -> list[EmailMessage]:
        return [mail for mail in self.mails if mail["To"] == address]


@contextlib.contextmanager
def mail_server(folder: pathlib.Path, security: str = "starttls") -> Iterator[MailServer]:
    server = MailServer(folder, security)
    server.controller.start()
    try:
        yield server
    finally:
        server.controller.stop()


def text_of(mail: EmailMessage, kind: str = "plain") -> str:
    body = mail.get_body((kind,))
    assert body
    return str(body.get_content())


def as_browser(*body: bytes) -> str:
    """Decrypts a pushed message. Without one, returns the public key of the browser."""
    command = ["node", "-e", DECRYPT, "17" * 32, *(part.hex() for part in body)]
    return subprocess.check_output(command, encoding="utf-8")


def browser_at(endpoint: str) -> dict[str, object]:
    """A subscription whose messages `as_browser` reads."""
    keys = {"p256dh": as_browser(), "auth": base64.urlsafe_b64encode(bytes(16)).decode()[:22]}
    return {"endpoint": endpoint, "keys": keys}


class Post(NamedTuple):
    path: str
    headers: dict[str, str]
    body: bytes


class WebServer(http.server.ThreadingHTTPServer):
    """Keeps each POST. Refuses the paths that begin with /broken, and repeats the request."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", free_port()), Handler)
        self.posts: list[Post] = []
        self.host = f"127.0.0.1:{self.server_port}"

    def at(self, path: str) -> list[Post]:
        return [post for post in self.posts if post.path == path]


class Handler(http.server.BaseHTTPRequestHandler):
    server: WebServer

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        headers = {name.lower(): value for name, value in self.headers.items()}
        self.server.posts.append(Post(self.path, headers, body))
        answer = f"{self.path} {headers.get('authorization')} ".encode() + body
        self.send_response(500 if self.path.startswith("/broken") else 201)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)


@contextlib.contextmanager
def web_server() -> Iterator[WebServer]:
    with WebServer() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


@contextlib.contextmanager
def cluster(folder: pathlib.Path, count: int, config: str) -> Iterator[list[Broker]]:
    """Runs nodes with the regions hel and oulu, and with `config`."""
    nodes = [Broker(folder / str(at + 1), 0, 0, free_port(), 0, free_port()) for at in range(count)]
    between = [f"127.0.0.1:{free_port()}" for _ in nodes]
    try:
        for at, node in enumerate(nodes):
            node.folder.mkdir(exist_ok=True)
            member = f'[cluster]\nbind = "{between[at]}"\nseeds = {between}\n'
            (node.folder / "meridian.toml").write_text(f"""
[node]
id = {at + 1}
data_dir = "{node.folder}/data"
[listeners.ws]
bind = "127.0.0.1:{node.ws}"
[listeners.http]
bind = "127.0.0.1:{node.http}"
[sharding]
regions = ["hel", "oulu"]
default_shards = 1
{f"{member}bootstrap = {between[:1]}" if count > 1 else ""}
{config}""")
            node.launch()
        for node in nodes:
            node.wait_until_ready()
        yield nodes
    finally:
        for node in nodes:
            if node.process:
                node.kill()


def kill_leader(nodes: list[Broker]) -> list[Broker]:
    """Kills the leader of the meta group, and returns the other nodes."""
    def find() -> int | None:
        groups = [group for node in call(nodes[0], "GET", "nodes")[1]["data"]
                  for group in node.get("groups") or []]
        # A group that has fewer voters does not outlive its leader.
        is_whole = len(groups) == 4 * len(nodes) and all(
            len(group["voters"]) == len(nodes) for group in groups)
        leaders = {group["leader"] for group in groups if group["group"] == "meta"}
        return leaders.pop() if is_whole and len(leaders) == 1 else None

    leader = nodes[until(find) - 1]
    leader.kill()
    return [node for node in nodes if node is not leader]
