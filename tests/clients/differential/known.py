"""The accepted differences. docs/internals/SERVER.md gives the reason for each name.

A pattern matches the end of `STEP (FACTS) .FIELD: PULSAR != PELTON`.
"""
import re
from pathlib import Path


class Final(str):
    """A pattern after which the servers have different states."""


RULES = {
    "invalid-value": [
        r"PUT \S+/partitions 0 .*status: 406 != (409|412)",
        r"POST \S+/partitions \d \(partitioned\) .status: 422 != 412",
        r"POST \S+/retention .*status: 400 != 412",
        Final(r'Strategy "OTHER" .status: 204 != 412'),
    ],
    "two-refusals": [r'maxProducersPerTopic.* name-taken\) .status: "ProducerBusy" != "ProducerFenced"'],
    "absent-grant": [r"DELETE \S+://\S+/permissions/r .*status: 204 != 412"],
    "no-such-entry": [r"/(messageid/\d+|examinemessage\S+Position=2) .*status: 200 != 404"],
    "peek": [r"/subscription/missing/position/1 .status: 200 != 404"],
    "nothing-to-expire": [r"/expireMessages/9 .*status: 409 != 204", r'\.subscriptions\.[ab]\.lastExpireTimestamp: "set" != 0'],
    "cluster-lists": [r"clusters/(other/failureDomains .status: 200 != 404|standalone/namespaceIsolationPolicies .status: 404 != 200)"],
    "applied": [
        r"/(maxSubscriptionsPerTopic|maxConsumersPerSubscription|publishRate)\?applied=true (.status: 204 != 200|.body: null != .*)",
        r'\.schema_compatibility_strategy: "UNDEFINED" != "(BACKWARD|ALWAYS_INCOMPATIBLE)"',
    ],
    "defaults": [r"applied=true .body.(ratePeriodInSecond: 1 != 0|managedLedgerMaxMarkDeleteRate: 1.0 != 0.0)"],
    "counts-messages": [
        r"\(batches\) \S+\.(msgBacklog|msgBacklogNoDelayed|totalMsgExpired): [1-9]\d* != [1-9]\d*",
        r"\(skipped-batches\) \S+\.markDeletePosition: 2 != 1",
    ],
    "batch-of-one": [r"/lastMessageId \(batches\) .body.batchIndex: 0 != -1"],
    "batch-acks": [r'receive after mixed acks .body: \["2", "3"\] != \["3"\]'],
    "producer-order": [r"\.acrossProducers: .*"],
    "key-owners": [
        r"\(key-owners\) \S+\.consumers\.\w\.(msgOutCounter|unackedMessages|availablePermits): .*",
        r"\.keyHashRangeArrays: \[\[.* != \[\[.*",
    ],
    "history": [
        r"nacked-earlier\) .body.redeliveries.m\d+: [01] != [1-9]",
        r'\.subscriptions\.\w\.last(Acked|Consumed|ConsumedFlow|MarkDeleteAdvanced)Timestamp: 0 != "set"',
    ],
    "partition-totals": [
        r"/partitioned-stats.* .body.publishers.(None: .* != null|p\d?: null != .*|count: 1 != 2)",
        r'/partitioned-stats.* .body.subscriptions\S+Timestamp: 0 != "set"',
    ],
    "compaction": [
        r"\.cursors\.__compaction\.(markDeletePosition: 5 != 2|totalNonContiguous\w+: 0 != 1)",
        r"GET \S+/compaction \(partitioned\) .status: 404 != 200 .*",
    ],
    "non-persistent-state": [
        r'GET non-persistent.*(TimeStamp: 0 != "set"|TimeInBacklogs?: 0 != -1)',
        r"GET non-persistent/T/ns .* != .*-partition-.*",
        r'GET non-persistent\S+/permissions .*\.r: \["produce"\] != null',
        Final(r"DELETE non-persistent\S+/subscription/.*status: 204 != 412"),
        Final(r'subscribe \w+ non-persistent.*maxSubscriptionsPerTopic.*status: "(ok|ConsumerBusy)" != "NotAllowedError"'),
    ],
    "non-persistent-receipt": [r"send non-persistent.* .body.m\d+.stored: true != false"],
    "compatibility-test": [
        r'/compatibility .*status: (202 != 200|500 != 200 {"compatibility": false.*)',
        r"/compatibility .* registered\) .status: 500 != 200 .*",
    ],
    "consumer-schema": [Final(r'subscribe .*\((ALWAYS_INCOMPATIBLE .* registered|FULL_TRANSITIVE \w+ \w+)\) .status: "IncompatibleSchema" != "ok"')],
    "schema-deletion": [r"DELETE schemas/\S+ .body.version: .*", r"/schema/1 \(after-deletion\) .status: 404 != 200 .*"],
    "schema-layout": [r"\(other-layout\) .body.version: -1 != 0"],
}


def rule_for(line):
    """Returns the name and the pattern that accept a difference, or None."""
    return next(((name, it) for name, patterns in RULES.items() for it in patterns if re.search(f"(?:{it})$", line)), None)


def check_documented():
    page = (Path(__file__).parents[3] / "docs/internals/SERVER.md").read_text()
    listed = set(re.findall(r"^\| `([a-z-]+)` \|", page.partition("## Differential test")[2], re.MULTILINE))
    assert listed == RULES.keys(), f"the rules and docs/internals/SERVER.md differ in {listed ^ RULES.keys()}"
