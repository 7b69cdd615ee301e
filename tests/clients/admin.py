"""What the admin interface says of a topic that a real client uses, and what its page shows of it.

    admin.py URL ADMIN [CHROMIUM]

With CHROMIUM, a browser to run without a screen, the page is opened in it and held to the statistics.
"""
import html.parser
import json
import os
import subprocess
import sys
import time
import urllib.request
import uuid

import pulsar

URL, ADMIN = sys.argv[1:3]
NAME = f"admin-{uuid.uuid4().hex[:8]}"
TOPIC = f"{ADMIN}/admin/v2/persistent/public/default/{NAME}"


def ask(method, url, body=None):
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, method=method)
    with urllib.request.urlopen(request, timeout=30) as answer:
        text = answer.read().decode()
    return json.loads(text) if text.startswith(("{", "[")) else text


def until(what, holds):
    """Waits until it holds: acks and grants are on their way when the client returns."""
    for _ in range(1_200):
        value = holds()
        if value:
            return value
        time.sleep(0.05)
    sys.exit(f"not so after 60 s: {what}: {value}")


def sub():
    return ask("GET", f"{TOPIC}/stats")["subscriptions"]["s"]


class Rows(html.parser.HTMLParser):
    """Texts of the cells of each row that is about a topic or subscription."""

    def __init__(self):
        super().__init__()
        self.rows, self.key, self.cell = {}, None, False

    def handle_starttag(self, tag, attrs):
        attrs = dict(attrs)
        if tag == "tr":
            self.key = (attrs.get("data-topic"), attrs.get("data-subscription"))
            self.rows[self.key] = []
        elif tag == "td":
            self.cell = True
            self.rows[self.key].append("")

    def handle_endtag(self, tag):
        if tag == "td":
            self.cell = False

    def handle_data(self, data):
        if self.cell:
            self.rows[self.key][-1] += data


def page(chromium):
    shown = subprocess.run(
        [chromium, "--headless", "--no-sandbox", "--disable-gpu", "--virtual-time-budget=5000", "--dump-dom", ADMIN],
        capture_output=True, text=True, timeout=120, check=True,
    ).stdout
    rows = Rows()
    rows.feed(shown)
    full = f"persistent://public/default/{NAME}"
    stats = ask("GET", f"{TOPIC}/stats")
    topic, subscription = rows.rows[full, None], rows.rows[full, "s"]
    of = stats["subscriptions"]["s"]
    number = lambda text: int(text.replace(",", ""))
    assert topic[1] == str(stats["pelton"]["shard"]), topic
    assert number(topic[2]) == len(stats["publishers"]) == 1, topic
    assert number(topic[3]) == stats["msgInCounter"] == 1500, topic
    assert subscription[1] == of["type"], subscription
    assert number(subscription[2]) == len(of["consumers"]) == 1, subscription
    assert number(subscription[3]) == of["msgBacklog"] == 1500, subscription
    assert number(subscription[4]) == of["unackedMessages"] == 5, subscription
    assert "must ask for" in subscription[6], subscription
    print("the page in a browser shows the statistics")


client = pulsar.Client(URL, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
consumer = client.subscribe(NAME, "s", pulsar.ConsumerType.Shared, receiver_queue_size=5)
producer = client.create_producer(NAME, block_if_queue_full=True)
for number in range(1500):
    producer.send_async(b"%d" % number, lambda *_: None)
producer.flush()
until("the consumer holds what it asked for", lambda: sub()["unackedMessages"] == 5)
assert sub()["msgBacklog"] == 1500 and sub()["consumers"][0]["availablePermits"] == 0, sub()
kinds = [reason["kind"] for reason in sub()["pelton"]["reasons"]]
assert "no_permits" in kinds, kinds
print("statistics count what a client did and say why it waits")
if len(sys.argv) > 3:
    page(sys.argv[3])

metrics = ask("GET", f"{ADMIN}/metrics")
labels = f'cluster="pelton",namespace="public/default",topic="persistent://public/default/{NAME}"'
for line in (f"pulsar_in_messages_total{{{labels}}} 1500", f'pulsar_subscription_back_log{{{labels},subscription="s"}} 1500'):
    assert line + "\n" in metrics, line
ask("POST", f"{TOPIC}/subscription/s/skip/5")
assert sub()["msgBacklog"] == 1495, sub()
ask("POST", f"{TOPIC}/subscription/s/skip_all")
assert sub()["msgBacklog"] == 0, sub()
try:
    ask("DELETE", TOPIC)
    sys.exit("a topic in use was deleted")
except urllib.error.HTTPError as error:
    assert error.code == 412, error
# A cap on what is unacked takes effect at once: 3 messages, whatever was asked for.
consumer.close()
ask("POST", f"{TOPIC}/maxUnackedMessagesOnConsumer", 3)
consumer = client.subscribe(NAME, "s", pulsar.ConsumerType.Shared, receiver_queue_size=100)
for number in range(10):
    producer.send(b"more")
until("the cap stops the consumer", lambda: sub()["consumers"][0]["blockedConsumerOnUnackedMsgs"])
assert sub()["unackedMessages"] == 3, sub()
print("metrics, skips and policies of a topic in use")
# At the quota the producer is closed, and comes again until there is room: nothing is lost or out of order.
consumer = client.subscribe(f"{NAME}-quota", "s")
producer = client.create_producer(f"{NAME}-quota", send_timeout_millis=0)
ask("POST", f"{TOPIC}-quota/backlogQuota", {"limitSize": 500})
for number in range(30):
    producer.send_async(b"%d" % number, lambda *_: None)
for number in range(30):
    message = consumer.receive(60_000)
    assert message.data() == b"%d" % number, (number, message.data())
    consumer.acknowledge(message)
# A dead letter of the engine says why it is one.
ask("POST", f"{TOPIC}-quota/deadLetter", {})
ask("POST", f"{TOPIC}-quota/deadlineAction", "deadLetter")
producer.send(b"late", properties={"PELTON_DEADLINE_MS": "5"})
letter = client.subscribe(f"{NAME}-quota-s-DLQ", "dlq", initial_position=pulsar.InitialPosition.Earliest).receive(60_000)
assert (letter.data(), letter.properties()["PELTON_REASON"]) == (b"late", "deadline"), letter.properties()
print("a backlog quota, and a dead letter")
client.close()
print("admin: all as it should be", flush=True)
os._exit(0)
