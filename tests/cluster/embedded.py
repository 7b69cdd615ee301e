"""Two programs that embed the library as an active/standby pair."""

import json
import re
import signal

from node import binary
from processes import Process
from waiting import until


def pair(cluster):
    first, second = (Member(cluster, name) for name in ("first", "second"))
    first.start()
    first.wait_for("receipt 100\n")
    first.wait_for("health: Ok")
    second.start()
    second.wait_for("standby: NotOwner")

    first.signal(signal.SIGSTOP)
    takes_over(second, first)
    first.signal(signal.SIGCONT)
    first.wait_for("deposed: Fenced")
    assert set(first.receipts()).isdisjoint(second.receipts()), "both have a receipt for one number"

    second.stop_file.touch()
    assert second.wait() == 0, second.output()[-1500:]
    assert takes_over(first, second, tenure=2) == max(second.receipts()) + 1

    first.kill()
    second.stop_file.unlink()
    second.start()
    takes_over(second, first)


def takes_over(new, old, tenure=1):
    """Returns the number of messages that `new` has found, which it has checked to be in sequence."""

    def found():
        new.assert_running()
        counts = re.findall(r"active with (\d+)\n", new.output())
        return len(counts) == tenure and counts[-1]

    count = int(until(f"{new.name} is active", found))
    assert count > max(old.receipts()), f"{new.name} has {count} messages, and {old.name} more receipts"
    new.wait_for(f"receipt {count + 100}\n")
    return count


def pair_atomic(cluster):
    """A bank changes hands after a pause, a clean exit and two kills. Each new owner audits it."""
    first, second = (Member(cluster, name, "bank") for name in ("first", "second"))
    first.start()
    job = opens_bank(first, second, takeovers=0)
    second.start()
    second.wait_for("standby: NotOwner")

    first.signal(signal.SIGSTOP)
    assert opens_bank(second, first, takeovers=1) == job
    first.signal(signal.SIGCONT)
    first.wait_for("deposed: Fenced")
    assert set(posted(first.output())).isdisjoint(posted(second.output())), "both have posted one transfer"

    second.stop_file.touch()
    assert second.wait() == 0, second.output()[-1500:]
    assert opens_bank(first, second, takeovers=2, tenure=2) == job
    second.stop_file.unlink()

    for takeovers, (new, old) in enumerate([(second, first), (first, second)], 3):
        old.kill()
        new.start()
        assert opens_bank(new, old, takeovers) == job


def opens_bank(new, old, takeovers, tenure=1):
    """Checks the report of `new` once it is under load. Returns the position that it has found for a message id."""

    def under_load():
        new.assert_running()
        tenures = new.output().split("audited ")
        return len(tenures) > tenure and len(posted(tenures[tenure])) >= 20 and tenures[tenure]

    report = json.loads(until(f"{new.name} posts transfers", under_load).splitlines()[0])
    receipts = posted(old.output()) if takeovers else []
    lost = [number for number in receipts if number >= report["ordered"] or number in report["unposted"]]
    assert not lost, f"{old.name} has receipts for {lost}"
    assert (report["nacks"], report["is_duplicate"]) == (takeovers, takeovers > 0), report
    return report["position"]


def posted(output):
    return [int(number) for number in re.findall(r"posted (\d+)\n", output)]


class Member(Process):
    def __init__(self, cluster, name, *mode):
        self.stop_file = cluster.work / f"{name}.stop"
        where = [cluster.name, cluster.infra.jetstream.urls, cluster.infra.s3.url(cluster.name)]
        command = [binary().parent / "examples/pair_member", *where, self.stop_file, *mode]
        super().__init__(cluster.work / f"{name}.log", command, cluster.infra.s3.client_env)
        cluster.adopt(self)

    def wait_for(self, text):
        until(f"{self.name} prints {text!r}", lambda: self.assert_running() or text in self.output())

    def receipts(self):
        return [int(number) for number in re.findall(r"receipt (\d+)\n", self.output())]
