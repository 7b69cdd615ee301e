"""Calls every function of a header with null for each pointer that it needs.

Usage: nulls.py HEADER
"""

import re
import sys
from ctypes import byref, c_size_t, c_uint64, c_void_p
from pathlib import Path

from with_ctypes import FOREVER, Message, call, lib, opened

INVALID = 4
OPTIONAL = re.compile(
    r".* (error|options|attributes|context|outcome|retried)"
    r"|pelton_topic_retry_now (key|position)|pelton_topic_peek (key|from)|pelton_topic_set_key_rate rate"
    r"|pelton_topic_.*_dead_letters (key|position|from)|pelton_topic_(return|discard)_dead_letters count"
    r"|pelton_(send.*|claim_commit) receipt|.*(receipt|store).* position|pelton_message_drop message"
)


def zeroed():
    return (c_uint64 * 64)()


engine = opened(lib.pelton_engine_open_in_memory, None)
topic = opened(lib.pelton_topic_open, engine, b"orders", None)
consumer = opened(lib.pelton_consumer_open, topic, b"billing", None)
producer = opened(lib.pelton_producer_open, topic, None)
notifier = opened(lib.pelton_notifier_open)
receipt, message = zeroed(), Message()
call(lib.pelton_send, producer, b"x", c_size_t(1), FOREVER, receipt)
call(lib.pelton_recv, consumer, FOREVER, byref(message))
VALID = {
    "pelton_engine *": engine,
    "pelton_topic *": topic,
    "pelton_consumer *": consumer,
    "pelton_pool *": opened(lib.pelton_pool_open, topic, b"workers", None),
    "pelton_producer *": producer,
    "pelton_sender *": opened(lib.pelton_sender_open, topic, None),
    "pelton_partitioned_topic *": opened(lib.pelton_partitioned_topic_open, engine, b"parts", 2, None),
    "pelton_notifier *": notifier,
    "pelton_stop *": opened(lib.pelton_stop_open),
    "pelton_receipt *": receipt,
    "pelton_message *": byref(message),
    "pelton_server *": None,
    "char *": b"latest",
}


def argument(function, kind, name, null):
    if name == null or OPTIONAL.fullmatch(f"{function} {name}"):
        return None
    if name == "key_size" and OPTIONAL.fullmatch(f"{function} key"):
        return c_size_t(0)
    return VALID.get(kind, zeroed()) if "*" in kind else c_uint64(1)


header = Path(sys.argv[1]).read_text().replace("const ", "")
checked = 0
for result, function, text in re.findall(r"^(\w+) \*?(pelton_\w+)\(([^)]*)\);", header, re.MULTILINE):
    parameters = re.findall(r"(\w+ \**)(\w+)", text)
    for kind, null in parameters:
        if "*" not in kind or OPTIONAL.fullmatch(f"{function} {null}"):
            continue
        arguments = [argument(function, *it, null) for it in parameters]
        error = c_void_p()
        has_error = parameters[-1][1] == "error"
        if has_error:
            arguments[-1] = byref(error)
        status = lib[function](*arguments)
        cause = lib.pelton_error_text(error).decode()
        assert result != "pelton_status" or status == INVALID, (function, null, status, cause)
        assert not has_error or cause == f"`{null}` is null", (function, null, cause)
        checked += 1
        # The other arguments are checked only with a server, which not every build has.
        if kind == "pelton_server *":
            break

assert checked > 100, checked
assert lib.pelton_notifier_fd(None) == -1
assert lib.pelton_ack(byref(message)) == 0
assert not any(Path().iterdir())
lib.pelton_engine_close(engine)
