#!/usr/bin/env python3
"""Stalls the disk, a broker, a core and a handler in turn, and checks that the queries of "Troubleshooting" name each one.

The queries are read from that page, and run in a real Prometheus with a shorter range. A round without a stall is the control,
in which they must name nothing. Needs root, loop devices and the brokers of `drills/kafka up`.
"""

import argparse
import json
import re
import tempfile
import textwrap
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from pathlib import Path

import faults
from rig import REPOSITORY, Rig, Sample, repeated, start

type Fault = Callable[[Rig], AbstractContextManager[None]]

RANGE_SECONDS = 12
STALL_SECONDS = 0.8
# A wait of this length is what the reader of the page would call slow.
SLOW_SECONDS = STALL_SECONDS / 8
ROUNDS: dict[str, Fault] = {
    "nothing": lambda _: nullcontext(),
    "stage disk": faults.disk,
    "stage intake_log": faults.broker,
    f"core {faults.STALLED_CORE}": faults.core,
    f"sink {faults.STALLED_SINK}": faults.handler,
}


@dataclass(frozen=True)
class Results:
    """The results of the page's queries, in the order of the page."""

    troubled_cores: list[Sample]
    hooks_by_core: list[Sample]
    mean_by_stage: list[Sample]
    p99_by_stage: list[Sample]
    attempt_by_sink: list[Sample]
    latency_by_sink: list[Sample]


def ask(rig: Rig, expression: str) -> list[Sample]:
    return rig.query(expression.replace("[1m]", f"[{RANGE_SECONDS}s]"))


def page_queries() -> list[str]:
    page = (REPOSITORY / "docs/operate/troubleshooting.md").read_text()
    return [textwrap.dedent(block) for block in re.findall(r"```promql\n(.*?) *```", page, re.DOTALL)]


def cause(results: Results) -> str:
    """Follows the steps of the page."""
    if results.troubled_cores:
        return "core " + ", ".join(sample.labels["core"] for sample in results.troubled_cores)
    for label, first, second in (
        ("stage", results.mean_by_stage[0], results.p99_by_stage[0]),
        ("sink", results.attempt_by_sink[0], results.latency_by_sink[0]),
    ):
        if first.value > SLOW_SECONDS:
            assert first.labels[label] == second.labels[label], f"two queries disagree: {first}, {second}"
            return f"{label} {first.labels[label]}"
    return "nothing"


def check_sums(rig: Rig, results: Results) -> None:
    assert {sample.labels["core"] for sample in results.hooks_by_core if sample.value > 0} == {"0", "1"}, results.hooks_by_core
    (whole,) = ask(rig, "rate(ankusa_ingest_duration_seconds_sum[1m]) / rate(ankusa_ingest_duration_seconds_count[1m])")
    parts = sum(sample.value for sample in results.mean_by_stage)
    assert abs(parts - whole.value) <= whole.value / 10, f"the stages add up to {parts} s, but an acknowledgement takes {whole.value} s"


def check_dashboard(rig: Rig) -> None:
    for panel in json.loads((REPOSITORY / "docs/ops/dashboard.json").read_text())["panels"]:
        for target in panel["targets"]:
            # Some panels hide the series that are zero.
            expression = target["expr"].removesuffix(" > 0").replace("$instance", ".*").replace("$__rate_interval", "1m")
            assert rig.query(expression), f"the panel '{panel['title']}' is empty: {expression}"


def stalling(rig: Rig, fault: Fault) -> AbstractContextManager[None]:
    def stall_once() -> None:
        with fault(rig):
            time.sleep(STALL_SECONDS)
        time.sleep(STALL_SECONDS / 2)

    return repeated(stall_once)


def milliseconds(samples: list[Sample], label: str) -> str:
    return ", ".join(f"{sample.labels[label]} {sample.value * 1000:.1f} ms" for sample in samples)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True, help="the node's program")
    binary = parser.parse_args().binary.resolve()
    with tempfile.TemporaryDirectory(prefix="stalls-", dir=REPOSITORY / "target") as directory, start(binary, Path(directory)) as rig:
        # New brokers are slow at first, and Prometheus needs a few seconds to find its target.
        time.sleep(RANGE_SECONDS)
        for expected, fault in ROUNDS.items():
            with stalling(rig, fault):
                # Afterwards the range of the queries has nothing of the previous round.
                time.sleep(RANGE_SECONDS + 4)
                results = Results(*(ask(rig, query) for query in page_queries()))
                check_sums(rig, results)
            found = cause(results)
            print(f"{found}: {milliseconds(results.mean_by_stage, 'stage')}; {milliseconds(results.attempt_by_sink, 'sink')}")
            assert found == expected, f"the queries name {found} instead of {expected}: {results}"
        check_dashboard(rig)
    print("stalls: passed")


if __name__ == "__main__":
    main()
