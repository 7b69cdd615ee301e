import re
import unittest
from pathlib import Path

import layout
from figures import Figure

# The columns of benches/overview/src/table.rs, with their widths.
COLUMNS = [
    ("Scene", 23), ("Figure", 10), ("Pelton", 12), ("Peer", 12), ("Ratio", 6), ("Pelton p99", 10), ("Peer p99", 8),
    ("Ratio", 6), ("Noisy", 5), ("Pelton range", 15), ("Peer range", 15), ("Lead", 6),
]  # fmt: skip
HOST = "\nHost: 2 x AMD EPYC, Linux 7.3.0\n"


def line(*cells: str) -> str:
    widths = [width for _, width in COLUMNS]
    padded = (it.ljust(widths[index]) if index < 2 else it.rjust(widths[index]) for index, it in enumerate(cells))
    return f"| {' | '.join(padded)} |\n"


HEADER = line(*(name for name, _ in COLUMNS)) + line(*("-" * width for _, width in COLUMNS))

# A median and its range, in millions.
type Rate = tuple[int, str]


def rate(scene: str, ours: Rate, theirs: Rate) -> str:
    medians, ranges = (f"{it[0]} M msg/s" for it in (ours, theirs)), (f"{it[1]} M" for it in (ours, theirs))
    return line(scene, "rate", *medians, "1.00", "", "", "", "0/3", *ranges, "")


def row(name: str, ours: Rate, theirs: Rate) -> str:
    return rate(f"{name}.stream", ours, theirs)


def waits(scene: str, ours: int, theirs: int) -> str:
    times = f"{ours} us", f"{theirs} us"
    return "".join(line(scene, it, *times, "1.00", "", "", "", "0/3", *times, "") for it in layout.WAITS.values())


BACKLOGS = f"""{HEADER}\
| backlog.drain           | rate       | 1.46 M msg/s | 3.26 M msg/s |   0.45 |            |          |        |   1/3 |     1.41-1.61 M |    659 k-3.73 M |        |
| backlog.drain           | CPU each   |      1.21 us |       250 ns |   4.84 |            |          |        |   0/3 |  990 ns-1.30 us |      240-260 ns |   Peer |
| backlog.keyed           | rate       |  471 k msg/s | 2.78 M msg/s |   0.17 |            |          |        |   1/3 |       454-508 k |     1.64-3.47 M |   Peer |
| backlog.beside          | p50        |       665 us |       861 us |   0.77 |    2.87 ms |  2.42 ms |   1.19 |   0/3 |      578-717 us |      851-936 us | Pelton |
{HOST}"""

SIZES = f"""{HEADER}\
| sizes.memory_1k         | rate       | 2.42 M msg/s | 1.34 M msg/s |   1.81 |            |          |        |   0/3 |     2.27-2.73 M |     1.29-1.35 M | Pelton |
| sizes.memory_16k        | rate       |  249 k msg/s |  265 k msg/s |   0.94 |            |          |        |   0/3 |       248-275 k |       260-270 k |        |
| sizes.memory_256k       | rate       | 48.2 k msg/s | 79.0 k msg/s |   0.61 |            |          |        |   0/3 |     46.6-55.9 k |     62.2-88.5 k |   Peer |
| sizes.memory_256k       | CPU each   |      39.9 us |      22.7 us |   1.76 |            |          |        |   0/3 |    35.2-42.4 us |    21.9-26.4 us |   Peer |
| sizes.memory_256k       | first rate | 9.00 k msg/s | 9.50 k msg/s |   0.95 |            |          |        |   0/3 |     8.00-9.90 k |          9.50 k |        |
| sizes.synced_1k         | rate       | 1.72 M msg/s |  803 k msg/s |   2.14 |            |          |        |   0/3 |     1.54-1.85 M |       711-812 k | Pelton |
| sizes.synced_16k        | rate       |  134 k msg/s | 47.7 k msg/s |   2.81 |            |          |        |   0/3 |       107-159 k |     45.6-50.7 k | Pelton |
| sizes.synced_256k       | rate       | 10.9 k msg/s |    950 msg/s |     11 |            |          |        |   0/3 |     10.8-11.2 k |      855-1.20 k | Pelton |
{HOST}"""

# As benches/peers/src/report/table.rs prints it.
SYSTEMS = f"""\
| | Idle: p50 | p99 | msg/s | Busy: p50 | p99 | msg/s | Idle: CPU each |
|---|--:|--:|--:|--:|--:|--:|--:|
| *Synced to disk, 256 B, to receipt* | | | | | | | |
| write + fdatasync, no server | 101 us | 214 us | 4.21 M | 1 us | 1 us | 1 k |  |
| Redis | 212 us | 395 us | 165 k | 1 us | 1 us | 1 k |  |
| Pulsar | 443 us | 2.52 ms | 169 k | 1 us | 1 us | 1 k |  |
| Pelton | 211 us | 386 us | **1.00 M** | 1 us | 1 us | 1 k |  |

Ranges of all rounds:

| | Idle: p50 | p99 | msg/s | Busy: p50 | p99 | msg/s | Idle: CPU each |
|---|--:|--:|--:|--:|--:|--:|--:|
| *Synced to disk, 256 B, to receipt* | | | | | | | |
| write + fdatasync, no server | 93.8-125 us | 161-254 us | 3.82-4.39 M | 1 us | 1 us | 1 k |  |
| Redis | 183-234 us | 343-480 us | 150-182 k | 1 us | 1 us | 1 k |  |
| Pulsar | 418-493 us | 978 us-3.54 ms | 149-212 k | 1 us | 1 us | 1 k |  |
| Pelton | 189-238 us | 348-438 us | **747 k-1.30 M** | 1 us | 1 us | 1 k |  |
{HOST}"""


