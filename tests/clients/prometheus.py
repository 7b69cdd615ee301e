"""Runs promtool, and the queries of the dashboard and the alert rules on a real Prometheus.

That scrapes a busy server, and SERVICE, a program with an embedded engine.

prometheus.py URL ADMIN WORK SERVICE
"""

import contextlib
import json
import math
import os
import re
import subprocess
import sys
import time
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import urlencode, urlsplit
from urllib.request import Request, urlopen

import pulsar

URL, ADMIN, WORK, SERVICE = sys.argv[1:]
PACKAGING = Path(__file__).resolve().parents[2] / "packaging"
RULES = str(PACKAGING / "alerts.yml")
TOPIC = "persistent://public/default/t"
# The topic that the dashboard shows, by job.
TOPICS = {"pelton": TOPIC, "embedded": "t"}

# Pulsar's names break these conventions, and its dashboards depend on them.
PULSAR_LINT = re.compile(r'pulsar_\w+ .*("_total" suffix|"_count" suffix|"quantile" label|abbreviated units)')

# A series for each alert that a short run of a healthy server cannot raise. It turns bad after 30 minutes.
FAULTS = {
    "PeltonShardUnhealthy": ("pelton_shard_healthy", "1x30 0x30"),
    "PeltonFailures": ("pelton_failures_total", "3x30 3+1x30"),
    "PeltonSubscriptionThrottled": ("pelton_subscription_dispatch_throttled_seconds_total", "0+6x30 180+60x30"),
    "PeltonSubscriptionLate": ("pelton_subscription_oldest_due_age_seconds", "5x30 60+60x30"),
    "PeltonDeadLetters": ("pelton_subscription_dead_letters_total", "3x30 3+1x30"),
    "PeltonShardsUnserved": ("pelton_cluster_unserved_shards", "0x30 2x30"),
    "PeltonJetStreamFull": ("pelton_cluster_jetstream_refusals_total", "3x30 3+1x30"),
    "PeltonObjectStoreFailing": ("pelton_cluster_object_store_failing", "0x30 1x30"),
    "PeltonNatsFailing": ("pelton_cluster_nats_failing", "0x30 1x30"),
    "PeltonShardFailed": ("pelton_cluster_shard_failures_total", "3x30 3+1x30"),
}
KEY_RATE = ("PeltonSubscriptionThrottled", ("pelton_subscription_key_throttled_seconds_total", "0+6x30 180+60x30"))
# The alerts that also fire for a counter which is above zero in the first scrape of a target.
FROM_THE_START = ("PeltonFailures", "PeltonDeadLetters")


def fetch(url, body=None):
    with urlopen(Request(url, body and json.dumps(body).encode()), timeout=60) as response:
        return response.read().decode()


def write(name, document):
    """Writes JSON, which is also YAML."""
    path = Path(WORK, name)
    path.write_text(json.dumps(document))
    return path


