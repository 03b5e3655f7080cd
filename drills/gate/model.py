"""The columns of the table in parts.py."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto


class Tier(Enum):
    DEFAULT = auto()
    SECOND = auto()  # Runs with --full or --only, or if one of its paths has changed.
    LONG = auto()  # Runs with --full, or if it is due.


class Permit(Enum):
    """What the host must allow. A part that the host forbids does not fail the gate."""

    IO_URING = auto()
    PTRACE = auto()
    MOUNTS = auto()
    DEVICES = auto()  # Loop devices and FUSE.
    CGROUPS = auto()
    DEVICE_MAPPER = auto()
    DEBIAN_AMD64 = auto()
    INSTALLING = auto()  # --no-install forbids it.


class Mark(Enum):
    """The reason in a Rust test's `#[ignore]`."""

    NONE = ""
    SLOW = "slow"
    SECOND_TIER = "slow: second tier"
    FULL_GATE = "slow: full gate"
    OTHER = "other"  # Any other reason, such as "needs minio".


@dataclass(frozen=True)
class Tests:
    """A selection of Rust tests."""

    # A regular expression for the names of the test programs.
    programs: str = ".*"
    # If there are filters, a test's path contains one of them. They are separated by spaces.
    filters: str = ""
    # A test's path does not contain this.
    skip: str = ""
    marks: Sequence[Mark] = (Mark.NONE,)
    # The part runs them as `cargo test` does, so --passed applies.
    is_like_cargo: bool = False

    def selects(self, path: str, mark: Mark, is_full: bool) -> bool:
        if mark not in self.marks or (self.skip and self.skip in path):
            return False
        if mark is Mark.OTHER and "::slow::" in path and not is_full:
            return False
        return not self.filters or any(text in path for text in self.filters.split())


@dataclass(frozen=True)
class Part:
    name: str
    tier: Tier
    # A line of Bash, which can call the functions in commands.sh.
    command: str = "run_tests"
    # What `run_tests` runs.
    tests: Tests | None = None
    # Names from needs.py or drills/servers/tools, "kafka" for three brokers, and "sudo", separated by spaces.
    needs: str = ""
    needs_build: bool = True
    permits: Sequence[Permit] = ()
    # A regular expression that matches the start of a changed file's path.
    paths: str = ""
    # A command. If it succeeds, the part runs in every tier.
    is_due: Sequence[str] = ()
    on_epoll: bool = False
    # --resume repeats a long part after a change of the manual only if this is set.
    reads_manual: bool = False
    # The Kafka brokers are stopped at this point, even if the part is not selected.
    stops_brokers: bool = False

    def __post_init__(self) -> None:
        assert bool(self.paths) == (self.tier is Tier.SECOND), f"{self.name}: exactly the second tier has paths"
        assert bool(self.tests) == ("run_tests" in self.command), f"{self.name}: `tests` and `run_tests` go together"


@dataclass(frozen=True)
class Lane:
    """Parts that run one after the other."""

    parts: Sequence[Part]
    niceness: int = 0
