"""The status page in a browser, against a new server that real clients use.

page.py URL ADMIN CHROMIUM
"""

import json
import os
import re
import sys
import threading
import time
import urllib.request

import pulsar
from playwright.sync_api import expect, sync_playwright
from scenarios import Client, receive, until

URL, ADMIN, CHROMIUM = sys.argv[1:4]
TOPICS = f"{ADMIN}/admin/v2/persistent/public/default"
HOSTILE = "<img src=x onerror=alert(1)> & \"a+b\" #50% 'c'"
# The server measures rates over at least this time, from a sample that is at most that old.
RATE_SECONDS_MIN, SAMPLE_SECONDS_MAX = 0.5, 3
# When each round of `keep_busy` ended.
ROUNDS = []
READ_TABLE = """table => [...table.tBodies[0].rows].map(row => Object.fromEntries(
    [...row.cells].map((cell, at) => [table.tHead.rows[0].cells[at].textContent, cell.textContent])))"""


def ask(method, url, body=None):
    with urllib.request.urlopen(urllib.request.Request(url, body, method=method), timeout=60) as response:
        return json.loads(response.read() or "null")


def rows(page, table):
    """Returns the cells of each row by the title of their column."""
    return page.locator(f"#{table}").evaluate(READ_TABLE)


def row_of(page, table, topic):
    return next(row for row in rows(page, table) if row["Topic"] == topic)


def wait(page, what, holds):
    """Playwright runs the handlers of routes only during its own calls, so this does not use `time.sleep`."""
    until(what, holds, lambda seconds: page.wait_for_timeout(1000 * seconds))


def names(page, table, column=1):
    return page.locator(f"#{table} td:nth-child({column})")


def number(text):
    return int(re.sub(r"\D", "", text))


def legend(page, chart):
    return page.locator(f"#{chart} .legend span")


def fill(client, topic, subscription, messages):
    """Publishes to a consumer that takes five messages and acks none."""
    consumer = client.subscribe(topic, subscription, pulsar.ConsumerType.Shared, receiver_queue_size=5)
    producer = client.create_producer(topic, block_if_queue_full=True)
    for _ in range(messages):
        producer.send_async(b"m", lambda *_: None)
    producer.flush()
    return producer, consumer


def keep_busy(producer, consumers, stop):
    while not stop.wait(0.002):
        producer.send(b"m")
        for consumer in consumers:
            receive(consumer, 1)
        ROUNDS.append(time.monotonic())


def has_stalled(since):
    """Returns whether a rate can have been measured over a time without a whole round of `keep_busy`."""
    times = [since, *(at for at in ROUNDS if at > since), time.monotonic()]
    return len(times) < 3 or any(end - start >= RATE_SECONDS_MIN for start, end in zip(times, times[2:]))


def first_view_has_rates(page):
    def has_rates():
        began = time.monotonic()
        # Later responses are withheld, so that the page shows the first.
        page.route("**/pelton/overview*", lambda _: None)
        page.route("**/pelton/overview*", lambda route: route.continue_(), times=1)
        page.goto(ADMIN)
        expect(names(page, "topics")).to_have_count(20)
        busy = row_of(page, "topics", "busy")
        rates = [*legend(page, "rate").all_inner_texts(), busy["In msg/s"], busy["Out msg/s"]]
        page.goto("about:blank")
        page.unroute_all(behavior="ignoreErrors")
        if all(number(text) > 0 for text in rates):
            return True
        assert has_stalled(began), rates
        # A rate of 0 may have been right. Once the server's samples are too old, the next view is a first one again.
        time.sleep(SAMPLE_SECONDS_MAX)
        return False

    until("the first view has rates", has_rates)


def stuck_subscriptions_come_first(page):
    # On a slow host, `busy` can be stuck for a while too.
    def are_first():
        first = [(row["Topic"], row["State"]) for row in rows(page, "subscriptions")[:3]]
        return (
            page.inner_text("#stuck") == "2 stuck"
            and first == [("held", "stuck"), (HOSTILE, "stuck"), ("busy", "ok")]
            and names(page, "topics").all_inner_texts()[:3] == ["held", HOSTILE, "busy"]
        )

    page.goto(ADMIN)
    expect(page.locator("#stuck")).to_have_text("2 stuck")
    wait(page, "the two stuck subscriptions and their topics come first", are_first)


def charts_have_lines(page):
    for chart in ("rate", "backlog", "latency"):
        expect(page.locator(f"#{chart} path").last).to_have_attribute("d", re.compile(r"^M[\d.,]+h0.*L[\d.,]+"))
    expect(legend(page, "latency").last).to_have_text(re.compile(r"max [\d.]+ .?s"))
    assert number(legend(page, "backlog").inner_text()) >= 3501


