"""Runs the selected parts, and records their output, times and results."""

import os
import re
import shlex
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

from host import KAFKA_DIR, LOGS, Host, output
from model import Lane, Part, Permit
from needs import BUILD_PACKAGES, debian_packages, python_requirements, servers
from parts import LINTS, STAGES

from results import Results

SLOWEST_TESTS = 20
SUMMARY = LOGS / "summary"
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def log_of(name: str) -> Path:
    return LOGS / f"{name.replace('/', '-')}.log"


def append(file: Path, line: str) -> None:
    with file.open("a") as stream:
        stream.write(f"{line}\n")


def place_in_summary(line: str) -> int:
    """The parts that have passed come first, from the slowest to the fastest."""
    passed = re.search(r": ok, (\d+) s", line)
    return -int(passed[1]) if passed else 1


def stop_brokers() -> None:
    if (KAFKA_DIR / "state").is_dir():
        subprocess.run(["drills/kafka", "down"], check=True)


def with_descendants(pids: Sequence[int]) -> list[int]:
    children: dict[int, list[int]] = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            parent = int(stat.read_bytes().rpartition(b")")[2].split()[1])
            children.setdefault(parent, []).append(int(stat.parent.name))
    found = list(pids)
    for pid in found:
        found.extend(children.pop(pid, []))
    return found


