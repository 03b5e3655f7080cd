"""Follows the instructions of a Markdown page.

| In the page | The test |
|---|---|
| An `sh` block | Runs each line, which must succeed. A node or a consumer keeps its terminal busy. |
| A `text` block | Requires its lines in the output of the last command, or of the consumer after "The consumer prints:". `…` matches any text. |
| A `rust` block | Requires its lines, in their order, in the engine's example. |
| "Save this as `NAME`" | Writes the next block to that file. |
| "In the first terminal", "second" or "third" | Switches to that shell. Each has its own variables and directory. |
| "Stop the node with Ctrl-C", or "the consumer" | Sends `SIGINT` and waits for the exit. |
"""

import re
import shlex
import shutil
import socket
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from terminal import BINARY, REPOSITORY, Terminal, wait_until

PORTS = {"node": (4000, 4002), "consumer": (8080,)}
SERVERS = {"node": r"(\S*/)?ankusa serve\b", "consumer": r"(python3|node) \S*(consumer|handler)\."}
EXAMPLE = REPOSITORY / "engine/storage/examples/lose_a_disk.rs"
BUILD = 'mkdir -p target/debug && ln -sf "$ANKUSA_BINARY" target/debug/ankusa'
INSTRUCTION = re.compile(
    r"[Ii]n (?:a|the) (?P<terminal>first|second|third) terminal|[Ss]top the (?P<server>node|consumer) with Ctrl-C"
)


@dataclass(frozen=True)
class Block:
    prose: str
    """The text since the previous block, on one line."""
    language: str
    text: str


def blocks(page: str) -> Iterator[Block]:
    for prose, language, text in re.findall(r"(.*?)^ *```(\w*)\n(.*?)^ *```$", page, re.DOTALL | re.MULTILINE):
        yield Block(" ".join(prose.split()), language, text)


def missing_lines(expected: str, output: str) -> list[str]:
    """The expected lines that the output lacks. Spacing is ignored, and … matches any text."""
    actual = [" ".join(line.split()) for line in output.splitlines()]

    def is_present(line: str) -> bool:
        pattern = ".*".join(re.escape(part) for part in " ".join(line.split()).split("…"))
        return any(re.fullmatch(pattern, candidate) for candidate in actual)

    return [line for line in expected.splitlines() if not is_present(line)]


def require_excerpt(code: str) -> None:
    """The code must be lines of the example, which `cargo test` runs. Indentation is ignored."""
    remaining = map(str.strip, EXAMPLE.read_text().splitlines())
    for line in filter(None, map(str.strip, code.splitlines())):
        assert line in remaining, f"{EXAMPLE.name} lacks this line, or has it earlier: {line}"


def require_free(port: int) -> None:
    """Tests the port by binding it, so that its owner receives no connection."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError as error:
            raise AssertionError(
                f"cannot follow the page: another process uses port {port} ({error.strerror}). Stop it and run the test again."
            ) from None


def is_free(port: int) -> bool:
    try:
        require_free(port)
    except AssertionError:
        return False
    return True


class Reader:
    """Runs a page's blocks in a directory that stands in for a clone."""

    def __init__(self, clone: Path) -> None:
        assert not Path("/etc/ankusa/ankusa.yml").exists(), (
            "cannot follow the page: its commands would use the installed /etc/ankusa/ankusa.yml"
        )
        shutil.copytree(REPOSITORY / "docs/examples", clone / "docs/examples")
        self.clone = clone
        self.terminals: dict[str, Terminal] = {}
        self.servers: dict[str, Terminal] = {}
        self.terminal = self.open("first")
        self.has_background_node = False
        self.commands: list[str] = []
        """Every command of the page that has run."""

    def close(self) -> None:
        for terminal in self.terminals.values():
            terminal.close()

    def open(self, name: str) -> Terminal:
        if name not in self.terminals:
            self.terminals[name] = Terminal(self.clone)
            self.terminals[name].run(f"ANKUSA_BINARY={shlex.quote(str(BINARY))}")
        return self.terminals[name]

    def follow(self, page: str) -> None:
        for block in blocks(page):
            for instruction in INSTRUCTION.finditer(block.prose):
                if instruction["terminal"]:
                    self.terminal = self.open(instruction["terminal"])
                else:
                    self.servers.pop(instruction["server"]).interrupt()
            if block.language == "sh":
                for command in block.text.replace("\\\n", "").splitlines():
                    self.execute(command)
            elif block.language == "text":
                # A text block before the first command is a diagram.
                if self.commands:
                    self.expect(block)
            elif block.language == "rust":
                require_excerpt(block.text)
            elif block.language != "mermaid":
                name = re.search(r"Save this as `([\w.]+)`", block.prose)
                assert name, f"the page does not say what to do with this block:\n{block.text}"
                (self.terminal.directory() / name[1]).write_text(block.text)

    def check_ports(self) -> None:
        """Each documented port must be free or belong to a server that this reader started."""
        for server, ports in PORTS.items():
            if server in self.servers:
                assert self.servers[server].is_busy(), f"the {server} exited:\n{self.servers[server].transcript()}"
            elif not (server == "node" and self.has_background_node):
                for port in ports:
                    require_free(port)

    def execute(self, command: str) -> None:
        self.check_ports()
        self.commands.append(command)
        if command.endswith(" && pip install stripe"):
            # The gate has installed a pinned version.
            return
        if command.startswith("cargo test "):
            # CI runs this command before the gate.
            assert command in (REPOSITORY / ".ci/run").read_text()
            return
        if build := re.fullmatch(r"cargo (?:build|run) --no-default-features(?: -- (.*))?", command):
            self.terminal.run(BUILD)
            if not build[1]:
                return
            command = f"target/debug/ankusa {build[1]}"
        for server, pattern in SERVERS.items():
            if re.match(pattern, command) and not command.endswith(" &"):
                self.terminal.serve(command)
                self.servers[server] = self.terminal
                return
        if command.endswith(" &"):
            self.has_background_node = True
        if command.endswith(" $!; wait"):
            self.terminal.run(command)
            wait_until(lambda: all(map(is_free, PORTS["node"])), self.terminal.transcript)
            self.has_background_node = False
            return
        # curl exits with 0 whatever the status is.
        assert not re.search(r"HTTP/1.1 [45]", self.terminal.run(command)), self.terminal.transcript()

    def expect(self, block: Block) -> None:
        terminal = self.servers["consumer"] if block.prose.endswith("The consumer prints:") else self.terminal

        def failure() -> str:
            return f"the output lacks {missing_lines(block.text, terminal.output())}:\n{terminal.transcript()}"

        def has_output() -> bool:
            if not missing_lines(block.text, terminal.output()):
                return True
            assert terminal.is_busy(), failure()
            return False

        wait_until(has_output, failure)
