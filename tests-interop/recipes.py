"""Reads the recipes of the docs, and directs them to stand-ins on loopback."""

import http.server
import json
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from receivers import Post

# A status, a JSON body and headers.
Reply = tuple[int, Any, dict[str, str]]


def recipe(page: str, heading: str, origin: str) -> str:
    """The block below a heading, with `origin` in place of the server of each HTTP endpoint."""
    text = (Path(__file__).parent.parent / f"docs/operating/{page}-recipes.md").read_text()
    block = text.split(f"\n## {heading}\n")[1].split("```toml\n")[1].split("```")[0]
    return re.sub(r'((?:url|issuer) = ")https://[^/"]+', rf"\g<1>{origin}", block)


def with_value(block: str, key: str, value: object) -> str:
    block, count = re.subn(rf"(?m)^{key} = .*", f"{key} = {json.dumps(value)}", block)
    assert count == 1, block
    return block


@contextmanager
def serving(answer: Callable[[Post], Reply]) -> Iterator[str]:
    """Runs an HTTP server, and yields its origin."""
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            headers = {name.lower(): value for name, value in self.headers.items()}
            status, content, more = answer(Post(self.path, headers, body))
            body = json.dumps(content).encode()
            self.send_response(status)
            for name, value in (more | {"Content-Length": str(len(body))}).items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        def do_GET(self) -> None:
            self.do_POST()

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
