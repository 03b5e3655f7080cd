"""Stores a report of ankusa-bench as the data of one table, without paths or host names.

Usage: record.py TABLE REPORT_JSON SECONDS ARGUMENT...

SECONDS is how long ankusa-bench ran, and the ARGUMENTs are its own.
"""

import json
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from results import REPOSITORY, RESULTS

PROGRAM_SOURCES = ["*.rs", "*Cargo.toml", "Cargo.lock"]


def git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], cwd=REPOSITORY, text=True).strip()


def commit() -> str:
    is_modified = git("status", "--porcelain", "--", *PROGRAM_SOURCES) != ""
    return git("rev-parse", "--short=8", "HEAD") + ("-modified" if is_modified else "")


def disk_label(table: str, is_virtual: bool) -> str:
    if table.endswith("-in-memory"):
        return "disk in memory"
    return "virtual disk" if is_virtual else "local disk"


def facts(table: str, report: dict[str, Any], seconds: int, arguments: list[str]) -> dict[str, Any]:
    host, settings = report["host"], report["settings"]
    return {
        "version": host["version"],
        "commit": commit(),
        "date": datetime.fromtimestamp(host["at_unix_s"], UTC).date().isoformat(),
        "host": {
            "cpu": host["cpu"],
            "cpus": len(host["cores"]),
            "has_sha_instructions": not {"sha_ni", "sha2"}.isdisjoint(Path("/proc/cpuinfo").read_text().split()),
            "is_virtual": host["virtual_machine"],
            "memory_gib": round(host["memory_bytes"] / 2**30),
            "linux": host["kernel"].split("-")[0],
        },
        "disk": {
            "label": disk_label(table, host["virtual_machine"]),
            "file_system": host["storage"]["file_system"],
            "write_cache": host["storage"]["write_cache"],
        },
        "command": " ".join(["ankusa-bench", *arguments]),
        "rounds": int(arguments[arguments.index("--rounds") + 1]),
        # A report also lists the defaults of options that its part does not use.
        "round_s": settings["duration_s"] if "--duration" in arguments else None,
        "rates": settings["rates"] if "--rates" in arguments else [],
        "took_s": seconds,
        "warnings": report["warnings"],
    }


def figure_line(figure: dict[str, Any]) -> str:
    keys = ["median", "min", "max"] if figure["rounds"] > 1 else ["median"]
    values = {key: float(f"{figure[key]:.5g}") for key in keys}
    return f"    {json.dumps(figure['name'])}: {json.dumps({**values, 'unit': figure['unit']})}"


def main() -> None:
    table, report_path, seconds, *arguments = sys.argv[1:]
    report = json.loads(Path(report_path).read_text())
    head = json.dumps(facts(table, report, int(seconds), arguments), indent=2).removesuffix("\n}")
    # With one line for each figure, the file and its changes are easy to read.
    figures = ",\n".join(figure_line(figure) for figure in report["figures"])
    (RESULTS / f"{table}.json").write_text(f'{head},\n  "figures": {{\n{figures}\n  }}\n}}\n')


if __name__ == "__main__":
    main()
