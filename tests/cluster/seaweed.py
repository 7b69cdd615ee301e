"""SeaweedFS as an S3 server with one bucket."""

import re
import subprocess
from pathlib import Path

from processes import Process, environment, free_port
from waiting import NotYet, until

BUCKET, KEY, SECRET, REGION = "pelton", "test-key", "test-secret", "us-east-1"
PARTS = ("master", "volume", "filer", "s3")


class Seaweed(Process):
    def __init__(self, binary, work):
        ports = {f"{part}.port{kind}": free_port() for part in PARTS for kind in ("", ".grpc")}
        self.port = ports["s3.port"]
        self._url = f"http://127.0.0.1:{self.port}"
        self.client_env = {
            "AWS_ENDPOINT": self._url,
            "AWS_ALLOW_HTTP": "true",
            "AWS_ACCESS_KEY_ID": KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_REGION": REGION,
        }
        # SeaweedFS has no flag for where these go, and leaves them behind.
        self._sockets = [Path(f"/tmp/seaweedfs-{part}-grpc-{ports[part + '.port.grpc']}.sock") for part in PARTS]
        data = work / "seaweed"
        data.mkdir()
        flags = ports | {
            "dir": data,
            "ip": "127.0.0.1",
            "ip.bind": "127.0.0.1",
            "master.telemetry": "false",
            "master.peers": "none",
            "master.volumeSizeLimitMB": 1024,
            "volume.max": 64,
            "filer.localSocket": "filer.sock",
            "s3": "true",
            "s3.localSocket": "s3.sock",
            "s3.port.iceberg": 0,
        }
        command = [binary, "-logtostderr", "server", *(f"-{flag}={value}" for flag, value in flags.items())]
        super().__init__(work / "seaweed.log", command, self.client_env | {"HOME": str(data)})

    def wait_ready(self):
        """Until an object can be stored and read."""

        def stores():
            self.assert_running()
            if f"<Name>{BUCKET}</Name>" not in self._s3(""):
                self._s3(BUCKET, "-X", "PUT")
            self._s3(f"{BUCKET}/probe", "-X", "PUT", "-H", "Content-Type: text/plain", "--data-binary", "ready")
            return self._s3(f"{BUCKET}/probe") == "ready"

        # A new server takes its first object at once, and the next only some 15 s after its start.
        for _ in range(2):
            until("SeaweedFS stores an object", stores)

    def delete_bucket(self):
        until("the bucket is deleted", lambda: self._s3(BUCKET, "-X", "DELETE") == "")

    def remove_sockets(self):
        for path in self._sockets:
            path.unlink(missing_ok=True)

    def url(self, prefix):
        return f"s3://{BUCKET}/{prefix}"

    def objects(self, prefix):
        """The first 1,000 names below the prefix."""
        return set(re.findall("<Key>(.*?)</Key>", self._s3(f"{BUCKET}?list-type=2&prefix={prefix}%2F")))

    def get(self, name: str) -> bytes:
        return until(f"{name} is read", lambda: self._exchange(f"{BUCKET}/{name}", []))

    def put(self, name: str, data: bytes) -> None:
        arguments = ["-X", "PUT", "-H", "Content-Type: application/octet-stream", "--data-binary", "@-"]
        until(f"{name} is stored", lambda: self._exchange(f"{BUCKET}/{name}", arguments, data) == b"")

    def _s3(self, path, *arguments):
        return self._exchange(path, list(arguments)).decode()

    def _exchange(self, path: str, arguments: list[str], data: bytes = b"") -> bytes:
        signed = ["--aws-sigv4", f"aws:amz:{REGION}:s3", "--user", f"{KEY}:{SECRET}"]
        signed += ["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
        command = ["curl", "-q", "-sSf", "--max-time", "5", *signed, *arguments, f"{self._url}/{path}"]
        done = subprocess.run(command, env=environment({}), input=data, capture_output=True, check=False)
        if done.returncode:
            raise NotYet(f"S3 /{path}: {done.stderr.decode().strip()}")
        return done.stdout
