"""Writes the generated regions of the benchmarks page and of the README, and the plots. bench/render runs this."""

import re
from pathlib import Path

import page
import plots
import readme
from curves import DISK, KAFKA
from results import REPOSITORY, RESULTS, Run, load

PAGE = REPOSITORY / "docs/internals/benchmarks.md"
README = REPOSITORY / "README.md"
REGION = re.compile(r"^<!-- bench/render: (?P<name>[\w-]+) -->\n.*?^<!-- end -->$", re.MULTILINE | re.DOTALL)


def fill(markdown: str, regions: dict[str, list[str]]) -> str:
    """Replaces the content of each region. The text must mark every region once, and no others."""
    marked = sorted(REGION.findall(markdown))
    if marked != sorted(regions):
        raise ValueError(f"the text marks the regions {marked}, but must mark {sorted(regions)}")

    def filled(region: re.Match[str]) -> str:
        name = region["name"]
        return "\n\n".join([f"<!-- bench/render: {name} -->", *regions[name], "<!-- end -->"])

    return REGION.sub(filled, markdown)


def files(runs: dict[str, Run]) -> dict[Path, str]:
    """The content that each file must have."""
    return {
        PAGE: fill(PAGE.read_text("utf-8"), page.regions(runs)),
        README: fill(README.read_text("utf-8"), readme.regions(runs)),
        PAGE.with_suffix("") / "engines.svg": plots.engines(runs["engines"]),
        **{PAGE.with_suffix("") / f"{curves.table}.svg": plots.by_load(curves, runs) for curves in (DISK, KAFKA)},
    }


if __name__ == "__main__":
    for path, content in files(load(RESULTS)).items():
        path.write_text(content, "utf-8")
