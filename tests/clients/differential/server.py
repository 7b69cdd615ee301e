"""The connections of one sequence to one server."""
import json
from collections import defaultdict
from http.client import HTTPConnection
from queue import Queue

import pulsar

TIMEOUT = 60
# Pelton follows the escaping and the formats of the admin client that a request names.
HEADERS = {"Content-Type": "application/json", "User-Agent": "Pulsar-Java-v4.2.4"}


class Server:
    def __init__(self, url, admin):
        self.url, self.admin = url, admin.removeprefix("http://")
        self.client = pulsar.Client(url, operation_timeout_seconds=TIMEOUT,
                                    logger=pulsar.FileLogger(pulsar.LoggerLevel.Error, "/dev/null"))
        self.handles = {}
        """Open producers and consumers, by name."""
        self.ids = defaultdict(dict)
        """Message ids, by topic or partition and then by payload."""

    def http(self, method, path, body=None):
        """Returns the status, with the body of a success or the reason for a failure."""
        connection = HTTPConnection(self.admin, timeout=TIMEOUT)
        connection.request(method, "/admin/v2/" + path.replace("://", "/"), None if body is None else json.dumps(body), HEADERS)
        response = connection.getresponse()
        text = response.read().decode(errors="replace")
        connection.close()
        if response.status >= 300:
            return {"status": response.status, "reason": text[:200]}
        if position := response.getheader("X-Pulsar-Message-ID"):
            return {"status": response.status, "body": {"position": position}}
        return {"status": response.status, "body": json.loads(text or "null")}

    def produce(self, name, topic, **options):
        self.handles[name] = self.client.create_producer(topic, producer_name=name, **options)

    def subscribe(self, name, topic, subscription, kind="Exclusive", start="Earliest", **options):
        self.handles[name] = self.client.subscribe(
            topic, subscription, getattr(pulsar.ConsumerType, kind), consumer_name=name,
            initial_position=getattr(pulsar.InitialPosition, start), **options)

    def close(self, name):
        self.handles.pop(name).close()

    def send(self, messages):
        """Sends (producer, payload, options) without waiting in between, and returns the result of each."""
        receipts, results = Queue(), {}
        for name, payload, options in messages:
            self.handles[name].send_async(
                payload.encode(), lambda result, at, sent=(name, payload): receipts.put((*sent, result, at.serialize())), **options)
        for name in {it[0] for it in messages}:
            self.handles[name].flush()
        for _ in messages:
            name, payload, result, at = receipts.get(timeout=TIMEOUT)
            at = pulsar.MessageId.deserialize(at)
            results[payload] = {"result": str(result), "index": [at.partition(), at.batch_index()], "stored": at.entry_id() >= 0}
            if at.entry_id() >= 0:
                self.ids[self.handles[name].topic()][payload] = at
        return results

    def position(self, topic, payload):
        """Returns the id of a message's entry, as the admin API takes it."""
        at, partition = self.ids[topic][payload], topic.partition("-partition-")[2]
        return {"ledgerId": at.ledger_id(), "entryId": at.entry_id(), "partitionIndex": int(partition or -1)}

    def rank(self, topic, ledger, entry):
        """Counts the entries up to a position, which makes the positions of two servers comparable."""
        return sum(it <= (ledger, entry) for it in {(at.ledger_id(), at.entry_id()) for at in self.ids[topic].values()})