def tables_show_the_statistics(page):
    stats = ask("GET", f"{TOPICS}/held/stats")
    of = stats["subscriptions"]["s"]
    topic, subscription = row_of(page, "topics", "held"), row_of(page, "subscriptions", "held")
    assert topic["Shard"] == str(stats["pelton"]["shard"]), topic
    assert number(topic["Producers"]) == len(stats["publishers"]) == 1, topic
    assert number(topic["Published"]) == stats["msgInCounter"] == 1500, topic
    assert subscription["Type"] == of["type"], subscription
    assert number(subscription["Consumers"]) == len(of["consumers"]) == 1, subscription
    assert number(subscription["Backlog"]) == of["msgBacklog"] == 1500, subscription
    assert number(subscription["Unacked"]) == of["unackedMessages"] == 5, subscription
    assert "must ask for" in subscription["Why it waits"], subscription
    assert page.locator("td.prose").first.bounding_box()["width"] >= 300


def search_finds_what_is_not_listed(page):
    page.fill("#search", "IDLE-partition-29")
    expect(names(page, "topics")).to_have_text(["idle-partition-29"])
    page.fill("#search", "no such name")
    expect(page.locator("#topics-note")).to_have_text("none found")
    page.fill("#search", "")
    page.click("#more")
    expect(names(page, "topics")).to_have_count(33)


def a_topic_has_its_own_view(page):
    page.locator("#topics a", has_text="held").click()
    expect(names(page, "topics")).to_have_text(["held"])
    page.reload()
    expect(page.locator("#topic-name")).to_have_text("persistent://public/default/held")
    expect(legend(page, "rate")).to_have_text(["in 0", "out 0"])
    expect(legend(page, "backlog")).to_have_text("messages 1,500")
    tables_show_the_statistics(page)
    page.go_back()
    expect(names(page, "topics")).to_have_count(20)


def latency_without_samples_is_blank(page):
    def remove_samples(route):
        overview = route.fetch(timeout=60_000).json()
        for shard in overview["shards"]:
            shard["endToEnd"] = {"count": 0, "p50Ns": None, "p99Ns": None, "maxNs": 0}
        route.fulfill(json=overview)

    page.route("**/pelton/overview*", remove_samples)
    expect(legend(page, "latency").last).to_have_text("max \N{EN DASH}")
    page.unroute_all(behavior="wait")


def names_stay_text(page):
    page.fill("#search", '& "A+B" #50%')
    expect(names(page, "topics")).to_have_text([HOSTILE])
    page.click("#topics a")
    expect(page.locator("#topic-name")).to_have_text(f"persistent://public/default/{HOSTILE}")
    expect(names(page, "subscriptions", column=2)).to_have_text([f"</script>{HOSTILE}" + r"\u{202e}\u{200b}"])
    expect(page.locator("img")).to_have_count(0)


def slow_and_failed_updates_are_retried_later(page):
    # Each update is withheld, so that the error stays until it has been seen.
    updates = []
    page.route("**/pelton/overview*", lambda route: updates.append((route, time.monotonic())))
    wait(page, "the page asks for an update", lambda: updates)
    time.sleep(1)
    failed = time.monotonic()
    updates.pop()[0].fulfill(status=503, json={"reason": HOSTILE})
    wait(page, "the page asks again", lambda: updates)
    retry, retried = updates.pop()
    assert retried - failed > 1.5
    expect(page.locator("#error")).to_be_visible()
    expect(page.locator("#error")).to_contain_text(HOSTILE)
    retry.continue_()
    expect(page.locator("#error")).to_be_hidden()
    page.unroute_all(behavior="ignoreErrors")


def main():
    client = Client(URL)
    ask("PUT", f"{TOPICS}/idle/partitions", b"30")
    held = [fill(client, "held", "s", 1500), fill(client, HOSTILE, f"</script>{HOSTILE}\u202e\u200b", 1)]
    stop = threading.Event()
    producer, behind = fill(client, "busy", "s", 2000)
    # A subscription keeps only a few latency samples. Behind a backlog, the next one can take minutes to be acked.
    consumers = [behind, client.subscribe("busy", "without-backlog")]
    faults = []
    threading.excepthook = lambda fault: (faults.append(fault), threading.__excepthook__(fault))
    load = threading.Thread(target=keep_busy, args=(producer, consumers, stop), daemon=True)
    load.start()
    expect.set_options(timeout=60_000)
    with sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path=CHROMIUM).new_page()
        page.set_default_timeout(60_000)
        page.on("pageerror", faults.append)
        page.on("dialog", lambda dialog: (faults.append(dialog), dialog.dismiss()))
        page.on("request", lambda request: request.url.startswith(ADMIN) or faults.append(request))
        for check in (
            first_view_has_rates,
            stuck_subscriptions_come_first,
            charts_have_lines,
            tables_show_the_statistics,
            search_finds_what_is_not_listed,
            a_topic_has_its_own_view,
            latency_without_samples_is_blank,
            names_stay_text,
            slow_and_failed_updates_are_retried_later,
        ):
            check(page)
            assert not faults, faults
            print(check.__name__.replace("_", " "), flush=True)
    stop.set()
    load.join()
    assert not faults, faults
    for producer, consumer in held:
        producer.close()
        consumer.close()
    client.close()


main()
# The client library may abort while the interpreter exits.
os._exit(0)
