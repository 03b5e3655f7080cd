"""Remembers the result of each part, together with a hash of its inputs."""

import hashlib
import os
import re
import subprocess
from pathlib import Path

from host import LOGS, output
from model import Part, Tier

MANUAL = re.compile(r"[^/]*\.md|docs/.*\.(md|png|svg)|(bench|drills|wal)/[^/]*\.md|engine/(formats|delivery/README)\.md")
# Seeds, numbers of seeds and compiler settings.
SETTINGS = re.compile(r"ANKUSA_|PROPTEST_|CARGO_PROFILE_|RUSTFLAGS$")


class Results:
    def __init__(self, is_full: bool) -> None:
        listing = output("sh", "-c", "git ls-files -z --cached --others --exclude-standard 2>/dev/null || true")
        files = sorted({name for name in listing.split("\0") if os.path.isfile(name)})
        settings = sorted(item for item in os.environ.items() if SETTINGS.match(item[0]))
        compiler = subprocess.getoutput("rustc --version")
        # Some parts do more in the full gate.
        code = hashlib.sha256(repr((is_full, settings, compiler)).encode())
        everything = code.copy()
        for name in files:
            entry = repr((name, os.access(name, os.X_OK), hashlib.sha256(Path(name).read_bytes()).digest())).encode()
            everything.update(entry)
            if not MANUAL.fullmatch(name):
                code.update(entry)
        self.knows_inputs = bool(files)
        self.of_code = LOGS / f"results-{code.hexdigest()[:16]}"
        self.of_everything = LOGS / f"results-{everything.hexdigest()[:16]}"

    def file_of(self, part: Part) -> Path:
        return self.of_code if part.tier is Tier.LONG and not part.reads_manual else self.of_everything

    def last_pass(self, part: Part) -> str | None:
        """The part's line in the summary, if its last run on these inputs has passed."""
        file = self.file_of(part)
        if not self.knows_inputs or not file.exists():
            return None
        lines = [line for line in file.read_text().splitlines() if line.startswith(f"== {part.name}: ")]
        return lines[-1] if lines and lines[-1].startswith(f"== {part.name}: ok") else None
