#!/usr/bin/env python3
"""Turns the TSV of benches/compare.sh into Markdown tables and an SVG chart."""

import argparse
import csv
import re
from collections.abc import Callable, Iterable
from html import escape
from pathlib import Path
from statistics import median

Row = dict[str, str]

# Okabe and Ito's palette, which stays distinct under colour blindness.
COLOURS = ["#999999", "#e69f00", "#56b4e9", "#cc79a7", "#009e73", "#d55e00", "#f0e442", "#000000"]
SUBJECT_COLOUR = "#0072b2"


def unique(values: Iterable[str]) -> list[str]:
    return list(dict.fromkeys(values))


def read_rows(path: Path) -> list[Row]:
    with path.open(newline="") as file:
        return list(csv.DictReader(file, delimiter="\t"))


def describe(pattern: str) -> str:
    plain, _, rate = pattern.partition("@")
    if rate:
        return f"{describe(plain)}, {rate} per second"
    match = re.fullmatch(r"([rwm])(\d+)k-q(\d+)", pattern)
    if not match:
        return "sysbench transactions" if pattern == "mysql" else pattern
    direction, size, depth = match.groups()
    if direction == "m":
        return f"{size} KiB random, 70% reads, depth {depth}"
    order = "random " if int(size) < 128 else ""
    return f"{size} KiB {order}{'read' if direction == 'r' else 'write'}, depth {depth}"


def number(value: float | None, digits: int = 0) -> str:
    return "" if value is None else f"{value:,.{digits}f}"


def spread(values: list[float], digits: int = 0) -> str:
    """The median, followed by the range if there are several values."""
    if len(values) < 2:
        return number(values[0], digits) if values else ""
    return f"{number(median(values), digits)} ({number(min(values), digits)}-{number(max(values), digits)})"


def table(header: list[str], rows: Iterable[list[str]], text_columns: int = 1) -> str:
    rule = ["---"] * text_columns + ["---:"] * (len(header) - text_columns)
    return "".join(f"| {' | '.join(cells)} |\n" for cells in [header, rule, *rows])


class Part:
    """The measurements of one part. Only these were interleaved, so only these are compared."""

    def __init__(self, rows: list[Row]) -> None:
        self.rows = rows
        self.patterns = unique(row["pattern"] for row in rows)
        self.contenders = unique(row["contender"] for row in rows)

    def rounds(self, pattern: str, contender: str) -> list[Row]:
        return [row for row in self.rows if (row["pattern"], row["contender"]) == (pattern, contender)]

    def values(self, pattern: str, contender: str, column: str) -> list[float]:
        return [float(row[column]) for row in self.rounds(pattern, contender) if row.get(column)]

    def value(self, pattern: str, contender: str, column: str) -> float | None:
        values = self.values(pattern, contender, column)
        return median(values) if values else None

    def tails(self, pattern: str, contender: str) -> list[float]:
        rounds = self.rounds(pattern, contender)
        return [float(row["p99_us"]) / float(row["p50_us"]) for row in rounds if row["p99_us"] and float(row["p50_us"] or 0)]

    def ratios(self, pattern: str, contender: str, baseline: str) -> list[float]:
        """The ratio of IOPS in each round, which cancels slow drift of the machine."""
        base = {row["round"]: float(row["iops"]) for row in self.rounds(pattern, baseline)}
        return [float(row["iops"]) / base[row["round"]] for row in self.rounds(pattern, contender) if base.get(row["round"])]

    def pairs_with(self, baseline: str) -> list[tuple[str, str]]:
        """Pairs each contender with the baseline, preferring the variant of it that has the same options."""
        pairs = []
        for name in self.contenders:
            candidates = (baseline + options(name), baseline)
            other = next((other for other in candidates if other != name and other in self.contenders), None)
            if other:
                pairs.append((name, other))
        return pairs

    def pairs(self) -> list[tuple[str, str]]:
        """Pairs each variant with its plain or unaged contender, and the current build with its like."""
        pairs = []
        for name in self.contenders:
            plain = name.partition("+")[0]
            if plain != name and plain in self.contenders:
                pairs.append((name, plain))
            unaged = re.sub(r"\+(aged|rested)\b", "+tight", name)
            if unaged != name and unaged in self.contenders:
                pairs.append((name, unaged))
            if re.fullmatch(r"ballast-\d", plain):
                alike = (other for other in self.contenders if (copies(other), options(other)) == (copies(name), options(name)))
                pairs += [(name, other) for other in alike if other != name]
        return pairs

    def grid(self, corner: str, columns: list[str], cell: Callable[[str, int], str]) -> str:
        rows = ([describe(pattern), *(cell(pattern, i) for i in range(len(columns)))] for pattern in self.patterns)
        return table([corner, *columns], rows)

    def summary(self, baselines: list[str]) -> str:
        names = self.contenders
        pairs = [pair for baseline in baselines for pair in self.pairs_with(baseline)] or self.pairs()
        text = self.grid("IOPS", names, lambda pattern, i: spread(self.values(pattern, names[i], "iops")))
        if pairs:
            labels = [f"{name} / {baseline}" for name, baseline in pairs]
            text += "\n" + self.grid("Ratio", labels, lambda pattern, i: spread(self.ratios(pattern, *pairs[i]), 2))
        return text

    def details(self) -> str:
        def cells(pattern: str, name: str) -> list[str]:
            def column(key: str, digits: int = 0) -> str:
                values = self.values(pattern, name, key)
                return spread(values, digits) if any(values) else ""

            latency = [column("p50_us"), column("p99_us"), spread(self.tails(pattern, name), 1)]
            cpu = [column("server_cpu_us"), column("client_cpu_us")]
            amplification = [column(f"{key}_per_byte", 2) for key in ("written", "device", "disk", "read")]
            return [pattern, name, column("iops"), column("MB/s"), *latency, *cpu, *amplification]

        header = ["Pattern", "Contender", "IOPS", "MB/s", "p50, us", "p99, us", "p99/p50", "CPU, us", "Client, us"]
        rows = (cells(pattern, name) for pattern in self.patterns for name in self.contenders if self.rounds(pattern, name))
        return table([*header, "Written", "Device", "Disk", "Read"], rows, text_columns=2)

    def events(self) -> str:
        """Counts per I/O. Empty for a TSV that lacks these columns."""
        keys = [f"{key}_per_io" for key in ("requests", "flushes", "switches", "sends")]
        rows = [
            [pattern, name, *(spread(self.values(pattern, name, key), 2) for key in keys)]
            for pattern in self.patterns
            for name in self.contenders
        ]
        rows = [row for row in rows if any(row[2:])]
        header = ["Pattern", "Contender", "Disk requests", "Flushes", "Context switches", "Socket sends"]
        return table(header, rows, text_columns=2) if rows else ""

    def chart(self) -> str:
        """Draws a panel of bars per pattern, each on its own linear scale from zero."""
        names = self.contenders
        label_width, bar_width, line = 20 + 7 * max(map(len, names)), 230, 19
        panel_width, panel_height = label_width + bar_width + 70, 44 + line * len(names)
        columns = min(2, len(self.patterns))
        width, height = columns * panel_width, -(-len(self.patterns) // columns) * panel_height
        shapes = [f'<rect width="{width}" height="{height}" fill="#fff"/>']
        for panel, pattern in enumerate(self.patterns):
            left, top = panel % columns * panel_width + label_width, panel // columns * panel_height + 22
            values = [self.value(pattern, name, "iops") for name in names]
            longest = max(value or 0 for value in values) or 1
            unit = "per second" if pattern == "mysql" else "IOPS"
            shapes.append(f'<text x="{left}" y="{top}" font-weight="bold">{escape(describe(pattern))} ({unit})</text>')
            for index, (name, value) in enumerate(zip(names, values, strict=True)):
                y, length = top + line * (index + 1), (value or 0) / longest * bar_width
                colour = SUBJECT_COLOUR if name == "ballast-3" else COLOURS[index % len(COLOURS)]
                shapes += [
                    f'<text x="{left - 6}" y="{y}" text-anchor="end">{escape(name)}</text>',
                    f'<rect x="{left}" y="{y - 11}" width="{length:.1f}" height="14" fill="{colour}"/>',
                    f'<text x="{left + length + 5:.1f}" y="{y}">{number(value) or "not measured"}</text>',
                ]
        root = (
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}"'
            ' font-family="sans-serif" font-size="12" fill="#222" role="img">'
        )
        return "\n".join([root, "<title>IOPS by pattern and contender</title>", *shapes, "</svg>\n"])


