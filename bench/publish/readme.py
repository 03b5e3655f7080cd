"""The generated region of the README."""

from comparisons import percent
from markup import median, number, paragraph, table
from page import describe
from results import Run

MODES = {"`disk`": "disk, cores 1", "`dual`, on three local Kafka brokers": "Kafka, cores 1"}


def row(run: Run, title: str, name: str) -> list[str]:
    cpu_us = sum(run.figures[f"{name}: CPU of {threads}"].median for threads in ("the cores", "background threads"))
    p50, p99, _ = run.latencies(f"{name}, half of the rate")
    return [title, median(run.figures[f"{name}: delivered"]), f"{number(cpu_us)} µs", median(p50), median(p99)]


def limit(run: Run, name: str) -> str:
    """How busy the core was, and what limited the rate. The run warns of every limit other than the node's core."""
    prefix = f"{name}: "
    busy = median(percent(run.figures[f"{prefix}busy share of the cores"]))
    causes = [warning.removeprefix(prefix) for warning in run.warnings if warning.startswith(prefix)]
    return "; ".join([f"the core was busy for {busy} of the time", *causes])


def limits(run: Run) -> list[str]:
    items = [f"- {title}: {limit(run, name)}." for title, name in MODES.items()]
    return ["The run shows what limited each rate:", "\n".join(items)]


def regions(runs: dict[str, Run]) -> dict[str, list[str]]:
    """The blocks of Markdown in each region."""
    run = runs["init"]
    header = ["Mode", "Hooks per second on one core", "CPU time per hook, all threads", "Ack p50 at half of that rate", "Ack p99"]
    rows = [row(run, title, name) for title, name in MODES.items()]
    origin = f"These figures are from {run.rounds} rounds of {run.round_s:g} s on a {run.disk.label}. The host has {describe(run.host)}."
    return {"performance": [table(header, rows), paragraph(origin), *limits(run)]}
