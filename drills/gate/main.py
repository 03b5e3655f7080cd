"""Installs what the tests need (Debian or Ubuntu, as root or with sudo) and runs them."""

import argparse
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import NoReturn

from host import KAFKA_DIR, Host, output, succeeds
from model import Part, Tier
from parts import ALL_PARTS, EVERY_PART
from runner import STOP_SIGNALS, Runner, stop_brokers

from results import Results


class Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        self.exit(os.EX_USAGE, f"{self.format_usage()}{self.prog}: {message}\n")


PARSER = Parser(
    prog="drills/check",
    description=__doc__,
    epilog="With CI=true, a part that cannot run fails the gate, unless the host forbids it.",
    allow_abbrev=False,
)
PARSER.add_argument("--changed", metavar="COMMIT", help="also run the second-tier parts whose files differ from COMMIT")
PARSER.add_argument("--full", action="store_true", help="also run the whole second tier, the long drills, the mutation checks and the fuzzer")
PARSER.add_argument("--only", metavar="REGEX", help="run only the parts whose name matches")
PARSER.add_argument("--resume", action="store_true", help="leave out the parts that have passed on the same inputs; ignored with CI=true")
PARSER.add_argument("--passed", metavar="FILE", help="leave out the tests that have passed in this output of `cargo test`")
PARSER.add_argument("--no-install", action="store_true", help="use only the programs that are already installed")
PARSER.add_argument("--list", action="store_true", help="print the names of the parts that would run")
PARSER.add_argument("--list-tools", action="store_true", help='print the programs and libraries that they need, and "sudo" if one needs root')


def changed_files(commit: str) -> list[str]:
    if not succeeds("git", "rev-parse", "--verify", f"{commit}^{{commit}}"):
        PARSER.error(f"{commit} is not a commit of this clone")
    tracked = output("git", "diff", "--name-only", "--no-renames", commit, "--")
    return tracked.splitlines() + output("git", "ls-files", "--others", "--exclude-standard").splitlines()


def select(is_full: bool, only: str | None, changed: list[str]) -> list[Part]:
    def is_in_tier(part: Part) -> bool:
        if is_full or part.tier is Tier.DEFAULT or (part.is_due and succeeds(*part.is_due)):
            return True
        has_changed = any(re.match(f"{part.paths}|{EVERY_PART}", file) for file in changed)
        return part.tier is Tier.SECOND and (bool(only) or has_changed)

    parts = [part for part in ALL_PARTS if is_in_tier(part)]
    # --only is a POSIX expression.
    names = "\n".join(part.name for part in parts)
    matches = subprocess.run(["grep", "-E", "--", only or ""], input=names, stdout=subprocess.PIPE, text=True, check=False)
    return [part for part in parts if part.name in matches.stdout.splitlines()]


def set_environment(may_install: bool) -> None:
    os.environ["PATH"] = f"{Path.cwd()}/target/python/bin:{Path.cwd()}/target/servers/bin:{os.environ['PATH']}"
    os.environ["ANKUSA_NO_INSTALL"] = "false" if may_install else "true"
    os.environ["ANKUSA_KAFKA_DIR"] = str(KAFKA_DIR)
    os.environ["ANKUSA_CLIPPY"] = str(succeeds("drills/servers/tools", "has-pinned-rust")).lower()
    # Node tests mostly wait, so they use more threads than a small host has cores.
    os.environ["RUST_TEST_THREADS"] = os.environ.get("RUST_TEST_THREADS") or str(max(4, len(os.sched_getaffinity(0))))
    os.environ["PROPTEST_RNG_SEED"] = os.environ.get("PROPTEST_RNG_SEED") or "1"


def main() -> int:
    options = PARSER.parse_args()
    if "" in (options.only, options.changed):
        PARSER.error("--only and --changed need a value")
    if options.passed and not os.path.isfile(options.passed):
        PARSER.error(f"{options.passed} is not a file")
    planned = select(options.full, options.only, changed_files(options.changed) if options.changed else [])
    results = Results(options.full)
    may_resume = options.resume and os.environ.get("CI") != "true"
    kept = {part.name: line for part in planned if may_resume and (line := results.last_pass(part))}
    planned = [part for part in planned if part.name not in kept]
    if options.list or options.list_tools:
        lines = [line for part in planned for line in (part.needs.split() if options.list_tools else [part.name])]
        sys.stdout.write("".join(f"{line}\n" for line in lines))
        return 0
    if not planned and not kept:
        PARSER.error(f"no part matches '{options.only}'; see --full --list")
    for line in kept.values():
        print(f"{line}, in an earlier run")
    if not planned:
        return 0

    set_environment(not options.no_install)
    os.environ["GATE_PASSED"] = options.passed or ""
    runner = Runner(Host(not options.no_install), planned, options.full, results)
    for number in STOP_SIGNALS:
        # A signal that nohup has disabled stays disabled.
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, runner.stop)
    try:
        # The default gate leaves out its drills that need root, instead of asking for a password only for them.
        runner.run_all(may_prompt=options.full or bool(options.only))
    finally:
        has_passed = runner.report()
        stop_brokers()
    return 0 if has_passed else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except subprocess.CalledProcessError as error:
        sys.exit(f"drills/check: {error}")
