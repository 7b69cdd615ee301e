"""Arranges figures as the tables of the README and of BENCH.md."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from figures import Figure, scenes, tables


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    def line(cells: Sequence[str]) -> str:
        return "|" + "".join(f" {it} |" if it else " |" for it in [*cells, *[""] * (len(header) - len(cells))])

    return "\n".join([line(header), "|---|" + "--:|" * (len(header) - 1), *map(line, rows)])


def cell(figure: Figure | None, rivals: Sequence[Figure] = (), has_range: bool = True) -> str:
    """Formats a figure, in bold if it leads all its rivals."""
    if figure is None:
        return ""
    text = f"**{figure.median}**" if rivals and all(figure.leads(it) for it in rivals) else str(figure.median)
    return f"{text} ({figure.spread()})" if has_range else text


PELTON, FLOOR = "Pelton", "Hand-written"


@dataclass(frozen=True)
class Column:
    """The figures under one load. A queue to which the load does not apply has none."""

    figures: dict[str, Figure]
    # For each other queue, the figure of Pelton in the rounds that took turns with it.
    pelton_beside: dict[str, Figure]

    def alternatives(self) -> dict[str, Figure]:
        return {label: figure for label, figure in self.figures.items() if label not in (PELTON, FLOOR)}

    def cell(self, label: str, has_range: bool = True) -> str:
        """Compares Pelton with every alternative, and each of them with Pelton. The floor is no rival."""
        if label == PELTON:
            rivals = list(self.alternatives().values())
        else:
            rivals = [self.pelton_beside[label]] if label in self.alternatives() else []
        return cell(self.figures.get(label), rivals, has_range)


@dataclass(frozen=True)
class Group:
    """Queues that give the same guarantee and wait in the same way."""

    title: str
    # What the names of its scenes have between the library and the load.
    infix: str
    # The label of each library, by its name in the scenes.
    libraries: dict[str, str]

    def columns(self, output: str) -> dict[str, Column]:
        """The senders of durable libraries block until a job is stored, so those groups' waits are measured with `store`."""
        paced = "paced_store" if self.infix else "paced"
        loads = {title: (paced, figure) for title, figure in WAITS.items()} | RATES
        return {title: self.column(output, *load) for title, load in loads.items()}

    def after_send(self, output: str) -> list[Figure]:
        """Returns Pelton's waits after a `send`, if that differs from the load of the other rows."""
        columns = [self.column(output, "paced", figure) for figure in WAITS.values() if self.infix]
        return [it.figures[PELTON] for it in columns if it.figures]

    def column(self, output: str, load: str, figure: str) -> Column:
        measured = scenes(output)
        keys = {label: (f"{name}.{self.infix}{load}", figure) for name, label in self.libraries.items()}
        pairs = {label: measured[key] for label, key in keys.items() if key in measured}
        beside = {label: it[0] for label, it in pairs.items()}
        pelton = {PELTON: Figure.pooled(list(beside.values()))} if pairs else {}
        return Column(pelton | {label: it[1] for label, it in pairs.items()}, beside)


MEMORY = Group("In memory", "", {"flume": "flume", "tokio": "tokio mpsc", "floor": FLOOR})
SPINNING = Group("In memory, spinning", "", {"disruptor": "disruptor"})
WRITTEN = Group("`Written`", "written_", {"sqlite": "SQLite", "fjall": "fjall", "floor": FLOOR})
SYNCED = Group("`Synced`", "synced_", {"sqlite": "SQLite", "fjall": "fjall", "okaywal": "okaywal", "floor": FLOOR})
WORKER = Group("`Synced`, with a worker that retries", "synced_", {"apalis": "apalis"})

# The title of each column, with its figure, or its load and its figure.
WAITS = {"p50 wait": "p50", "p99 wait": "p99", "CPU time for a job": "CPU each"}
RATES = {
    "1 thread in `store`, msg/s": ("store_1", "rate"),
    "16 threads in `store`, msg/s": ("store_16", "rate"),
    "Stream, msg/s": ("stream", "rate"),
}


