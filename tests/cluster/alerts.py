"""Runs the shipped alert rules in promtool, on what the nodes have really reported."""

import json
import os
import re
import subprocess
from pathlib import Path

from cluster import Cluster

RULES = Path(__file__).resolve().parents[2] / "packaging/alerts.yml"
# Each scrape stands for this long, which outlasts the `for` and the range of every rule about a cluster.
MINUTES = 15


class Alert:
    """Scrapes all nodes now, at `on_fault` and at `check`."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self._cluster, self._name = cluster, name
        self._scrapes = [self._scrape()]

    def on_fault(self) -> None:
        self._scrapes.append(self._scrape())

    def check(self) -> None:
        """The alert must be silent before the fault, fire five minutes into it, and end after it."""
        before, during = self._scrapes
        scrapes = before, during, self._scrape()
        series = [
            {"series": name, "values": " ".join(it.get(name, "_") for it in scrapes for _ in range(MINUTES))}
            for name in during
        ]
        query = f'max(ALERTS{{alertname="{self._name}", alertstate="firing"}})'
        expected = {MINUTES - 1: [], MINUTES + 5: [{"labels": "{}", "value": 1}], 3 * MINUTES - 1: []}
        checks = [{"expr": query, "eval_time": f"{at}m", "exp_samples": it} for at, it in expected.items()]
        test = {"interval": "1m", "input_series": series, "promql_expr_test": checks}
        path = self._cluster.work / f"{self._name}.yml"
        path.write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
        command = [os.environ["PROMTOOL"], "test", "rules", str(path)]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        print(f"     {self._name} fires and ends in promtool")

    def _scrape(self) -> dict[str, str]:
        """Returns the values of the series that describe a whole node."""
        return {
            f'{name}{{instance="{node.name}"}}': value
            for node in self._cluster.nodes
            for name, value in re.findall(r"^(pelton_cluster_\w+) (\S+)$", node.call("GET", "/metrics").text, re.MULTILINE)
        }
