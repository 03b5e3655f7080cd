"""Tests the selection, the summary and the use of sudo in drills/check. The build and sudo are stubs."""

import json
import os
import re
import select
import shutil
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

# A test program. $TESTS and $IGNORED have the names of its tests, and $REASON says why those are ignored.
PROGRAM = """case "$*" in
  --list*--ignored*) for name in $IGNORED; do echo "$name: test"; done ;;
  --list*) for name in $TESTS $IGNORED; do echo "$name: test"; done ;;
  --exact*) for name in $IGNORED; do echo "test $name ... ignored, ${REASON:-needs a server}"; done ;;
  *) shift 4; for name; do echo "test $name ... ok <${#name}.0s>"; done; exit "${STATUS:-0}" ;;
esac"""
# Asks for a password without -n, and accepts it unless $REFUSE is set. It runs no command.
SUDO = """case $1 in
  -n) [ -e granted ] ;;
  *) echo prompt >>calls && [ -z "$REFUSE" ] && touch granted ;;
esac"""


class Gate(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.root)
        self.stub("program", PROGRAM)
        self.name_program("node")
        self.stub("bin/rustc", "echo rustc ${RUST:-1.100.0}")
        (self.root / "Cargo.toml").write_text('rust-version = "1.100"\n')
        for profile in ("debug", "optimized"):
            self.stub(f"target/{profile}/ankusa-drills", "true")
        self.stub("target/debug/io-backend", '[ $# != 0 ] || exec echo "${BACKEND:-io_uring}"; shift; exec "$@"')
        self.stub("bin/id", "echo 1000")
        self.stub("bin/sudo", SUDO)
        self.stub("bin/dpkg-query", "false")
        for installer in ("bin/apt-get", "bin/micromamba", "bin/rustup", "target/python/bin/pip", "drills/kafka"):
            self.stub(installer, f"echo {installer} >>calls")
        (self.root / "drills/servers").mkdir()
        (self.root / "drills/manual").mkdir()
        for script in ("check", "servers/tools", "manual/first-use"):
            shutil.copy(Path(__file__).parents[1] / script, self.root / "drills" / script)
        shutil.copytree(Path(__file__).parent, self.root / "drills/gate")
        (self.root / "calls").touch()

    def stub(self, name: str, script: str) -> None:
        file = self.root / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"#!/bin/sh\n{script}\n")
        file.chmod(0o755)

    def name_program(self, name: str) -> None:
        program = str(self.root / "program")
        built = {"profile": {"test": True}, "target": {"name": name}, "manifest_path": program, "executable": program}
        self.stub("drills/cargo", f"echo '{json.dumps(built)}'")

    def calls(self) -> list[str]:
        return (self.root / "calls").read_text().split()

    def check(self, status: int, *arguments: str, **variables: str) -> str:
        environment = {"PATH": f"{self.root}/bin:{os.environ['PATH']}", **variables}
        command = [str(self.root / "drills/check"), *arguments]
        result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=600, check=False)
        self.assertEqual(result.returncode, status, result.stdout + result.stderr)
        return result.stderr + result.stdout

    def only(self, status: int, parts: str, **variables: str) -> str:
        return self.check(status, "--no-install", "--full", "--only", f"^({parts})$", **variables)

    def test_a_selection_without_parts_fails(self) -> None:
        self.assertIn("no part matches", self.check(64, "--only", "mistyped"))

    def test_first_use_is_in_the_default_gate_after_a_change_of_the_readme_or_the_toolchain(self) -> None:
        def git(*arguments: str) -> str:
            return subprocess.check_output(["git", "-c", "user.name=test", "-c", "user.email=test", *arguments], cwd=self.root, text=True)

        def is_selected_after(name: str, text: str) -> bool:
            (self.root / name).write_text(text)
            git("add", name, "Cargo.toml")
            git("commit", "--quiet", "--message", name)
            return "first use" in self.check(0, "--list").splitlines()

        git("init", "--quiet")
        self.assertTrue(is_selected_after("README.md", "first"))
        record = f'README.md = {git("rev-parse", "HEAD:README.md")}rust-version = "1.100"\n'
        self.assertFalse(is_selected_after("drills/manual/first-use.passed", record))
        self.assertTrue(is_selected_after("README.md", "second"))
        self.assertFalse(is_selected_after("README.md", "first"))
        self.assertFalse(is_selected_after("Cargo.toml", 'rust-version = "1.100"\nedition = "2024"\n'))
        self.assertTrue(is_selected_after("Cargo.toml", 'rust-version = "1.101"\n'))

    def test_every_filter_needs_a_test_that_runs(self) -> None:
        part, most = "tests without the ring", "http1::a web::a restart::a dead_letters_are_listed"
        self.only(0, part, TESTS=f"{most} port::a")
        self.only(1, part, TESTS=f"{most} port::a", STATUS="101")
        self.assertIn("no test matches: port::", self.only(1, part, TESTS=most, IGNORED="port::a"))
        self.assertIn("no test matches", self.only(1, "tests, node"))
        self.only(0, "HTTP sink conformance", IGNORED="with_http_consumer::a")
        self.only(1, "HTTP sink conformance")

    def test_a_test_without_a_part_fails_the_gate(self) -> None:
        with (self.root / "drills/gate/parts.py").open("a") as table:
            table.write("ALL_PARTS = [part for part in ALL_PARTS if not part.tests or part.name == 'tests, node']\n")
        self.only(0, "every test has a part", TESTS="a", IGNORED="b", REASON="slow")
        self.assertIn("runs b of node", self.only(1, "every test has a part", TESTS="a", IGNORED="b", REASON="slow: mistyped"))

    def test_a_mark_selects_the_tier_and_the_slowest_test_is_printed_first(self) -> None:
        output = self.only(0, "tests, node|tests, second tier", TESTS="a", IGNORED="bb", REASON="slow: second tier")
        self.assertRegex(output, r"slowest tests:\n +2.0 s  bb \(tests, second tier\)\n +1.0 s  a \(tests, node\)\n==")

    def test_a_test_is_left_out_only_if_it_has_passed_in_the_same_program_and_way(self) -> None:
        self.name_program("live")
        lines = ["  Running x (deps/live-0f)", "test a ... ok", "test b ... FAILED", "  Running y (deps/other-0f)", "test c ... ok"]
        (self.root / "log").write_text("\n".join(lines))
        for part, expected in (("tests", ["b", "c"]), ("tests on epoll, all", ["a", "b", "c"])):
            output = self.check(0, "--no-install", "--passed", "log", "--only", f"^{part}$", TESTS="a b c")
            self.assertEqual(re.findall(r"test (\w) \.\.\. ok", output), expected)

    def test_a_lint_installs_and_builds_nothing_and_fails_only_with_the_pinned_rust(self) -> None:
        self.stub("bin/cargo", "false")
        self.stub("drills/cargo", "echo build >>calls")
        self.assertIn("format lints: FAILED", self.check(1, "--only", "format lints"))
        self.assertIn("findings ignored", self.check(0, "--only", "format lints", RUST="1.101.0"))
        self.assertEqual(self.calls(), [])

    def test_a_run_of_cargo_needs_a_test_and_no_failure(self) -> None:
        for passed, exit_code, status in ((1, 0, 0), (0, 0, 1), (1, 101, 1)):
            self.stub("bin/cargo", f"echo 'test result: ok. {passed} passed'; exit {exit_code}")
            self.assertIn("test result", self.only(status, "default features"))

    def test_a_missing_server_is_counted_and_not_installed(self) -> None:
        self.assertRegex(self.only(0, "cores|host-loss|fleet"), r"0 parts failed, 2 not run\n$")
        self.only(1, "cores|host-loss", CI="true")
        self.only(1, "host-loss")
        self.assertEqual(self.calls(), [])

    def test_a_host_without_io_uring_passes_and_is_told_what_it_forbids(self) -> None:
        output = self.only(0, "kill|kill, epoll", BACKEND="epoll", CI="true")
        self.assertIn("kill: NOT RUN, this host forbids io_uring", output)
        self.assertIn("kill, epoll: ok", output)

    def test_a_resumed_gate_runs_only_what_has_not_passed_on_its_inputs(self) -> None:
        self.stub("bin/git", r"printf 'docs/README.md\0engine/intro.md\0'")
        self.stub("target/debug/ankusa-drills", '[ "$1" = cores ]')
        self.stub("bin/faketime", "true")
        parts = ["cores", "kill", "operator, long", "sim, long"]
        self.stub("engine/intro.md", "old")
        self.only(1, "|".join(parts))

        def left(**variables: str) -> list[str]:
            return self.check(0, "--full", "--resume", "--list", "--only", f"^({'|'.join(parts)})$", **variables).splitlines()

        self.assertEqual(left(), ["kill"])
        for variables in ({"CI": "true"}, {"ANKUSA_SIM_SEED": "2"}, {"RUST": "1.101.0"}):
            self.assertEqual(left(**variables), parts)
        self.stub("docs/README.md", "new")
        self.assertEqual(left(), parts[:-1])
        self.stub("engine/intro.md", "new")
        self.assertEqual(left(), parts)

    def test_only_a_long_drill_uses_the_optimized_programs(self) -> None:
        self.stub("target/optimized/ankusa-drills", 'echo "$3" >>calls')
        self.only(0, "kill|kill, long")
        self.assertEqual(self.calls(), ["target/optimized/ankusa"])

    def test_the_parts_after_a_failed_build_are_counted(self) -> None:
        self.stub("drills/cargo", "false")
        self.assertRegex(self.only(1, "cores|kill"), r"1 parts failed, 2 not run\n$")

    def test_two_lanes_run_side_by_side(self) -> None:
        os.mkfifo(self.root / "pipe")
        self.stub("target/debug/ankusa-drills", 'if [ "$1" = sim ]; then echo "niceness $(nice)" >pipe; else cat pipe; fi')
        self.assertIn("niceness 19", self.only(0, "sim|cores"))

    def test_a_signal_stops_the_gate_and_fails_it(self) -> None:
        os.mkfifo(self.root / "pipe")
        self.stub("target/debug/ankusa-drills", "echo >pipe; exec sleep 600")
        command = [str(self.root / "drills/check"), "--no-install", "--only", "^(cores|kill)$"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True) as gate:
            (self.root / "pipe").read_text()
            os.killpg(gate.pid, signal.SIGTERM)
            self.assertIn("kill: NOT RUN, the gate stopped", gate.communicate()[0])
        self.assertEqual(gate.returncode, 1)

    def test_a_signal_to_the_gate_alone_reaches_the_programs_of_its_parts(self) -> None:
        os.mkfifo(self.root / "pipe")
        self.stub("target/debug/ankusa-drills", "(echo started; exec sleep 600) >pipe; true")
        command = [str(self.root / "drills/check"), "--no-install", "--only", "^cores$"]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as gate, (self.root / "pipe").open() as pipe:
            self.assertEqual(pipe.readline(), "started\n")
            gate.terminate()
            # The pipe ends when the program does.
            self.assertTrue(select.select([pipe], [], [], 60)[0])
        self.assertEqual(gate.returncode, 1)

    def test_sudo_asks_once(self) -> None:
        self.assertIn("sudo is needed to install gcc", self.check(0, "--full", "--only", "^(cores|power-fuse|disk)$"))
        self.assertEqual(self.calls().count("prompt"), 1)

    def test_a_refused_sudo_is_not_blamed_on_the_host(self) -> None:
        self.assertIn("disk: NOT RUN, sudo was refused", self.only(0, "cores|power-fuse|disk", REFUSE="1"))
        self.assertEqual(self.calls(), ["prompt"])
        self.only(1, "cores|power-fuse", REFUSE="1", CI="true")
        self.assertIn("or pass --no-install", self.check(1, "--only", "cores", REFUSE="1"))

    def test_the_list_has_unique_names_and_no_side_effects(self) -> None:
        names = self.check(0, "--full", "--list").splitlines()
        self.assertCountEqual(names, set(names))
        self.assertEqual(self.calls(), [])
        self.assertRegex(self.check(0, "--list"), "tests, node(?s:.*)delivery to PostgreSQL")

    def test_the_settings_of_sinks_and_stores_select_their_servers(self) -> None:
        for area, part in (("broker_sinks", "tests on Kafka"), ("sink_auth", "tests on an OAuth2 server"), ("backup", "tests on MinIO")):
            self.stub("bin/git", f"echo engine/config/src/areas/{area}.rs")
            self.assertIn(part, self.check(0, "--changed", "main", "--list"))


if __name__ == "__main__":
    unittest.main()
