"""Copies all that a stopped cluster has in NATS and S3 to an archive, and back."""

import base64
import io
import json
import tarfile
from collections.abc import Iterator
from pathlib import Path

from infra import Infra
from jetstream import JetStream

# The contents of an archive, by path.
Files = dict[str, bytes]


def dump(infra: Infra, cluster_name: str) -> Files:
    files = {f"objects/{name}": infra.s3.get(name) for name in infra.s3.objects(cluster_name)}
    for stream in infra.jetstream.call("STREAM.NAMES")["streams"]:
        if stream.removeprefix("KV_").startswith(f"{cluster_name}-"):
            files |= _dump_stream(infra.jetstream, stream)
    return files


def _dump_stream(jetstream: JetStream, stream: str) -> Iterator[tuple[str, bytes]]:
    info = jetstream.call(f"STREAM.INFO.{stream}")
    # NATS keeps its own version there.
    info["config"].pop("metadata", None)
    yield f"streams/{stream}.json", json.dumps(info["config"], indent=1).encode()
    sequence = 0
    for _ in range(info["state"]["messages"]):
        message = jetstream.call(f"STREAM.MSG.GET.{stream}", {"seq": sequence + 1, "next_by_subj": ">"})["message"]
        sequence = message["seq"]
        yield f"streams/{stream}/{sequence:06}@{message['subject']}", base64.b64decode(message.get("data", ""))


def load(infra: Infra, files: Files) -> None:
    """Messages keep their sequences, except that the gaps between a bucket's revisions close."""
    for name, data in below(files, "objects/").items():
        infra.s3.put(name, data)
    for name, config in below(files, "streams/").items():
        if "/" in name:
            continue
        stream = name.removesuffix(".json")
        messages = below(files, f"streams/{stream}/")
        first = int(min(messages).split("@")[0])
        infra.jetstream.call(f"STREAM.CREATE.{stream}", json.loads(config) | {"first_seq": first})
        for sequence, (message, data) in enumerate(messages.items(), first):
            stored = infra.jetstream.publish(message.split("@")[1], data, message_id=message)
            assert stored == sequence, f"{message} of {stream} got the sequence {stored}, not {sequence}"


def below(files: Files, prefix: str) -> Files:
    return {name.removeprefix(prefix): files[name] for name in sorted(files) if name.startswith(prefix)}


def pack(files: Files, path: Path) -> None:
    with tarfile.open(path, "w:gz") as archive:
        for name, data in sorted(files.items()):
            member = tarfile.TarInfo(name)
            member.size = len(data)
            archive.addfile(member, io.BytesIO(data))


def unpack(path: Path) -> Files:
    with tarfile.open(path) as archive:
        return {member.name: archive.extractfile(member).read() for member in archive}