def options(contender: str) -> str:
    """The end of the name, such as "+tls+16vol"."""
    return "".join(contender.partition("+")[1:])


def copies(contender: str) -> int:
    """How many copies a contender writes; hooks are taken to write three."""
    contender = contender.partition("+")[0]
    if contender == "raw" or contender.startswith("tgt-"):
        return 1
    match = re.search(r"-(\d)$", contender)
    return int(match[1]) if match else 3


def idle_table(rows: list[Row]) -> str:
    header = ["Contender", "Volumes", "Processes", "CPU, % of a core", "RSS, MiB", "PSS, MiB"]
    return table(header, (list(row.values()) for row in rows))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tsv", type=Path)
    parser.add_argument("--only", metavar="NAME,...", help="contenders to show, in this order")
    parser.add_argument("--baseline", metavar="NAME,...", help="give ratios to these contenders, in the parts that have one")
    parser.add_argument("--brief", action="store_true", help="omit the tables of latency and cost")
    parser.add_argument("--svg", type=Path, help="write a chart of the first part to this file")
    args = parser.parse_args()
    if not args.tsv.is_file():
        parser.error(f"{args.tsv} is not a file")

    rows = [row for row in read_rows(args.tsv) if row["errors"] == "0"]
    parts = {}
    for name in unique(row.get("part", "main") for row in rows):
        part = Part([row for row in rows if row.get("part", "main") == name])
        if args.only:
            part.contenders = [contender for contender in args.only.split(",") if contender in part.contenders]
        if part.contenders:
            parts[name] = part
    baselines = args.baseline.split(",") if args.baseline else []
    shown = {contender for part in parts.values() for contender in part.contenders}
    for baseline in baselines:
        if not any(baseline in (contender, contender.partition("+")[0]) for contender in shown):
            parser.error(f"the baseline {baseline} is not among the contenders")
    for name, part in parts.items():
        print(f"### {name}\n\n{part.summary(baselines)}")
        if not args.brief:
            print(part.details())
            if events := part.events():
                print(events)
    idle = args.tsv.with_name(args.tsv.name.removesuffix(".tsv") + "-idle.tsv")
    if idle.is_file():
        print(f"### idle\n\n{idle_table(read_rows(idle))}")
    if args.svg:
        if not parts:
            parser.error("there are no measurements to draw")
        args.svg.write_text(next(iter(parts.values())).chart())


if __name__ == "__main__":
    main()
