"""An HTTP proxy before the object store that refuses some requests, as real proxies and services do."""

import contextlib
import http.client
import re
import threading
import time
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple
from urllib.parse import unquote, urlsplit


class Request(NamedTuple):
    method: str
    target: str
    body: bytes

    def deleted_keys(self) -> list[str]:
        url = urlsplit(self.target)
        if self.method == "POST" and url.query.startswith("delete"):
            return [f"{url.path}/{key}" for key in re.findall("<Key>(.*?)</Key>", self.body.decode())]
        return [unquote(url.path)] if self.method == "DELETE" else []

    def written_keys(self) -> list[str]:
        return [unquote(urlsplit(self.target).path)] if self.method == "PUT" else self.deleted_keys()


# A status and a body.
type Refusal = tuple[int, str]
type Rule = Callable[[Request], Refusal | None]


def s3_error(status: int, code: str) -> Refusal:
    return status, f"<Error><Code>{code}</Code></Error>"


def allow_all(_: Request) -> Refusal | None:
    return None


def refuse_all(_: Request) -> Refusal | None:
    return s3_error(503, "ServiceUnavailable")


def refuse_deletes(request: Request) -> Refusal | None:
    return s3_error(403, "AccessDenied") if request.deleted_keys() else None


def limit_bodies(bytes_max: int) -> Rule:
    """Like `client_max_body_size` of nginx."""
    page = "<html>\r\n<head><title>413 Request Entity Too Large</title></head>\r\n</html>\r\n"
    return lambda request: (413, page) if len(request.body) > bytes_max else None


def limit_writes() -> Rule:
    """Allows one write a second to a key, like Google Cloud Storage and Cloudflare R2."""
    lock = threading.Lock()
    free_at: dict[str, float] = {}

    def rule(request: Request) -> Refusal | None:
        with lock:
            now, keys = time.monotonic(), request.written_keys()
            if any(now < free_at.get(key, now) for key in keys):
                return s3_error(429, "SlowDown")
            free_at.update(dict.fromkeys(keys, now + 1))
        return None

    return rule


class S3Proxy(ThreadingHTTPServer):
    """Passes on what `rule` does not refuse. The header `Host` stays as it is, because it is signed."""

    request_queue_size = 128

    def __init__(self, store_port: int, rule: Rule) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.store_port, self.rule = store_port, rule
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: S3Proxy

    def handle(self) -> None:
        # Nodes are killed in the middle of their requests.
        with contextlib.suppress(OSError, http.client.HTTPException):
            super().handle()

    def log_message(self, *_: object) -> None:
        pass

    def _serve(self) -> None:
        request = Request(self.command, self.path, self.rfile.read(int(self.headers["Content-Length"] or 0)))
        if refusal := self.server.rule(request):
            self._respond(refusal[0], [], refusal[1].encode())
            return
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.server.store_port)) as store:
            store.request(request.method, request.target, request.body or None, dict(self.headers))
            answer = store.getresponse()
            self._respond(answer.status, answer.getheaders(), answer.read())

    def _respond(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_DELETE = _serve
