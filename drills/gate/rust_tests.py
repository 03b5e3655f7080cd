"""Runs the Rust tests of a part, or checks that every test has a part.

usage: rust_tests.py run PART IS_FULL PREFIX...
       rust_tests.py check

It calls the test programs directly, because `cargo test` would wait for a build that is running.
"""

import json
import os
import re
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from host import LOGS, output
from model import Mark, Part, Tests
from parts import ALL_PARTS, NODE


@dataclass(frozen=True)
class Program:
    name: str
    executable: str
    directory: Path


Selection = dict[Program, list[str]]


@cache
def built_programs(is_node_enough: bool) -> list[Program]:
    """Reads Cargo's list of what the gate has built. Of two builds of a program, the later one counts."""
    listing = LOGS / os.environ.get("GATE_PROGRAMS", "programs.json" if is_node_enough else "tests.json")
    if not listing.exists():
        subprocess.run(["drills/gate/commands.sh", "", "false", "build_tests"], check=True)
    artifacts = map(json.loads, listing.read_text().splitlines())
    tests = {artifact["target"]["name"]: artifact for artifact in artifacts if artifact.get("profile", {}).get("test")}
    return [Program(name, test["executable"], Path(test["manifest_path"]).parent) for name, test in tests.items()]


@cache
def marks_in(program: Program) -> dict[str, Mark]:
    def listed(*options: str) -> list[str]:
        return re.findall(r"^(\S+): test$", output(program.executable, "--list", *options), re.MULTILINE)

    marks = dict.fromkeys(listed(), Mark.NONE)
    if ignored := listed("--ignored"):
        # This runs nothing, and prints why.
        text = output(program.executable, "--exact", *ignored)
        reasons = dict(re.findall(r"^test (\S+) .*ignored, (.*)$", text, re.MULTILINE))
        slow = {mark.value: mark for mark in (Mark.SLOW, Mark.SECOND_TIER, Mark.FULL_GATE)}
        marks |= {name: slow.get(reasons.get(name, ""), Mark.OTHER) for name in ignored}
    return marks


def select(tests: Tests, is_full: bool) -> Selection:
    """Exits if a filter matches nothing: renaming a test must not remove it from its part."""
    programs = [program for program in built_programs(tests.programs == NODE) if re.fullmatch(tests.programs, program.name)]
    selection = {
        program: [name for name, mark in marks_in(program).items() if tests.selects(name, mark, is_full)] for program in programs
    }
    for text in tests.filters.split() or [""]:
        if not any(text in name for names in selection.values() for name in names):
            sys.exit(f"no test matches: {text or tests}")
    return selection


def passed_in(log: str) -> dict[str, set[str]]:
    """The tests that have passed in this output of `cargo test`, by program."""
    sections = re.split(r"^ +Running .*/(\w+)-[0-9a-f]+\)$", log, flags=re.MULTILINE)
    return {
        program: set(re.findall(r"^test (\S+) .*\.\.\. ok$", text, re.MULTILINE))
        for program, text in zip(sections[1::2], sections[2::2], strict=True)
    }


def run(part: Part, is_full: bool, prefix: Sequence[str]) -> bool:
    assert part.tests, f"{part.name} declares no tests"
    log = os.environ.get("GATE_PASSED")
    passed = passed_in(Path(log).read_text(errors="replace")) if log and part.tests.is_like_cargo else {}
    is_ok = True
    for program, selected in select(part.tests, is_full).items():
        names = [name for name in selected if name not in passed.get(program.name, ())]
        if selected:
            print(f"{program.executable}: {len(names)} tests to run, {len(selected) - len(names)} passed earlier", flush=True)
        if names:
            # --report-time is an unstable option.
            environment = ["env", "RUSTC_BOOTSTRAP=1", f"CARGO_MANIFEST_DIR={program.directory}"]
            options = ["-Zunstable-options", "--report-time", "--include-ignored", "--exact"]
            command = [*prefix, *environment, program.executable, *options, *names]
            is_ok &= subprocess.run(command, cwd=program.directory, stdin=subprocess.DEVNULL, check=False).returncode == 0
    return is_ok


def every_test_has_a_part() -> bool:
    everything = {(program.name, name) for program in built_programs(False) for name in marks_in(program)}
    left = set(everything)
    for part in ALL_PARTS:
        if part.tests:
            left -= {(program.name, name) for program, names in select(part.tests, True).items() for name in names}
    for program_name, name in sorted(left):
        print(f"no part in drills/gate/parts.py runs {name} of {program_name}")
    print(f"{len(everything)} tests, {len(left)} without a part")
    return not left


def main() -> bool:
    match sys.argv[1:]:
        case ["run", name, is_full, *prefix]:
            return run(next(part for part in ALL_PARTS if part.name == name), is_full == "true", prefix)
        case ["check"]:
            return every_test_has_a_part()
    sys.exit(__doc__)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
