"""Reads the tasks of docs/operate/routine.md, and runs their commands as written."""

import os
import re
import shlex
import sys
from dataclasses import dataclass, field
from pathlib import Path

from production import check_output, line_pattern, run

PAGE = Path(__file__).parents[3] / "docs/operate/routine.md"
# The container's root directory.
ROOT = Path("root")
# The process IDs of the containers' systemd. SECOND is empty if there is one host.
FIRST = sys.argv[1]
SECOND = os.environ.get("SECOND_HOST", "")
HOSTS = [host for host in [FIRST, SECOND] if host]
TWO_HOSTS = "On two hosts"


def root_of(host: str) -> Path:
    return ROOT if host == FIRST else Path("second")


@dataclass
class Step:
    command: str
    output: list[str] = field(default_factory=list)
    # What the reader changes in the editor that the command opens.
    edit: list[str] = field(default_factory=list)


class Section:
    """The commands below one heading that have not run yet."""

    def __init__(self, text: str) -> None:
        self.steps: list[Step] = []
        for language, block in re.findall(r"^```(\w*)\n(.*?)^```$", text.replace("\\\n", ""), re.DOTALL | re.MULTILINE):
            if language == "console":
                for command, *output in (part.splitlines() for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]):
                    self.steps.append(Step(command, output))
            else:
                assert language == "diff", f"the drill cannot perform this block:\n{block}"
                self.steps[-1].edit = block.splitlines()

    def run(self, count: int = 1, user: str | None = None, host: str = FIRST) -> str:
        """Runs the next commands, and returns the output of the last. A second host then pulls their changes."""
        is_change = any(re.search(r"ankusa source |sudoedit .*yml", step.command) for step in self.steps[:count])
        for _ in range(count):
            step = self.steps.pop(0)
            command = step.command
            if step.edit:
                file = root_of(host) / command.removeprefix("sudoedit /")
                (root_of(host) / "root/edited").write_text(edited(file.read_text(), step.edit))
                command = f"SUDO_EDITOR='cp /root/edited' {command}"
            output = run(f"runuser --login {user} --command {shlex.quote(command)}" if user else command, host=host)
            check_output(step.output, output)
        if SECOND and is_change:
            pull = sections()[TWO_HOSTS]
            pull.run()
            assert "an edit of this host" not in pull.run(host=SECOND)
        return output


def edited(text: str, diff: list[str]) -> str:
    """Replaces the `-` lines, which must occur once, with the `+` lines. A `…` in those keeps the rest of the line."""
    old = "".join(rf"^ *{line_pattern(line[1:])}\n" for line in diff if line.startswith("-"))
    new = "".join(f"{line[1:]}\n" for line in diff if line.startswith("+"))
    start = diff[0][1:].removesuffix("…")
    result, count = re.compile(old, re.MULTILINE).subn(lambda found: new.replace("…\n", found[0].removeprefix(start)), text)
    assert count == 1, f"the file has the lines of this edit {count} times: {diff}"
    return result


def sections() -> dict[str, Section]:
    introduction, *parts = re.split(r"^## (.*)\n", PAGE.read_text(), flags=re.MULTILINE)
    assert "```" not in introduction
    return {heading: Section(text) for heading, text in zip(parts[::2], parts[1::2], strict=True)}
