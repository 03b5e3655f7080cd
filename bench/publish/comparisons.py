"""The regions of the benchmarks page that show ankusa beside something else."""

from dataclasses import dataclass

from curves import NODE
from markup import in_milliseconds, median, number, origin, ratio, table, with_range
from results import Figure, Run

ENGINES = [NODE, "raw device", "RocksDB", "fjall"]
SERVERS = {"ankusa": NODE, "Redis": "redis", "PostgreSQL": "postgresql", "JetStream": "nats"}
CONNECTIONS = [16, 256]
HANDLER = "small handler"
IO_PATHS = {"glommio alone": "ANKUSA_IO_RING=off", "epoll": "ANKUSA_NODE_IO_BACKEND=epoll"}
BODIES = {"1 KB": "1024 B", "10 KB": "webhooks"}


@dataclass(frozen=True)
class EngineCase:
    kilobytes: int
    hooks_per_sync: int

    @property
    def title(self) -> str:
        return f"{self.kilobytes} KB, " + ("alone" if self.hooks_per_sync == 1 else f"in groups of {self.hooks_per_sync}")

    def figure(self, run: Run, name: str) -> Figure:
        return run.figures[f"{self.kilobytes * 1000} bytes, {self.hooks_per_sync} per sync, {name}"]


ENGINE_CASES = [EngineCase(kilobytes, hooks) for kilobytes in (1, 10) for hooks in (1, 25)]


def engines(run: Run) -> list[str]:
    header = ["Hooks", "Subject", "Hooks per second", "ankusa's rate over it", "p99", "CPU time per hook", "Bytes written per byte"]
    rows = [
        [
            case.title if subject == NODE else "",
            subject,
            median(case.figure(run, f"{subject}: rate")),
            "" if subject == NODE else ratio(case.figure(run, f"{NODE} over {subject}")),
            *(median(case.figure(run, f"{subject}: {what}")) for what in ("p99 of all rounds", "CPU", "bytes written per byte")),
        ]
        for case in ENGINE_CASES
        for subject in ENGINES
    ]
    return [table(header, rows, names=2), origin(run)]


def peers(run: Run) -> list[str]:
    def row(title: str, name: str) -> list[str]:
        connections = max(CONNECTIONS, key=lambda count: run.figures[f"{name} durable writes at {count}"].median)
        best = run.figures[f"{name} durable writes at {connections}"].median
        return [title, str(connections), number(best / own_best), in_milliseconds(run.figures[f"{name} p99 at {connections}"])]

    own_best = max(run.figures[f"{NODE} durable writes at {count}"].median for count in CONNECTIONS)
    header = ["Server", "Connections at its highest rate", "That rate over ankusa's", "p99 at that rate"]
    return [table(header, [row(title, name) for title, name in SERVERS.items()]), origin(run)]


def small_handler(run: Run) -> list[str]:
    rows = [
        [title, *(ratio(run.figures[f"Kafka, {name} over {HANDLER}: {what}"]) for what in ("rate", "CPU"))]
        for title, name in {"Only acknowledging": f"{NODE}, paused", "Also delivering": NODE}.items()
    ]
    return [table(["The node", "Rate over the handler's", "CPU time per hook over the handler's"], rows), origin(run)]


def design(run: Run) -> list[str]:
    rows = [
        [f"`{mode}`", median(percent(run.figures[f"{mode} at 512: core busy"])), in_milliseconds(run.figures[f"{mode} at 512: ack p99"])]
        for mode in ("disk", "dual")
    ]
    share = ratio(run.figures["dual at 512: over disk"])
    return [f"Here `dual` has {share} of the rate of `disk`.", table(["Mode", "The core was busy for", "Ack p99"], rows), origin(run)]


def percent(share: Figure) -> Figure:
    return Figure(share.median * 100, "%")


def io_paths(run: Run) -> list[str]:
    rows = [
        [title, *(ratio(run.figures[f"{bodies}, {NODE} over {variant}"]) for bodies in BODIES.values())]
        for title, variant in IO_PATHS.items()
    ]
    return [table(["The rate of the node's own ring over", *(f"With {title}" for title in BODIES)], rows), origin(run)]


def pacing(run: Run) -> list[str]:
    def row(status: int, setting: str) -> list[str]:
        def figure(what: str) -> Figure:
            return run.figures[f"{status}, pacing {setting}: {what}"]

        shares = [median(percent(figure(what))) for what in ("share delivered", "share of the capacity")]
        return [str(status), setting.capitalize(), *shares, with_range(figure("requests per hook"))]

    header = ["Refusal", "Pacing", "Hooks delivered", "Capacity used", "Requests per delivered hook"]
    return [table(header, [row(status, setting) for status in (429, 503) for setting in ("adaptive", "off")], names=2), origin(run)]


def regions(runs: dict[str, Run]) -> dict[str, list[str]]:
    return {
        "engines": engines(runs["engines"]),
        "peers": peers(runs["peers"]),
        "small-handler": small_handler(runs["small-handler"]),
        "design": design(runs["design"]),
        "io-paths": io_paths(runs["io-paths"]),
        "pacing": pacing(runs["pacing"]),
    }
