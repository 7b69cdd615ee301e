"""Three NATS servers with JetStream that sync every write."""

import contextlib
import json
import signal
import socket

from processes import Process, free_port
from proxy import Link
from waiting import NotYet, until
from web import request

CONFIG = """\
server_name: {name}
listen: 127.0.0.1:{port}
http: 127.0.0.1:{monitor}
jetstream {{ store_dir: "{store}", sync_interval: always{limit} }}
{extra}
"""


class NatsServer(Process):
    def __init__(self, binary, work, name, extra="", limit=None):
        self.port, self._monitor = free_port(), free_port()
        self.url = f"nats://127.0.0.1:{self.port}"
        self.monitor_url = f"http://127.0.0.1:{self._monitor}"
        self._config, self._extra = work / f"{name}.conf", extra
        super().__init__(work / f"{name}.log", [binary, "--config", self._config])
        self.configure(limit)

    def configure(self, limit):
        """Sets the bytes that JetStream may store from the next start on."""
        self._limit = limit
        self._config.write_text(
            CONFIG.format(
                name=self.name,
                port=self.port,
                monitor=self._monitor,
                store=self._config.with_suffix(""),
                limit=f", max_file_store: {limit}" if limit else "",
                extra=self._extra,
            )
        )

    def reload(self, extra: str) -> None:
        """Returns once the server runs with another `extra`."""
        reloads, self._extra = self.output().count("Reloaded server configuration"), extra
        self.configure(self._limit)
        self.signal(signal.SIGHUP)
        until(f"{self.name} has reloaded", lambda: self.output().count("Reloaded server configuration") > reloads)

    def report(self, page):
        return request("GET", f"{self.monitor_url}/{page}").json()

    def leads(self, stream):
        report = self.report("jsz?streams=true")
        return any(
            detail["name"] == stream and detail.get("cluster", {}).get("leader") == self.name
            for account in report.get("account_details", [])
            for detail in account.get("stream_detail", [])
        )

    def call(self, operation, body=None):
        """One request to the JetStream API."""
        return self.ask(f"$JS.API.{operation}", b"" if body is None else json.dumps(body).encode())

    def ask(self, subject: str, payload: bytes, headers: str = "") -> dict:
        """One request with a JSON response. Each header ends with CRLF."""
        head = f"NATS/1.0\r\n{headers}\r\n".encode()
        try:
            with socket.create_connection(("127.0.0.1", self.port), timeout=3) as link, link.makefile("rb") as lines:
                reply = f"reply.{link.getsockname()[1]}"
                commands = (
                    'CONNECT {"verbose":false,"headers":true}\r\n'
                    f"SUB {reply} 1\r\n"
                    f"HPUB {subject} {reply} {len(head)} {len(head) + len(payload)}\r\n"
                )
                link.sendall(commands.encode() + head + payload + b"\r\n")
                for line in lines:
                    if line.startswith(b"MSG "):
                        return json.loads(lines.read(int(line.split()[-1])))
        except OSError as error:
            raise NotYet(f"{subject}: {error!r}") from error
        raise NotYet(f"{subject}: {self.name} closed the connection")

    def wait_for_leader(self, subject):
        """Publishes 20 times a second until the stream's leader answers. It stores none of the messages."""
        head = f"NATS/1.0\r\nNats-Expected-Last-Sequence: {1 << 60}\r\n\r\n"
        with socket.create_connection(("127.0.0.1", self.port)) as link:
            link.sendall(f'CONNECT {{"verbose":false,"headers":true}}\r\nSUB reply.{subject} 1\r\n'.encode())

            def is_answered():
                link.sendall(f"HPUB {subject} reply.{subject} {len(head)} {len(head)}\r\n{head}\r\n".encode())
                with contextlib.suppress(BlockingIOError):
                    return b"wrong last sequence" in link.recv(1 << 16, socket.MSG_DONTWAIT)

            until(f"an answer on {subject}", is_answered)


class JetStream:
    def __init__(self, binary, work, extra="", limit=None, has_proxies=False):
        """`extra` is added to each server's configuration. With proxies, `links` has one for each pair of servers."""
        self.binary, self.servers, self.links = binary, [], {}
        self._clusters = []
        routes = {f"nats{number}": free_port() for number in (1, 2, 3)}
        for name, route in routes.items():
            peers, advertise = routes.values(), ""
            if has_proxies:
                links = {(name, peer): Link([port]) for peer, port in routes.items() if peer != name}
                self.links |= links
                # Servers would otherwise tell each other the addresses behind the proxies.
                dead_end = self.links[name, name] = Link([route])
                dead_end.cut()
                peers, advertise = [it.ports[0] for it in links.values()], f', advertise: "127.0.0.1:{dead_end.ports[0]}"'
            urls = ", ".join(f'"nats://127.0.0.1:{port}"' for port in peers)
            cluster = f"cluster {{ name: test, listen: 127.0.0.1:{route}, routes: [{urls}]{advertise} }}\n"
            self._clusters.append(cluster)
            self.servers.append(NatsServer(binary, work, name, cluster + extra, limit))
        self.urls = ",".join(server.url for server in self.servers)

    def reload(self, extra: str) -> None:
        for server, cluster in zip(self.servers, self._clusters):
            server.reload(cluster + extra)

    def wait_healthy(self):
        for server in self.servers:
            until(
                f"{server.name} is healthy",
                lambda server=server: (
                    server.assert_running() or request("GET", f"{server.monitor_url}/healthz").status == 200
                ),
            )

    def wait_ready(self):
        """Until a stream with three replicas can be placed."""
        self.wait_healthy()
        self.call("STREAM.CREATE.probe", {"name": "probe", "num_replicas": 3})
        self.delete_streams("probe")

    def leader(self, stream):
        running = [server for server in self.servers if server.is_started()]
        return until(
            f"a leader of {stream}", lambda: next((server for server in running if server.leads(stream)), None)
        )

    def delete_streams(self, prefix):
        def none_left():
            names = self.call("STREAM.NAMES")["streams"] or []
            names = [name for name in names if name.removeprefix("KV_").startswith(prefix)]
            for name in names:
                self.servers[0].call(f"STREAM.DELETE.{name}")
            return not names

        until(f"the streams {prefix}* are deleted", none_left)

    def call(self, operation, body=None):
        return until(operation, lambda: accepted(self.servers[0].call(operation, body)))

    def publish(self, subject: str, payload: bytes, message_id: str) -> int:
        """Returns the sequence. The id keeps a repeated attempt from storing a second copy."""
        header = f"Nats-Msg-Id: {message_id}\r\n"
        return until(subject, lambda: accepted(self.servers[0].ask(subject, payload, header)))["seq"]


def accepted(answer: dict) -> dict:
    if "error" in answer:
        raise NotYet(answer["error"])
    return answer