def alternatives(output: str) -> str:
    rows = []
    for group in (MEMORY, SPINNING, WRITTEN, SYNCED, WORKER):
        columns = group.columns(output).values()
        rows.append([f"*{group.title}*"])
        for label in (PELTON, *group.libraries.values()):
            rows.append([label, *(it.cell(label) for it in columns)])
        if waits := group.after_send(output):
            rows.append(["Pelton, with `send`", *map(cell, waits)])
    return table(["Queue", *WAITS, *RATES], rows)


def servers_column(output: str, name: str) -> Column:
    """Returns one column of the servers, which follow the last heading among the systems."""
    medians, ranges = tables(output)
    first = max(index for index, row in enumerate(medians) if not row[name]) + 1
    pairs = zip(medians[first:], ranges[first:], strict=True)
    column = {median[""]: Figure.parse(median[name], spread[name]) for median, spread in pairs}
    figures = {FLOOR if "no server" in label else label: figure for label, figure in column.items()}
    return Column(figures, dict.fromkeys(figures, figures[PELTON]))


def headlines(embedded: str, systems: str) -> str:
    def row(title: str, column: Column) -> list[str]:
        alternatives = column.alternatives()
        best = min(alternatives, key=lambda it: alternatives[it].cost())
        ours, theirs, floor = (column.cell(it, has_range=False) for it in (PELTON, best, FLOOR))
        return [title, ours, f"{best}: {theirs}", floor]

    rows = []
    for group in (MEMORY, SPINNING, WRITTEN, SYNCED):
        columns = group.columns(embedded)
        rows += [[f"*{group.title}*"], *(row(title, it) for title, it in columns.items() if it.figures)]
        if waits := group.after_send(embedded):
            rows.append(["p50 wait with `send`", cell(waits[0], has_range=False)])
    rows.append(["*As a server, synced*"])
    for title, name in (("p50 receipt", "Idle: p50"), ("p99 receipt", "p99"), ("Stream, msg/s", "msg/s")):
        rows.append(row(title, servers_column(systems, name)))
    return table(["", PELTON, "Best alternative", "Hand-written floor"], rows)


def systems(output: str) -> str:
    """Joins the medians and their ranges. The leads are those that run.sh has marked."""
    medians, ranges = tables(output)
    names = list(medians[0])[1:7]
    rows = [
        [median[""], *(f"{median[it]} ({spread[it].strip('*')})" for it in names if median[it])]
        for median, spread in zip(medians, ranges, strict=True)
    ]
    return table(["System", *(it.removesuffix(" 2") for it in names)], rows)


def pairs(labels: dict[str, tuple[str, str]], columns: dict[str, str], output: str) -> str:
    """Gives each scene a row for Pelton and one for its peer."""
    measured = scenes(output)
    rows = []
    for scene, (ours, theirs) in labels.items():
        found = [measured.get((scene, figure)) for figure in columns.values()]
        rows.append([ours, *(cell(it[0], [it[1]]) if it else "" for it in found)])
        rows.append([theirs, *(cell(it[1], [it[0]]) if it else "" for it in found)])
    return table(["Queue", *columns], rows)


def streams(labels: dict[str, str], output: str) -> str:
    measured = scenes(output)
    rows = []
    for scene, label in labels.items():
        figures = [measured[scene, "rate"], measured[scene, "CPU each"]]
        rows.append([label, *(it for ours, theirs in figures for it in (cell(ours, [theirs]), cell(theirs, [ours])))])
    return table(["Messages a second", "Pelton", "Peer", "Pelton's CPU time for each", "The peer's"], rows)


def tail(labels: dict[str, str], output: str) -> str:
    medians, ranges = ({row["Row"].strip("`"): row for row in it} for it in tables(output)[:2])
    rows = []
    for name, label in labels.items():
        median, spread = medians[name], ranges[name]
        p50, p99 = (cell(Figure.parse(median[it], spread[it])) for it in ("p50", "p99"))
        stream = cell(Figure.parse(median["Stream"], spread["Stream, msg/s"]))
        rows.append([label, p50, p99, median["p99.9"], median["p99.99"], stream])
    return table(["Queue", "p50", "p99", "p99.9", "p99.99", "Stream, msg/s"], rows)
