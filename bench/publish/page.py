"""The generated regions of docs/internals/benchmarks.md."""

import dataclasses

import comparisons
from curves import DISK, KAFKA, NODE, Curves
from markup import median, origin, paragraph, polled_seconds, ratio, table, with_range
from results import PERCENTILES, Host, Run

# The rows of a table, with the name that ankusa-bench gives each.
INIT_MODES = {"`disk`": "disk, cores 1", "Kafka": "Kafka, cores 1"}
MODES = {"`disk`": f"{NODE} (disk)", "Kafka": f"{NODE} (Kafka)", "Bucket": f"{NODE} (bucket)"}
DESTINATIONS = {"Kafka": "kafka-hang", "An HTTP consumer": "http-hang"}
SUCCESSORS = {
    "Replacement, Kafka": "replacement on Kafka",
    "Rescue, Kafka": "rescue on Kafka",
    "Replacement, bucket": "replacement on a bucket",
}
# How often the benchmarks look at the node, in seconds.
RECOVERY_POLL_S = 0.5
HOST_LOSS_POLL_S = 0.05
GROUPS = {"1,000": "1000 groups", "One": "one group"}


def latency(curves: Curves, all_runs: dict[str, Run]) -> list[str]:
    """The p99 stands beside its two controls: the floor in the same run, and the node on a disk in memory."""
    run, in_memory = curves.runs(all_runs)
    floor = curves.floors[0]
    header = ["Hooks per second", *(f"Ack {p}" for p in PERCENTILES), f"p99 of the {floor}", f"Ack p99, {in_memory.disk.label}"]
    rows = [
        [
            f"{rate:,}",
            *map(median, curves.latencies(run, NODE, rate)),
            median(curves.latencies(run, floor, rate)[1]),
            median(curves.latencies(in_memory, NODE, rate)[1]),
        ]
        for rate in run.rates
    ]
    return [table(header, rows), origin(run), origin(in_memory)]


def with_row_title(warning: str) -> str:
    """Names the subject of a warning as the table of `init` does."""
    subject, _, text = warning.partition(": ")
    titles = {name: title for title, name in INIT_MODES.items()}
    return f"{titles[subject]}: {text}" if subject in titles else warning


def init(run: Run) -> list[str]:
    header = [
        "Mode", "Hooks per second", "The core was busy for", "CPU of the core", "CPU of background threads",
        *(f"Ack {p}" for p in PERCENTILES),
    ]
    rows = [
        [
            title,
            with_range(run.figures[f"{name}: delivered"]),
            median(comparisons.percent(run.figures[f"{name}: busy share of the cores"])),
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
    gain = ratio(run.figures[f"webhooks, {NODE} over ANKUSA_SHA_KERNELS=off"])
    return [f"The kernels multiply the node's rate by {gain}.", origin(run)]


def modes(run: Run) -> list[str]:
    rate = run.rates[0]

    def p50_and_p99(subject: str) -> list[str]:
        return [median(figure) for figure in run.latencies(f"modes {rate}/s, {subject}")[:2]]

    def over_nginx(subject: str) -> list[str]:
        return [ratio(run.figures[f"modes, {subject} over nginx: {what}"]) for what in ("rate", "CPU")]

    header = ["Subject", "Rate over nginx", "CPU time over nginx", f"Ack p50 at {rate:,} per second", "Ack p99"]
    rows = [[title, *over_nginx(name), *p50_and_p99(name)] for title, name in MODES.items()]
    rows += [[title, "", "", *p50_and_p99(name)] for title, name in {"nginx": "nginx", "Bare producer": "bare producer"}.items()]
    records = with_range(run.figures["modes, bare producer: confirmed"])
    stored = median(run.figures[f"modes, {MODES['Kafka']}: on a broker"])
    brokers = f"The bare producer has published {records} records per second to one partition. With lz4, each replica stores {stored} per hook."
    return [table(header, rows), paragraph(brokers), origin(run)]


def recovery(run: Run) -> list[str]:
    header = [f"Destination, at {run.rates[0]:,} hooks per second", "The backlog falls after", "It is gone after"]
    rows = [
        # If the node takes too long, the run has a warning in place of the figure.
        [title, *(polled_seconds(run.figures.get(f"{fault}: the backlog {event}"), RECOVERY_POLL_S) for event in ("falls", "is gone"))]
        for title, fault in DESTINATIONS.items()
    ]
    return [table(header, rows), origin(run)]


def host_loss(run: Run) -> list[str]:
    counts = {"Missing": "missing", "Delivered twice": "delivered twice", "In seconds of traffic": "delivered twice, as traffic"}
    times = {"Until ready": "until ready", "From ready until the backlog is gone": "until the backlog is gone, from ready"}
    rows = [
        [
            title,
            *(median(run.figures[f"{case}, {figure}: {NODE}"]) for figure in counts.values()),
            *(polled_seconds(run.figures[f"{case}, {figure}: {NODE}"], HOST_LOSS_POLL_S) for figure in times.values()),
        ]
        for title, case in SUCCESSORS.items()
    ]
    return [table(["Successor and intake log", *counts, *times], rows), origin(run)]


def order(run: Run) -> list[str]:
    rows = [[title, ratio(run.figures[f"ordered, {groups}: two cores over one core"])] for title, groups in GROUPS.items()]
    return [table(["Groups", "Rate on two cores over one core"], rows), origin(run)]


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
        **comparisons.regions(runs),
        **{curves.table: latency(curves, runs) for curves in (DISK, KAFKA)},
        "init": init(runs["init"]),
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
