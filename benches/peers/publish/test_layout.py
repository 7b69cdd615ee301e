import unittest

import layout
from figures import Figure

HEADER = "| Scene | Figure | Pelton | Peer | Pelton range | Peer range |\n|---|---|---|---|---|---|\n"


def row(name, ours, theirs):
    return f"| {name}.stream | rate | {ours[0]} M | {theirs[0]} M | {ours[1]} M | {theirs[1]} M |\n"


class Figures(unittest.TestCase):
    def test_a_range_can_have_one_unit_or_two(self):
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

    def test_a_lead_needs_separate_ranges(self):
        fast, touching = Figure.parse("2 us", "1-3 us"), Figure.parse("9 us", "3-9 us")
        slow = Figure.parse("5 us", "4-6 us")
        self.assertEqual([fast.leads(slow), slow.leads(fast), fast.leads(touching)], [True, False, False])
        high, low = Figure.parse("2 M msg/s", "1-3 M"), Figure.parse("800 k msg/s", "700-900 k")
        self.assertEqual([high.leads(low), low.leads(high)], [True, False])

    def test_a_library_leads_if_it_beats_the_rounds_of_pelton_beside_it(self):
        output = HEADER + row("flume", (2, "1-3"), (5, "4-6")) + row("tokio", (8, "7-9"), (5, "4-6"))
        column = layout.MEMORY.column(output, "stream", "rate")
        self.assertEqual([column.cell("flume"), column.cell("tokio mpsc")], ["**5 M** (4-6 M)", "5 M (4-6 M)"])

    def test_pelton_leads_only_with_all_its_rounds_against_all_alternatives(self):
        def pelton(beside_floor):
            output = HEADER + row("flume", (9, "8-10"), (2, "1-3")) + row("tokio", (8, "7-9"), (5, "4-6"))
            column = layout.MEMORY.column(output + row("floor", beside_floor, (20, "19-21")), "stream", "rate")
            return column.cell("Pelton")

        self.assertEqual(pelton((10, "9-11")), "**9 M** (7-11 M)")
        self.assertEqual(pelton((10, "5-11")), "9 M (5-11 M)")

    def test_durable_waits_are_those_of_store_and_send_has_its_own_row(self):
        def waits(load, us):
            cells = f"{us} us | 5 us | {us} us | 5 us"
            return "".join(f"| floor.written_{load} | {it} | {cells} |\n" for it in layout.WAITS.values())

        table = layout.alternatives(HEADER + waits("paced", 9) + waits("paced_store", 2))
        self.assertIn("| Pelton | 2 us (2 us) |", table)
        self.assertIn("| Pelton, with `send` | 9 us (9 us) |", table)
