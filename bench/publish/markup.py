"""Formats figures, tables and paragraphs as Markdown."""

import textwrap
from collections.abc import Iterable, Sequence

from results import Figure, Run

LINE_WIDTH = 140
UNITS = {"1/s": "", "us/hook": "µs", "B/hook": "bytes"}
MISSING = "–"


def number(value: float) -> str:
    """Rounds to three significant digits from 100 on, and to two below that."""
    rounded = float(f"{value:.3g}" if abs(value) >= 100 else f"{value:.2g}")
    if abs(rounded) >= 10 or rounded == 0:
        return f"{rounded:,.0f}"
    return f"{rounded:#.2g}"


def median(figure: Figure | None) -> str:
    if figure is None:
        return MISSING
    return f"{number(figure.median)} {UNITS.get(figure.unit, figure.unit)}".rstrip()


def with_range(figure: Figure) -> str:
    if figure.min is None or figure.max is None:
        return median(figure)
    return f"{median(figure)} ({number(figure.min)}–{number(figure.max)})"


def ratio(figure: Figure) -> str:
    spread = "" if figure.min is None or figure.max is None else f" ({figure.min:.2f}–{figure.max:.2f})"
    return f"{figure.median:.2f}{spread}"


def in_milliseconds(figure: Figure) -> str:
    assert figure.unit == "us", figure
    return median(Figure(figure.median / 1000, "ms"))


def polled_seconds(figure: Figure | None, interval_s: float) -> str:
    """A time that was found by polling, and so is known only to that interval."""
    if figure is None:
        return MISSING
    if figure.median < interval_s:
        return f"under {interval_s:g} s"
    return f"{float(number(round(figure.median / interval_s) * interval_s)):g} s"


def table(header: Sequence[str], rows: Iterable[Sequence[str]], names: int = 1) -> str:
    """The first `names` columns name the row, and the others are aligned to the right."""
    head, *body = ["| " + " | ".join(row) + " |" for row in [header, *rows]]
    return "\n".join([head, "|" + "---|" * names + "--:|" * (len(header) - names), *body])


def paragraph(text: str) -> str:
    return textwrap.fill(text, LINE_WIDTH, break_long_words=False, break_on_hyphens=False)


def origin(run: Run) -> str:
    """Says where the figures of a table come from, and repeats the warnings of its run."""
    rounds = "one round" if run.rounds == 1 else f"{run.rounds} rounds"
    length = f" of {run.round_s:g} s" if run.round_s else ""
    text = f"*Measured on a {run.disk.label}, in {rounds}{length}. [Data](../../bench/results/{run.name}.json).*"
    warnings = "\n".join(f"- {warning}" for warning in run.warnings)
    return paragraph(text) + (f"\n\n{warnings}" if warnings else "")