class Traffic:
    """A topic with a healthy, a throttled and a stuck subscription."""

    def __init__(self):
        self.client = pulsar.Client(URL, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
        self.stuck = self.client.subscribe(TOPIC, "stuck", consumer_name='a "b" \\ é', receiver_queue_size=5)
        self.consumers = [self.client.subscribe(TOPIC, name) for name in ("healthy", "throttled")]
        self.producer = self.client.create_producer(TOPIC)
        path = TOPIC.replace("://", "/")
        fetch(f"{ADMIN}/admin/v2/{path}/subscription/throttled/dispatchRate", {"dispatchThrottlingRateInMsg": 2})

    def until(self, what, probe, *arguments):
        """Sends and receives until the probe returns something."""
        deadline = time.monotonic() + 120
        while not (found := probe(*arguments)):
            assert time.monotonic() < deadline, f"timed out: {what}"
            for _ in range(10):
                self.producer.send(bytes(200))
            for consumer in self.consumers:
                with contextlib.suppress(pulsar.Timeout):
                    while True:
                        consumer.acknowledge(consumer.receive(50))
        print("ok  ", what, flush=True)
        return found


@contextlib.contextmanager
def embedded_service():
    """Yields the address of its metrics."""
    with subprocess.Popen([SERVICE], stdout=subprocess.PIPE, text=True) as process:
        try:
            address = process.stdout.readline().strip()
            assert address, "the service did not start"
            yield address
        finally:
            process.kill()


class Prometheus:
    def __init__(self, service):
        # Here a stuck subscription fires after seconds. check_rules tests the shipped times.
        rules = Path(WORK, "alerts.yml")
        rules.write_text(Path(RULES).read_text().replace("for: 5m", "for: 10s"))
        target = {"metrics_path": "/metrics", "static_configs": [{"targets": [urlsplit(ADMIN).netloc]}]}
        config = {
            "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
            "rule_files": [str(rules)],
            "scrape_configs": [
                {"job_name": "pelton", **target},
                {"job_name": "broker", "params": {"splitCounts": ["true"]}, **target},
                {"job_name": "embedded", "static_configs": [{"targets": [service]}]},
            ],
        }
        flags = [f"--config.file={write('prometheus.yml', config)}", f"--storage.tsdb.path={WORK}/tsdb"]
        self.log = Path(WORK, "prometheus.log")
        with self.log.open("w") as log:
            self.process = subprocess.Popen(["prometheus", "--web.listen-address=127.0.0.1:0", *flags], stderr=log)

    def close(self):
        self.process.kill()
        self.process.wait()

    def address(self):
        log = self.log.read_text()
        assert self.process.poll() is None, log
        found = re.search(r"address=(127\.0\.0\.1:[1-9]\d*)", log)
        return found and "Server is ready" in log and found[1]

    def query(self, query):
        try:
            response = fetch(f"http://{self.address()}/api/v1/query?{urlencode({'query': query})}")
        except HTTPError as error:
            raise AssertionError(f"{query}: {error.read()}") from None
        return [it for it in json.loads(response)["data"]["result"] if math.isfinite(float(it["value"][1]))]

    def labels(self, query, label):
        return {it["metric"].get(label) for it in self.query(query)} - {None}

    def selects(self, query, *subscriptions):
        return self.labels(query, "subscription") == set(subscriptions)


def check_rules():
    def firing(minutes, alerts):
        samples = [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in alerts]
        return {"expr": 'sum by (alertname) (ALERTS{alertstate="firing"})', "eval_time": minutes, "exp_samples": samples}

    tests = [
        {
            "interval": "1m",
            "input_series": [{"series": series, "values": values}],
            "promql_expr_test": [firing("30m", []), firing("60m", [alert])],
        }
        for alert, (series, values) in [*FAULTS.items(), KEY_RATE]
    ]
    # An embedded engine with a steady backlog, whose acks stop after 30 minutes.
    stuck = {"pulsar_subscription_back_log_no_delayed": "5x60", "pelton_subscription_acked_messages_total": "0+9x30 270x29"}
    tests.append(
        {
            "interval": "1m",
            "input_series": [{"series": series, "values": values} for series, values in stuck.items()],
            "promql_expr_test": [firing("30m", []), firing("35m", []), firing("38m", ["PeltonSubscriptionStuck"])],
        }
    )
    for alert in FROM_THE_START:
        series = FAULTS[alert][0]
        tests += [
            {
                "interval": "1m",
                "input_series": [{"series": series, "values": f"_x30 {value}x30"}],
                "promql_expr_test": [firing("32m", alerts), firing("45m", [])],
            }
            for value, alerts in ((1, [alert]), (0, []))
        ]
    shipped = set(re.findall(r"alert: (\w+)", Path(RULES).read_text()))
    assert shipped == {*FAULTS, "PeltonSubscriptionStuck"}, f"an alert has no test in which it fires: {shipped}"
    subprocess.run(["promtool", "check", "rules", RULES], check=True)
    subprocess.run(["promtool", "test", "rules", write("tests.yml", {"rule_files": [RULES], "tests": tests})], check=True)


def check_page(url):
    page = fetch(url)
    result = subprocess.run(["promtool", "check", "metrics"], input=page, capture_output=True, text=True, check=False)
    remarks = (result.stdout + result.stderr).splitlines()
    others = [it for it in remarks if not PULSAR_LINT.match(it)]
    # Status 3 means that the page is valid but has lints.
    assert result.returncode in (0, 3) and not others, (result.returncode, others)
    print(f"ok   promtool parses {url}, with {len(remarks)} lints about Pulsar's names", flush=True)


def check_dashboard(traffic, prometheus, job):
    print(f"--- job {job}")
    text = (PACKAGING / "dashboard.json").read_text()
    dashboard = json.loads(text.replace("$job", job).replace("$topic", TOPICS[job]).replace("$__rate_interval", "15s"))
    for variable in dashboard["templating"]["list"]:
        if variable["type"] == "query":
            query, label = re.fullmatch(r"label_values\((.+), (\w+)\)", variable["query"]).groups()
            traffic.until(f"variable {label}", prometheus.labels, query, label)
    queries = {it["title"]: [target["expr"] for target in it["targets"]] for it in dashboard["panels"]}
    if job != "embedded":
        # Only a consumer of the library can ask for these histograms.
        del queries["Latency by subscription, p50"], queries["Latency by subscription, p99"]
    for title, own in queries.items():
        for query in own:
            traffic.until(f"panel {title}", prometheus.query, query)
    for title, name in ("Stuck subscriptions", "stuck"), ("Why they are stuck", "stuck"), ("Time throttled", "throttled"):
        traffic.until(f"{title} shows only {name}", prometheus.selects, queries[title][0], name)


def check_alert(traffic, prometheus, job, *stuck):
    labels = f'alertname="PeltonSubscriptionStuck", job="{job}"'
    traffic.until(f"the alert is raised only for {stuck}", prometheus.selects, f"ALERTS{{{labels}}}", *stuck)
    fired = f'max_over_time(ALERTS{{{labels}, alertstate="firing"}}[1h])'
    traffic.until("it fires, and never has for another", prometheus.selects, fired, *stuck)


def check_pulsar_series(traffic, prometheus):
    labels = 'job="broker", cluster="pelton", namespace="public/default"'
    for query in (
        f"sum(pulsar_topics_count{{{labels}}}) == 1",
        f'sum(pulsar_consumers_count{{{labels}, topic="{TOPIC}"}}) == 3',
        "count(sum by (job) (pulsar_consumers_count) == 3) == 2",
        f'pulsar_entry_size_le_512{{{labels}, topic="{TOPIC}"}} == pulsar_storage_write_latency_count',
        'pulsar_broker_publish_latency{quantile="1.0"} > 0',
    ):
        traffic.until(query, prometheus.query, query)


def main():
    check_rules()
    traffic = Traffic()
    with embedded_service() as service, contextlib.closing(Prometheus(service)) as prometheus:
        traffic.until("Prometheus is ready", prometheus.address)
        check_dashboard(traffic, prometheus, "pelton")
        check_alert(traffic, prometheus, "pelton", "stuck")
        check_pulsar_series(traffic, prometheus)
        check_dashboard(traffic, prometheus, "embedded")
        check_alert(traffic, prometheus, "embedded", "stuck", "hung_consumer", "hung_worker")
        check_page(f"http://{service}/metrics")
    check_page(f"{ADMIN}/metrics")
    check_page(f"{ADMIN}/metrics?splitCounts=true")
    # The client can abort when the interpreter exits.
    os._exit(0)


main()
