"""Stand-ins for identity providers and for Active Directory, on loopback."""

import base64
import json
import socketserver
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from conftest import make_certificates
from receivers import Post
from recipes import Reply


def encoded(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class ClaimProvider:
    """Issues an ID token with `claims` for any code. Refuses the user info if it has none."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.issuer = folder, ""
        self.claims: dict[str, Any] = {}
        self.user_info: dict[str, Any] | None = None
        self.openssl("genrsa -out key 2048")
        modulus = self.openssl("rsa -in key -noout -modulus").decode().split("=")[1]
        self.key = {"kty": "RSA", "kid": "a", "e": "AQAB", "n": encoded(bytes.fromhex(modulus))}

    def openssl(self, command: str, data: bytes = b"") -> bytes:
        return subprocess.check_output(["openssl", *command.split()], input=data, cwd=self.folder)

    def id_token(self) -> str:
        claims = {"iss": self.issuer, "aud": "meridian", "sub": "17", "exp": int(time.time()) + 600}
        parts = [{"alg": "RS256", "kid": "a"}, claims | self.claims]
        text = ".".join(encoded(json.dumps(part).encode()) for part in parts)
        return f"{text}.{encoded(self.openssl('dgst -sha256 -sign key', text.encode()))}"

    def answer(self, request: Post) -> Reply:
        origin = f"http://{request.headers['host']}"
        if request.path == "/keys":
            return 200, {"keys": [self.key]}, {}
        if request.path == "/token":
            return 200, {"id_token": self.id_token(), "access_token": "opaque"}, {}
        if request.path == "/userinfo":
            if self.user_info is None:
                return 401, None, {}
            return 200, {"sub": "17"} | self.user_info, {}
        if origin + request.path != f"{self.issuer.rstrip('/')}/.well-known/openid-configuration":
            return 404, None, {}
        endpoints = {f"{name}_endpoint": f"{origin}/{name}"
                     for name in ("authorization", "token", "userinfo")}
        return 200, endpoints | {"issuer": self.issuer, "jwks_uri": f"{origin}/keys"}, {}


PEOPLE, GROUPS = (f"OU={unit},DC=example,DC=com" for unit in ("People", "Groups"))
ENTRIES = {
    f"CN=Desk\\, night,{PEOPLE}": {"sAMAccountName": ["desk"], "userAccountControl": ["512"]},
    f"CN=Disabled,{PEOPLE}": {"sAMAccountName": ["disabled"], "userAccountControl": ["514"]},
    f"CN=Night,{GROUPS}": {"member": [f"CN=Desk\\, night,{PEOPLE}", f"CN=Disabled,{PEOPLE}"]},
    f"CN=Dispatch,{GROUPS}": {"member": [f"CN=Night,{GROUPS}"]},
}
BIT_AND, IN_CHAIN = "1.2.840.113556.1.4.803", "1.2.840.113556.1.4.1941"
# The tags of RFC 4511.
INTEGER, TEXT, ENUMERATED, SEQUENCE, SET = 0x02, 0x04, 0x0A, 0x30, 0x31
BIND, BOUND, SEARCH, FOUND, SEARCHED = 0x60, 0x61, 0x63, 0x64, 0x65
AND, NOT, EQUAL = 0xA0, 0xA2, 0xA3
INVALID_CREDENTIALS = 49


def element(tag: int, *parts: bytes) -> bytes:
    content = b"".join(parts)
    return bytes([tag, 0x84]) + len(content).to_bytes(4) + content


def elements(data: bytes) -> Iterator[tuple[int, bytes]]:
    while data:
        start = 2 + max(0, data[1] - 0x80)
        end = start + (data[1] if start == 2 else int.from_bytes(data[2:start]))
        yield data[0], data[start:end]
        data = data[end:]


def matches(dn: str, kind: int, content: bytes) -> bool:
    """Applies a filter to an entry."""
    if kind in (AND, NOT):
        return all(matches(dn, *part) for part in elements(content)) == (kind == AND)
    *rule, attribute, wanted = (text.decode() for _, text in elements(content))
    values = ENTRIES[dn].get(attribute, [])
    if rule == [BIT_AND]:
        return any(int(value) & int(wanted) == int(wanted) for value in values)
    if rule == [IN_CHAIN]:
        return wanted in values or any(matches(value, kind, content) for value in values)
    return kind == EQUAL and wanted in values


def directory_answers(operation: int, content: bytes) -> Iterator[bytes]:
    def result(tag: int, code: int) -> bytes:
        return element(tag, element(ENUMERATED, bytes([code])), element(TEXT), element(TEXT))

    fields = list(elements(content))
    if operation == BIND:
        yield result(BOUND, 0 if fields[2][1] == b"password" else INVALID_CREDENTIALS)
    if operation == SEARCH:
        for dn, entry in ENTRIES.items():
            if dn.endswith(fields[0][1].decode()) and matches(dn, *fields[6]):
                attributes = (element(SEQUENCE, element(TEXT, name.encode()),
                                      element(SET, *(element(TEXT, one.encode()) for one in texts)))
                              for name, texts in entry.items())
                yield element(FOUND, element(TEXT, dn.encode()), element(SEQUENCE, *attributes))
        yield result(SEARCHED, 0)


@contextmanager
def active_directory(folder: Path) -> Iterator[str]:
    """Serves `ENTRIES` with the two matching rules that OpenLDAP lacks, and yields its URL."""
    make_certificates(folder)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(folder / "server.pem", folder / "server.key")

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with context.wrap_socket(self.request, server_side=True) as stream:
                # Each request is one record of TLS.
                while data := stream.recv(16384):
                    ((_, message),) = elements(data)
                    (_, number), request, *_ = elements(message)
                    for answer in directory_answers(*request):
                        stream.sendall(element(SEQUENCE, element(INTEGER, number), answer))

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield f"ldaps://127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()