def headlines(embedded: str, group: str) -> list[str]:
    """Returns the rows of one group of the README's table."""
    table = layout.headlines(HEADER + embedded + HOST, SYSTEMS, BACKLOGS, SIZES)
    return table.partition(f"| *{group}* | | | |\n")[2].partition("\n| *")[0].splitlines()


class Figures(unittest.TestCase):
    def test_a_range_can_have_one_unit_or_two(self) -> None:
        for text, lowest, highest in [
            ("7.51-7.57 us", 7510, 7570),
            ("435 ns-1.08 us", 435, 1080),
            ("855-1.20 k", 855, 1200),
            ("**104 us**", 104_000, 104_000),
        ]:
            figure = Figure.parse("1 us", text)
            self.assertAlmostEqual(figure.lowest.amount, lowest)
            self.assertAlmostEqual(figure.highest.amount, highest)
            self.assertEqual(figure.spread(), text.strip("*"))

    def test_a_lead_needs_separate_ranges(self) -> None:
        fast, touching = Figure.parse("2 us", "1-3 us"), Figure.parse("9 us", "3-9 us")
        slow = Figure.parse("5 us", "4-6 us")
        self.assertEqual([fast.leads(slow), slow.leads(fast), fast.leads(touching)], [True, False, False])
        high, low = Figure.parse("2 M msg/s", "1-3 M"), Figure.parse("800 k msg/s", "700-900 k")
        self.assertEqual([high.leads(low), low.leads(high)], [True, False])

    def test_a_library_leads_if_it_beats_the_rounds_of_pelton_beside_it(self) -> None:
        output = HEADER + row("flume", (2, "1-3"), (5, "4-6")) + row("tokio", (8, "7-9"), (5, "4-6"))
        column = layout.MEMORY.column(output, "stream", "rate")
        self.assertEqual([column.cell("flume"), column.cell("tokio mpsc")], ["**5 M** (4-6 M)", "5 M (4-6 M)"])

    def test_pelton_leads_only_if_it_leads_every_alternative_in_its_scene(self) -> None:
        def pelton(beside_flume: Rate) -> str:
            output = HEADER + row("flume", beside_flume, (2, "1-3")) + row("tokio", (8, "7-9"), (5, "4-6"))
            column = layout.MEMORY.column(output + row("floor", (10, "9-11"), (20, "19-21")), "stream", "rate")
            return column.cell("Pelton")

        self.assertEqual(pelton((5, "4-6")), "**8 M** (7-9 M)")
        self.assertEqual(pelton((5, "2-6")), "8 M (7-9 M)")

    def test_durable_waits_are_those_of_store_and_send_has_its_own_row(self) -> None:
        output = waits("floor.written_paced", 9, 5) + waits("floor.written_paced_store", 2, 5)
        table = layout.alternatives(HEADER + output)
        self.assertIn("| Pelton | 2 us (2 us) |", table)
        self.assertIn("| Pelton, with `send` | 9 us (9 us) |", table)
        self.assertIn("| p50 wait with `send` | 9 us | | 5 us |", headlines(output, "`Written`"))


class Headlines(unittest.TestCase):
    def test_the_fixtures_have_the_columns_that_the_scenes_print(self) -> None:
        source = (Path(__file__).resolve().parents[2] / "overview/src/table.rs").read_text()
        printed = re.findall(r'^    \("(.+)", (\d+)\),$', source, re.MULTILINE)
        self.assertEqual([(name, int(width)) for name, width in printed], COLUMNS)
        for text in (BACKLOGS + SIZES).splitlines(keepends=True):
            if text.startswith("|"):
                self.assertEqual(line(*(it.strip() for it in text.split("|")[1:-1])), text)

    def test_a_row_is_the_scene_in_which_an_alternative_did_best_against_pelton(self) -> None:
        output = row("flume", (20, "19-21"), (8, "7-9")) + row("tokio", (4, "3-5"), (7, "6-8"))
        output += row("floor", (10, "9-11"), (30, "29-31"))
        self.assertIn("| Stream, msg/s | 4 M | tokio mpsc: **7 M** | 30 M |", headlines(output, "In memory"))
        output = waits("flume.paced", 9, 8) + waits("tokio.paced", 2, 3)
        self.assertIn("| p50 wait | 9 us | flume: **8 us** | |", headlines(output, "In memory"))

    def test_backlogs_and_large_messages_are_compared_with_the_floor(self) -> None:
        self.assertEqual(
            headlines("", "In memory") + headlines("", "`Synced`"),
            [
                "| 16 KiB stream, msg/s | 249 k | | 265 k |",
                "| 256 KiB stream, msg/s | 48.2 k | | 79.0 k |",
                "| 256 KiB stream, msg/s | 10.9 k | | 950 |",
                "| 1 KiB backlog, msg/s | 1.46 M | | 3.26 M |",
                "| Keyed backlog, msg/s | 471 k | | 2.78 M |",
            ],
        )

    def test_a_minor_row_is_shown_only_if_pelton_loses_it(self) -> None:
        def is_shown(ours: Rate) -> bool:
            rows = headlines(rate("fjall.written_store_16", ours, (5, "1-9")), "`Written`")
            return any("16 threads" in it for it in rows)

        self.assertEqual([is_shown((it, "1-9")) for it in (4, 5, 6)], [True, False, False])

    def test_each_row_of_the_servers_has_its_own_best_alternative(self) -> None:
        self.assertEqual(
            headlines("", "As a server, synced"),
            [
                "| p50 receipt | 211 us | Redis: 212 us | 101 us |",
                "| p99 receipt | 386 us | Redis: 395 us | 214 us |",
                "| Stream, msg/s | **1.00 M** | Pulsar: 169 k | 4.21 M |",
            ],
        )
