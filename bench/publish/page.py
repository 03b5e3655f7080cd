"""The generated regions of docs/internals/benchmarks.md."""

import dataclasses

from curves import DISK, KAFKA, NODE, Curves
from markup import median, paragraph, ratio, table, with_range
from results import PERCENTILES, Host, Run

# The rows of a table, with the name that ankusa-bench gives each.
INIT_MODES = {"`disk`": "disk, cores 1", "Kafka": "Kafka, cores 1", "Log in a directory": "cores 1"}
MODES = {"`disk`": f"{NODE} (disk)", "Kafka": f"{NODE} (Kafka)", "Bucket": f"{NODE} (bucket)", "nginx": "nginx"}
DESTINATIONS = {"Kafka": "kafka-hang", "An HTTP consumer": "http-hang"}
HASHING = {"With the kernels": NODE, "Without them": "ANKUSA_SHA_KERNELS=off"}
SUCCESSORS = {
    "Replacement, Kafka": "replacement on Kafka",
    "Rescue, Kafka": "rescue on Kafka",
    "Replacement, bucket": "replacement on a bucket",
}
GROUPS = {"1,000": "1000 groups", "One": "one group"}


def origin(run: Run) -> str:
    """Says where the figures of a table come from, and repeats the warnings of its run."""
    rounds = "one round" if run.rounds == 1 else f"{run.rounds} rounds"
    length = f" of {run.round_s:g} s" if run.round_s else ""
    text = f"*Measured on a {run.disk.label}, in {rounds}{length}. [Data](../../bench/results/{run.name}.json).*"
    warnings = "\n".join(f"- {warning}" for warning in run.warnings)
    return paragraph(text) + (f"\n\n{warnings}" if warnings else "")


def latency(curves: Curves, run: Run) -> list[str]:
    floor = curves.floors[0]
    header = [f"Hooks per second, {run.disk.label}", *(f"{name} {p}" for name in ("Ack", floor.capitalize()) for p in PERCENTILES)]
    rows = [
        [f"{rate:,}", *(median(figure) for subject in (NODE, floor) for figure in curves.latencies(run, subject, rate))]
        for rate in run.rates
    ]
    return [table(header, rows), origin(run)]


def with_row_title(warning: str) -> str:
    """Names the subject of a warning as the table of `init` does."""
    subject, _, text = warning.partition(": ")
    titles = {name: title for title, name in INIT_MODES.items()}
    return f"{titles[subject]}: {text}" if subject in titles else warning


def init(run: Run) -> list[str]:
    header = [
        f"Mode, {run.disk.label}", "Hooks per second", "CPU of the core", "CPU of background threads",
        *(f"Ack {p}" for p in PERCENTILES),
    ]
    rows = [
        [
            title,
            with_range(run.figures[f"{name}: delivered"]),
            median(run.figures[f"{name}: CPU of the cores"]),
            median(run.figures[f"{name}: CPU of background threads"]),
            *map(median, run.latencies(f"{name}, half of the rate")),
        ]
        for title, name in INIT_MODES.items()
    ]
    return [table(header, rows), origin(dataclasses.replace(run, warnings=[with_row_title(text) for text in run.warnings]))]


def sharing(run: Run) -> list[str]:
    rows = [
        [f"{rate:,}", ratio(run.figures[f"sharing, 2 cores at {rate}/s each: CPU of one node over separate nodes"])]
        for rate in run.rates
    ]
    return [table(["Hooks per second and core", "One node over two nodes"], rows), origin(run)]


def hashing(run: Run) -> list[str]:
    rows = [
        [title, with_range(run.figures[f"webhooks, {name}: delivered"]), median(run.figures[f"webhooks, {name}: CPU"])]
        for title, name in HASHING.items()
    ]
    gain = ratio(run.figures[f"webhooks, {NODE} over {HASHING['Without them']}"])
    return [table(["Hashing", "Hooks per second", "CPU per hook"], rows), f"The ratio of the two rates is {gain}.", origin(run)]


