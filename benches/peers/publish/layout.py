"""Arranges figures as the tables of the README and of BENCH.md."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from figures import Figure, Pair, scenes, tables


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    def line(cells: Sequence[str]) -> str:
        return "|" + "".join(f" {it} |" if it else " |" for it in [*cells, *[""] * (len(header) - len(cells))])

    return "\n".join([line(header), "|---|" + "--:|" * (len(header) - 1), *map(line, rows)])


def marked(figure: Figure, is_bold: bool, has_range: bool) -> str:
    text = f"**{figure.median}**" if is_bold else str(figure.median)
    return f"{text} ({figure.spread()})" if has_range else text


def cell(figure: Figure, rival: Figure | None = None) -> str:
    """Formats a figure with its range, in bold if it leads its rival."""
    return marked(figure, rival is not None and figure.leads(rival), has_range=True)


PELTON, FLOOR = "Pelton", "Hand-written"


@dataclass(frozen=True)
class Column:
    """The scenes under one load, by the label of the peer. A queue to which the load does not apply has none."""

    pairs: dict[str, Pair]

    def alternatives(self) -> dict[str, Pair]:
        return {label: pair for label, pair in self.pairs.items() if label != FLOOR}

    def best(self) -> str:
        """Returns the alternative that did best against Pelton, or the floor if there is none.

        The host's speed changes between scenes, so the peers' own figures are not compared.
        """
        alternatives = self.alternatives()
        return max(alternatives, key=lambda it: alternatives[it].cost(), default=FLOOR)

    def is_lost(self) -> bool:
        """Returns whether a peer's median, even the floor's, is over 1% better than Pelton's."""
        return any(it.cost() > 1.01 for it in self.pairs.values())

    def cell(self, label: str, has_range: bool = True) -> str:
        """Pelton's figure is that of the scene of `best`. A lead is judged within each scene, and the floor is no rival."""
        pair = self.pairs.get(self.best() if label == PELTON else label)
        if pair is None:
            return ""
        if label == PELTON:
            leads = [it.pelton.leads(it.peer) for it in self.alternatives().values()]
            return marked(pair.pelton, bool(leads) and all(leads), has_range)
        return marked(pair.peer, label != FLOOR and pair.peer.leads(pair.pelton), has_range)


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

    def after_send(self, output: str) -> list[Column]:
        """Returns the waits after a `send`, if that differs from the load of the other rows."""
        columns = [self.column(output, "paced", figure) for figure in WAITS.values() if self.infix]
        return [it for it in columns if it.pairs]

    def column(self, output: str, load: str, figure: str) -> Column:
        measured = scenes(output)
        keys = {label: (f"{name}.{self.infix}{load}", figure) for name, label in self.libraries.items()}
        return Column({label: measured[key] for label, key in keys.items() if key in measured})


MEMORY = Group("In memory", "", {"flume": "flume", "tokio": "tokio mpsc", "floor": FLOOR})
SPINNING = Group("In memory, spinning", "", {"disruptor": "disruptor"})
WRITTEN = Group("`Written`", "written_", {"sqlite": "SQLite", "fjall": "fjall", "floor": FLOOR})
SYNCED = Group("`Synced`", "synced_", {"sqlite": "SQLite", "fjall": "fjall", "okaywal": "okaywal", "floor": FLOOR})
WORKER = Group("`Synced`, with a worker that retries", "synced_", {"apalis": "apalis"})

# The title of each column, with its figure, or its load and its figure. benches/overview prints the same titles.
WAITS = {"p50 wait": "p50", "p99 wait": "p99", "CPU time for a job": "CPU each"}
RATES = {
    "1 thread in `store`, msg/s": ("store_1", "rate"),
    "16 threads in `store`, msg/s": ("store_16", "rate"),
    "Stream, msg/s": ("stream", "rate"),
}

# Further rows of the README, by the title of their group, with their scenes. Their only peer is the floor.
FLOOR_ROWS = {
    MEMORY.title: {f"{kib} KiB stream, msg/s": f"sizes.memory_{kib}k" for kib in (1, 16, 256)},
    SYNCED.title: {f"{kib} KiB stream, msg/s": f"sizes.synced_{kib}k" for kib in (1, 16, 256)}
    | {"1 KiB backlog, msg/s": "backlog.drain", "Keyed backlog, msg/s": "backlog.keyed"},
}
# The rows that say least. The README has them only if Pelton loses them.
MINOR_ROWS = {
    (SPINNING.title, "CPU time for a job"),
    (WRITTEN.title, "16 threads in `store`, msg/s"),
    *((group.title, f"{kib} KiB stream, msg/s") for group in (MEMORY, SYNCED) for kib in (1, 16)),
}


def alternatives(output: str) -> str:
    rows = []
    for group in (MEMORY, SPINNING, WRITTEN, SYNCED, WORKER):
        columns = group.columns(output).values()
        rows.append([f"*{group.title}*"])
        for label in (PELTON, *group.libraries.values()):
            rows.append([label, *(it.cell(label) for it in columns)])
        if waits := group.after_send(output):
            rows.append(["Pelton, with `send`", *(it.cell(PELTON) for it in waits)])
    return table(["Queue", *WAITS, *RATES], rows)


def servers_column(output: str, name: str) -> Column:
    """Returns one column of the servers, which follow the last heading among the systems."""
    medians, ranges = tables(output)
    first = max(index for index, row in enumerate(medians) if not row[name]) + 1
    pairs = zip(medians[first:], ranges[first:], strict=True)
    column = {median[""]: Figure.parse(median[name], spread[name]) for median, spread in pairs}
    figures = {FLOOR if "no server" in label else label: figure for label, figure in column.items()}
    pelton = figures.pop(PELTON)
    return Column({label: Pair(pelton, figure) for label, figure in figures.items()})


def headlines(embedded: str, systems: str, backlogs: str, sizes: str) -> str:
    """Returns the README's table. Each row has Pelton and its best alternative from one scene."""

    def row(title: str, column: Column) -> list[str]:
        best = column.best()
        ours, theirs, floor = (column.cell(it, has_range=False) for it in (PELTON, best, FLOOR))
        return [title, ours, "" if best == FLOOR else f"{best}: {theirs}", floor]

    beside_floor = scenes(backlogs) | scenes(sizes)
    rows = []
    for group in (MEMORY, SPINNING, WRITTEN, SYNCED):
        columns = group.columns(embedded)
        if waits := group.after_send(embedded):
            columns["p50 wait with `send`"] = waits[0]
        for title, scene in FLOOR_ROWS.get(group.title, {}).items():
            columns[title] = Column({FLOOR: beside_floor[scene, "rate"]})
        rows.append([f"*{group.title}*"])
        for title, column in columns.items():
            if column.pairs and (column.is_lost() or (group.title, title) not in MINOR_ROWS):
                rows.append(row(title, column))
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
        rows.append([ours, *(cell(it.pelton, it.peer) if it else "" for it in found)])
        rows.append([theirs, *(cell(it.peer, it.pelton) if it else "" for it in found)])
    return table(["Queue", *columns], rows)


def streams(labels: dict[str, str], output: str) -> str:
    measured = scenes(output)
    rows = []
    for scene, label in labels.items():
        figures = [measured[scene, "rate"], measured[scene, "CPU each"]]
        rows.append([label, *(it for ours, theirs in figures for it in (cell(ours, theirs), cell(theirs, ours)))])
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
