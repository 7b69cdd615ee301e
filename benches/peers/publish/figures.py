"""Reads the figures from the Markdown tables that run.sh prints."""

from dataclasses import dataclass
from typing import NamedTuple

TIME_UNITS = {"ns": 1.0, "us": 1e3, "ms": 1e6, "s": 1e9}
RATE_UNITS = {"": 1.0, "k": 1e3, "M": 1e6, "G": 1e9}
UNITS = TIME_UNITS | RATE_UNITS

Row = dict[str, str]


@dataclass(frozen=True, order=True)
class Value:
    """A time in nanoseconds or a rate per second, and the text from which it was read."""

    amount: float
    number: str
    unit: str

    @staticmethod
    def parse(text: str, default_unit: str = "") -> Value:
        number, _, unit = text.strip("*").removesuffix(" msg/s").partition(" ")
        unit = unit or default_unit
        return Value(float(number.replace(",", "")) * UNITS[unit], number, unit)

    def __str__(self) -> str:
        return f"{self.number} {self.unit}".strip()


@dataclass(frozen=True)
class Figure:
    """The median of all rounds, and their range."""

    median: Value
    lowest: Value
    highest: Value

    @staticmethod
    def parse(median: str, spread: str) -> Figure:
        low, _, high = spread.strip("*").partition("-")
        highest = Value.parse(high or low)
        lowest = Value.parse(low, highest.unit)
        # A range states a shared unit only once, but a rate below 1,000 has no unit at all.
        return Figure(Value.parse(median), lowest if lowest <= highest else Value.parse(low), highest)

    def is_time(self) -> bool:
        return self.median.unit in TIME_UNITS

    def leads(self, other: Figure) -> bool:
        """Returns whether every round was better than every round of `other`."""
        lower, higher = (self, other) if self.is_time() else (other, self)
        return lower.highest.amount < higher.lowest.amount

    def spread(self) -> str:
        if self.lowest == self.highest:
            return str(self.lowest)
        return f"{self.lowest.number if self.lowest.unit == self.highest.unit else self.lowest}-{self.highest}"


class Pair(NamedTuple):
    """The figures of one scene, in which Pelton and its peer took turns."""

    pelton: Figure
    peer: Figure

    def cost(self) -> float:
        """Returns the factor by which Pelton's median is worse than its peer's."""
        ratio = self.pelton.median.amount / self.peer.median.amount
        return ratio if self.pelton.is_time() else 1 / ratio


def tables(output: str) -> list[list[Row]]:
    """Returns the rows of each table, by the names of their columns."""
    found: list[list[Row]] = []
    for paragraph in output.split("\n\n"):
        lines = [[cell.strip() for cell in line.split("|")[1:-1]] for line in paragraph.splitlines() if line.startswith("|")]
        if lines:
            # The busy columns of the systems have their prefix only on the first.
            names = [f"{name} 2" if name in lines[0][:index] else name for index, name in enumerate(lines[0])]
            found.append([dict(zip(names, line, strict=True)) for line in lines[2:]])
    return found


def scenes(output: str) -> dict[tuple[str, str], Pair]:
    """Returns Pelton's figure and its peer's, by the names of the scene and of the figure."""
    return {
        (row["Scene"], row["Figure"]): Pair(
            Figure.parse(row["Pelton"], row["Pelton range"]),
            Figure.parse(row["Peer"], row["Peer range"]),
        )
        for row in tables(output)[0]
        if row["Figure"] in ("p50", "p99", "CPU each", "rate") and row["Pelton range"] and row["Peer range"]
    }


def host(output: str) -> str:
    return next(line.removeprefix("Host: ") for line in output.splitlines() if line.startswith("Host: "))
