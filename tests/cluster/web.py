"""HTTP requests that use no proxy and show redirects."""

import http.client
import json
from typing import NamedTuple
from urllib.parse import urlsplit

from waiting import NotYet


class Answer(NamedTuple):
    status: int
    text: str
    location: str | None

    def json(self):
        return json.loads(self.text)


def request(method, url, body=None, timeout_s=10):
    parts = urlsplit(url)
    assert parts.hostname == "127.0.0.1", f"{url} is not on loopback"
    connection = http.client.HTTPConnection(parts.netloc, timeout=timeout_s)
    try:
        target = parts._replace(scheme="", netloc="").geturl()
        connection.request(method, target, None if body is None else json.dumps(body))
        answer = connection.getresponse()
        return Answer(answer.status, answer.read().decode(), answer.getheader("Location"))
    except (OSError, http.client.HTTPException) as error:
        raise NotYet(f"{method} {url}: {error!r}") from error
    finally:
        connection.close()