def modes(run: Run) -> list[str]:
    rate = run.rates[0]

    def p50_and_p99(subject: str) -> list[str]:
        return [median(figure) for figure in run.latencies(f"modes {rate}/s, {subject}")[:2]]

    header = ["Subject", "Hooks per second", "CPU per hook, all threads", f"Ack p50 at {rate:,} per second", "Ack p99"]
    rows = [
        [title, with_range(run.figures[f"modes, {name}: delivered"]), median(run.figures[f"modes, {name}: CPU"]), *p50_and_p99(name)]
        for title, name in MODES.items()
    ]
    rows.append(["Bare producer", with_range(run.figures["modes, bare producer: confirmed"]), "", *p50_and_p99("bare producer")])
    stored = median(run.figures[f"modes, {MODES['Kafka']}: on a broker"])
    return [table(header, rows), f"With lz4, each replica on the brokers stores {stored} per hook.", origin(run)]


def recovery(run: Run) -> list[str]:
    header = [f"Destination, at {run.rates[0]:,} hooks per second", "The backlog falls after", "It is gone after"]
    rows = [
        # If the node takes too long, the run has a warning in place of the figure.
        [title, *(median(run.figures.get(f"{fault}: the backlog {event}")) for event in ("falls", "is gone"))]
        for title, fault in DESTINATIONS.items()
    ]
    return [table(header, rows), origin(run)]


def host_loss(run: Run) -> list[str]:
    columns = {
        "Missing": "missing",
        "Delivered twice": "delivered twice",
        "In seconds of traffic": "delivered twice, as traffic",
        "Until ready": "until ready",
        "From ready until the backlog is gone": "until the backlog is gone, from ready",
    }
    rows = [
        [title, *(median(run.figures[f"{case}, {figure}: {NODE}"]) for figure in columns.values())]
        for title, case in SUCCESSORS.items()
    ]
    return [table(["Successor and intake log", *columns], rows), origin(run)]


def order(run: Run) -> list[str]:
    rows = [
        [title, *(with_range(run.figures[f"ordered, {groups}: {cores}"]) for cores in ("one core", "two cores"))]
        for title, groups in GROUPS.items()
    ]
    return [table(["Groups", "Hooks per second on one core", "On two cores"], rows), origin(run)]


def backlog_memory(run: Run) -> list[str]:
    rows = [
        ["An undelivered hook", with_range(run.figures["resident, a hook without key"])],
        ["A dedupe key", with_range(run.figures["resident, the key alone"])],
    ]
    return [table(["Item", "Resident memory"], rows), origin(run)]


def backlog_startup(run: Run) -> list[str]:
    ready = with_range(run.figures[f"boot with 1000000 hooks, {NODE}: ready after"])
    return [f"After `kill -9`, a node with a million waiting hooks and their dedupe keys is ready in {ready}.", origin(run)]


def describe(host: Host) -> str:
    kind = "virtual CPUs" if host.is_virtual else "CPUs"
    sha = "with" if host.has_sha_instructions else "without"
    return f"{host.cpus} {kind} ({host.cpu}) {sha} SHA instructions, {host.memory_gib} GiB of memory and Linux {host.linux}"


def hosts(runs: dict[str, Run]) -> list[str]:
    tables: dict[Host, list[str]] = {}
    for run in runs.values():
        tables.setdefault(run.host, []).append(f"`{run.name}`")
    if len(tables) == 1:
        return [paragraph(f"All tables are from a host with {describe(host)}.") for host in tables]
    return [paragraph(f"The host of {', '.join(names)} has {describe(host)}.") for host, names in tables.items()]


def builds(runs: dict[str, Run]) -> list[str]:
    tables: dict[str, list[str]] = {}
    for run in runs.values():
        tables.setdefault(f"version {run.version}, commit {run.commit}", []).append(f"`{run.name}`")
    if len(tables) == 1:
        return [paragraph(f"The figures are from {build}.") for build in tables]
    return [paragraph(f"The data of {', '.join(names)} is from {build}.") for build, names in tables.items()]


def regions(runs: dict[str, Run]) -> dict[str, list[str]]:
    """The blocks of Markdown in each region."""
    return {
        **{run.name: latency(curves, run) for curves in (DISK, KAFKA) for run in curves.runs(runs)},
        "init": init(runs["init"]),
        "init-in-memory": init(runs["init-in-memory"]),
        "sharing": sharing(runs["sharing"]),
        "hashing": hashing(runs["hashing"]),
        "modes": modes(runs["modes"]),
        "recovery": recovery(runs["recovery"]),
        "host-loss": host_loss(runs["host-loss"]),
        "order": order(runs["order"]),
        "backlog-memory": backlog_memory(runs["backlog-memory"]),
        "backlog-startup": backlog_startup(runs["backlog-startup"]),
        "hosts": [*hosts(runs), *builds(runs)],
    }
