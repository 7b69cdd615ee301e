"""Sends and receives through Python's ctypes."""

from ctypes import (
    CDLL,
    Structure,
    byref,
    c_char_p,
    c_size_t,
    c_uint64,
    c_void_p,
    string_at,
)

FOREVER = c_uint64(2**64 - 1)

lib = CDLL("libpelton.so.1")
lib.pelton_error_text.restype = c_char_p


class Message(Structure):
    _fields_ = (("data", c_void_p), ("size", c_size_t), ("missed", c_uint64), ("opaque", c_uint64 * 17))


def call(function, *arguments):
    error = c_void_p()
    if status := function(*arguments, byref(error)):
        text = lib.pelton_error_text(error).decode()
        lib.pelton_error_free(error)
        raise RuntimeError(status, text)


def opened(function, *arguments):
    handle = c_void_p()
    call(function, *arguments, byref(handle))
    return handle


def main():
    engine = opened(lib.pelton_engine_open, b"orders.data", None)
    topic = opened(lib.pelton_topic_open, engine, b"orders", None)
    consumer = opened(lib.pelton_consumer_open, topic, b"billing", None)
    producer = opened(lib.pelton_producer_open, topic, None)

    call(lib.pelton_send, producer, b"espresso", c_size_t(8), FOREVER, None)
    message = Message()
    call(lib.pelton_recv, consumer, FOREVER, byref(message))
    print("got", string_at(message.data, message.size).decode())
    lib.pelton_ack(byref(message))

    lib.pelton_producer_close(producer)
    lib.pelton_consumer_close(consumer)
    lib.pelton_topic_close(topic)
    lib.pelton_engine_close(engine)


if __name__ == "__main__":
    main()