class Runner:
    def __init__(self, host: Host, planned: Sequence[Part], is_full: bool, results: Results) -> None:
        self.host = host
        self.planned = planned
        self.is_full = is_full
        self.result_files = {part.name: results.file_of(part) for part in planned}
        self.tools = sorted({need for part in planned for need in part.needs.split()})
        self.needs_build = any(part.needs_build for part in planned)
        self.started = time.monotonic()
        self.passed: list[str] = []
        self.failed: list[str] = []
        self.skipped: list[str] = []
        self.is_parallel = False
        self.is_stopping = False
        self.running: set[subprocess.Popen[bytes]] = set()
        self.printing = threading.Lock()

    def shell(self, command: str, on_epoll: bool = False) -> list[str]:
        backend = "epoll" if on_epoll else self.host.backend
        return ["drills/gate/commands.sh", backend, str(self.is_full).lower(), command]

    def show(self, text: bytes) -> None:
        with self.printing:
            sys.stdout.buffer.write(text)
            sys.stdout.buffer.flush()

    def run(self, name: str, command: Sequence[str]) -> bool:
        """The output of parallel commands is shown at their end, so that it does not interleave."""
        if self.is_stopping:
            return False
        self.show(f"== {name}\n".encode())
        started = time.monotonic()
        with log_of(name).open("wb", buffering=0) as log:
            process = subprocess.Popen(command, stdout=log if self.is_parallel else subprocess.PIPE, stderr=subprocess.STDOUT)
            self.running.add(process)
            while process.stdout and (text := os.read(process.stdout.fileno(), 65536)):
                log.write(text)
                self.show(text)
            _, status, usage = os.wait4(process.pid, 0)
            self.running.remove(process)
            process.returncode = os.waitstatus_to_exitcode(status)
        # A signal to the process group can end the part before the main thread has handled it.
        if -process.returncode in STOP_SIGNALS:
            self.is_stopping = True
        if self.is_parallel:
            self.show(log_of(name).read_bytes())
        if self.is_stopping:
            return False
        is_ok = process.returncode == 0
        (self.passed if is_ok else self.failed).append(name)
        times = f"{time.monotonic() - started:.0f} s, {usage.ru_utime + usage.ru_stime:.0f} s of CPU time"
        line = f"== {name}: {'ok' if is_ok else 'FAILED'}, {times}"
        self.show(f"{line}\n".encode())
        append(SUMMARY, line)
        if name in self.result_files:
            append(self.result_files[name], line)
        return is_ok

    def stop(self, number: int, _frame: object) -> None:
        self.is_stopping = True
        # A part's shell does not pass the signal on. What runs as root gets it from sudo.
        for pid in with_descendants([process.pid for process in list(self.running)]):
            with suppress(ProcessLookupError, PermissionError):
                os.kill(pid, number)

    def skip(self, part: Part, reason: str) -> None:
        self.skipped.append(part.name)
        append(SUMMARY, f"== {part.name}: NOT RUN, {reason}")

    def run_part(self, part: Part, niceness: int) -> None:
        needs = part.needs.split()
        if "sudo" in needs and self.host.lacks_sudo():
            return self.skip(part, "it needs root, and this host has no sudo")
        missing = next(filter(None, map(self.host.why_missing, needs)), None)
        # The other probes need root, and would blame the host for a refused sudo.
        permits = [permit for permit in part.permits if not missing or permit in (Permit.IO_URING, Permit.PTRACE)]
        if forbidden := next(filter(None, map(self.host.why_forbidden, permits)), None):
            self.skip(part, forbidden)
        elif missing and os.environ.get("CI") == "true":
            self.run(part.name, self.shell(shlex.join(["fail", f"NOT RUN, {missing}"])))
        elif missing:
            self.skip(part, missing)
        elif "kafka" in needs and not self.start_brokers():
            self.skip(part, "the brokers did not start")
        else:
            self.run(part.name, ["nice", "-n", str(niceness), *self.shell(part.command, part.on_epoll), part.name])

    def start_brokers(self) -> bool:
        return (KAFKA_DIR / "state").is_dir() or self.run("start brokers", ["drills/kafka", "up", "separate"])

    def run_lane(self, lane: Lane) -> None:
        for part in lane.parts:
            if part in self.planned and not self.is_stopping:
                self.run_part(part, lane.niceness)
            if part.stops_brokers:
                stop_brokers()

    def side_by_side(self, jobs: Sequence[Callable[[], object]]) -> None:
        self.is_parallel = len(jobs) > 1
        with ThreadPoolExecutor(len(jobs)) as threads:
            for job in [threads.submit(job) for job in jobs]:
                job.result()

    def install_compiler(self, may_prompt: bool) -> None:
        for_build = BUILD_PACKAGES if self.needs_build else []
        wanted = [*for_build, *debian_packages(self.tools)] if self.host.may_install else []
        missing = " ".join(output("drills/servers/tools", "missing", *wanted).split())
        purposes = [f"install {missing}"] if missing else []
        if "sudo" in self.tools:
            purposes.append("run the drills that mount file systems")
        if purposes:
            self.host.ask_for_sudo(", and to ".join(purposes), may_prompt or bool(missing))
        if missing and not self.host.has_root:
            sys.exit(f"drills/check: install these packages, or pass --no-install: {missing}")
        os.environ["ANKUSA_SUDO_ASKED"] = "true"
        subprocess.run(["drills/servers/tools", "packages", *for_build], check=True)

    def install_and_lint(self) -> None:
        if self.host.may_install:
            packages = shlex.join(["drills/servers/tools", "packages", *debian_packages(self.tools)])
            libraries = shlex.join(["install_python", *python_requirements(self.tools)])
            if not self.run("install tools", self.shell(f"{packages} && {libraries}")):
                return
            # A part reports the server that it lacks.
            self.run("install servers", self.shell(f"drills/servers/tools install {shlex.join(servers(self.tools))} || true"))
            if "kafka" in self.tools:
                self.run("install Kafka", ["drills/kafka", "jars"])
        self.run_lane(LINTS)

    def run_all(self, may_prompt: bool) -> None:
        """The gate continues after a failure, except one of the build, the installation or the first lints."""
        LOGS.mkdir(parents=True, exist_ok=True)
        SUMMARY.write_text("")
        (LOGS / "tests.json").unlink(missing_ok=True)
        stop_brokers()
        self.install_compiler(may_prompt)
        # With a test among the targets, the dependencies get the same features as for the other tests.
        build = partial(self.run, "build", self.shell("build_programs"))
        self.side_by_side([build, self.install_and_lint] if self.needs_build else [self.install_and_lint])
        if self.failed or self.is_stopping:
            return
        if self.needs_build:
            self.find_backend()
        for stage in STAGES:
            self.side_by_side([partial(self.run_lane, lane) for lane in stage])

    def find_backend(self) -> None:
        self.host.backend = output("target/debug/io-backend")
        os.environ["EXPECTED_IO_BACKEND"] = self.host.backend
        line = f"== the I/O back end of this host: {self.host.backend}"
        print(line)
        append(SUMMARY, line)

    def print_slowest_tests(self) -> None:
        times = [
            (float(seconds), test, part)
            for part in self.passed + self.failed
            for test, seconds in re.findall(r"^test (\S+) .* <([\d.]+)s>$", log_of(part).read_text(errors="replace"), re.MULTILINE)
        ]
        if times:
            print("== the slowest tests:")
        for seconds, test, part in sorted(times, reverse=True)[:SLOWEST_TESTS]:
            print(f"{seconds:7.1f} s  {test} ({part})")

    def report(self) -> bool:
        """Prints the summary, and returns whether the gate has passed."""
        unreached = [part for part in self.planned if part.name not in self.passed + self.failed + self.skipped]
        for part in unreached:
            self.skip(part, "the gate stopped before its end")
        self.print_slowest_tests()
        for log in map(log_of, self.failed):
            print(f"== from {log}:")
            if subprocess.run(["grep", "-a", "-m", "3", "-A", "12", "panicked at", log], check=False).returncode != 0:
                subprocess.run(["tail", "-n", "40", log], check=False)
        for line in sorted(SUMMARY.read_text().splitlines(), key=place_in_summary):
            print(line)
        print(f"== total: {time.monotonic() - self.started:.0f} s, {len(self.failed)} parts failed, {len(self.skipped)} not run")
        return not self.failed and not unreached and any(part.name in self.passed for part in self.planned)
