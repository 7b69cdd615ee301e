"""TCP proxies that stop forwarding as a network partition does, hold single NATS messages, or add TLS."""

import asyncio
import contextlib
import socket
import ssl
import threading
import time


class Link:
    """One proxy for each port. While the link is cut, nothing passes and no connection is closed or refused."""

    def __init__(self, ports):
        self.has_held = False
        self.throttled_bytes = 0
        # Bytes to find in each chunk, and their replacement.
        self.rewrite = None
        # Called with each chunk on its way to a server, which is held if this cuts the link.
        self.on_sent = None
        # For each connection and direction.
        self.bytes_per_s = None
        self._whole = threading.Event()
        self._whole.set()
        self._listeners = [socket.create_server(("127.0.0.1", 0)) for _ in ports]
        self.ports = [listener.getsockname()[1] for listener in self._listeners]
        for listener, port in zip(self._listeners, ports):
            _spawn(self._accept, listener, port)

    def cut(self):
        self._whole.clear()

    def heal(self):
        """Delivers what was held, even if its sender has since given up on the connection."""
        self._whole.set()

    def close(self):
        self.heal()
        for listener in self._listeners:
            listener.shutdown(socket.SHUT_RDWR)

    def _hold(self):
        if not self._whole.is_set():
            self.has_held = True
            self._whole.wait()

    def _accept(self, listener, port):
        with listener, contextlib.suppress(OSError):
            while True:
                _spawn(self._serve, listener.accept()[0], port)

    def _connect(self, port):
        return socket.create_connection(("127.0.0.1", port))

    def _serve(self, near, port):
        self._hold()
        with near, contextlib.suppress(OSError), self._connect(port) as far:
            for side in (near, far):
                side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            back = _spawn(self._forward, far, near)
            self._forward(near, far, is_outbound=True)
            back.join()

    def _requests(self, source):
        return _chunks(source)

    def _responses(self, source):
        return _chunks(source)

    def _forward(self, source, target, is_outbound=False):
        with contextlib.suppress(OSError):
            for chunk in self._requests(source) if is_outbound else self._responses(source):
                if is_outbound and (on_sent := self.on_sent):
                    on_sent(chunk)
                self._hold()
                if rewrite := self.rewrite:
                    chunk = chunk.replace(*rewrite)
                if rate := self.bytes_per_s:
                    self.throttled_bytes += len(chunk)
                    time.sleep(len(chunk) / rate)
                # A target that is gone must not stall the source, whose other direction may still have data to deliver.
                with contextlib.suppress(OSError):
                    target.sendall(chunk)
        self._hold()
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_WR)


class NatsLink(Link):
    """Passes only whole messages to the servers, and can hold some while the others go on."""

    def __init__(self, ports):
        self._selects, self._released = None, threading.Event()
        super().__init__(ports)

    def hold(self, selects):
        """Sets the predicate for further messages."""
        self._selects = selects

    def release(self):
        """Holds no more, and delivers the held messages of each connection once its client has gone."""
        self._selects, released, self._released = None, self._released, threading.Event()
        released.set()

    def close(self):
        self.release()
        super().close()

    def _requests(self, source):
        held, rest = [], b""
        for chunk in _chunks(source):
            (messages, rest), passed = _split_messages(rest + chunk), []
            for message in messages:
                if (selects := self._selects) and selects(message):
                    held.append((self._released, message))
                else:
                    passed.append(message)
            yield b"".join(passed)
        for released, message in held:
            released.wait()
            yield message


def _split_messages(data):
    """Returns the whole commands of a NATS client, and the bytes after them."""
    messages, start = [], 0
    while (end := data.find(b"\n", start) + 1) > 0:
        if data.startswith((b"PUB ", b"HPUB "), start):
            end += int(data[start:end].split()[-1]) + 2
        if end > len(data):
            break
        messages.append(data[start:end])
        start = end
    return messages, data[start:]


def _chunks(source):
    with contextlib.suppress(OSError):
        while chunk := source.recv(1 << 16):
            yield chunk


class TlsProxy:
    def __init__(self, port, cert, key):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(cert, key)
        self._target, self._loop = port, asyncio.new_event_loop()
        server = self._loop.run_until_complete(asyncio.start_server(self._serve, "127.0.0.1", 0, ssl=context))
        self.port = server.sockets[0].getsockname()[1]
        _spawn(self._loop.run_forever)

    def close(self):
        self._loop.call_soon_threadsafe(self._loop.stop)

    async def _serve(self, near_in, near_out):
        far_in, far_out = await asyncio.open_connection("127.0.0.1", self._target)
        await asyncio.gather(self._forward(near_in, far_out), self._forward(far_in, near_out))

    async def _forward(self, source, target):
        with contextlib.suppress(OSError), contextlib.closing(target):
            while chunk := await source.read(1 << 16):
                target.write(chunk)
                await target.drain()


def _spawn(function, *arguments):
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread
