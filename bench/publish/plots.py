"""Plots the engine beside its peers, and ack latency by offered load."""

import io
import math

import matplotlib
from matplotlib import style
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import MaxNLocator, NullLocator, StrMethodFormatter
from matplotlib.typing import RcKeyType

from comparisons import ENGINE_CASES, ENGINES
from curves import NODE, Curves
from markup import number
from results import PERCENTILES, Run

# The color, line and marker of the node and of each floor. The colors remain distinct with red-green color blindness.
LINES = [("#0072b2", "-", "o"), ("#e69f00", "--", "s"), ("#555555", ":", "^")]
ENGINE_COLORS = ["#0072b2", "#bbbbbb", "#e69f00", "#e69f00"]
# A fixed salt makes the IDs in the file the same in every run.
SETTINGS: dict[RcKeyType, object] = {"svg.hashsalt": "ankusa", "svg.fonttype": "none", "font.sans-serif": ["DejaVu Sans"], "font.size": 11}
NO_METADATA = {"Creator": None, "Date": None, "Format": None, "Type": None}


def draw_panel(axes: Axes, curves: Curves, run: Run, column: int) -> None:
    for subject, (color, line, marker) in zip([NODE, *curves.floors], LINES):
        figures = [curves.latencies(run, subject, rate)[column] for rate in run.rates]
        values = [figure.median if figure else math.nan for figure in figures]
        axes.plot(run.rates, values, label=subject, color=color, linestyle=line, marker=marker, markersize=5)
    axes.set_title(f"{PERCENTILES[column]}, {run.disk.label}", fontsize="medium")
    axes.grid(color="#dddddd")


def scale(axes: Axes, highest_rate: int) -> None:
    """Gives the latency a logarithmic axis that begins and ends at a power of ten."""
    axes.set_yscale("log")
    lowest, highest = axes.get_ylim()
    ticks = [10.0**power for power in range(math.floor(math.log10(lowest)), math.ceil(math.log10(highest)) + 1)]
    axes.set_yticks(ticks, [f"{tick:,g}" for tick in ticks])
    axes.set_ylim(ticks[0], ticks[-1])
    axes.yaxis.set_minor_locator(NullLocator())
    axes.set_xlim(0, highest_rate * 1.08)
    axes.xaxis.set_major_locator(MaxNLocator(4, steps=[1, 2, 5, 10]))
    axes.xaxis.set_major_formatter(StrMethodFormatter("{x:,.0f}"))


def by_load(curves: Curves, all_runs: dict[str, Run]) -> str:
    """Returns an SVG file, with a row for each disk and a column for each percentile."""
    runs = curves.runs(all_runs)
    # The default style replaces the settings of the user's matplotlibrc.
    with style.context("default"), matplotlib.rc_context(SETTINGS):
        figure = Figure(figsize=(9.6, 6.6))
        figure.subplots_adjust(left=0.11, right=0.97, top=0.83, bottom=0.1, wspace=0.1, hspace=0.22)
        panels = figure.subplots(len(runs), len(PERCENTILES), sharex=True, sharey=True, squeeze=False)
        for run, row in zip(runs, panels):
            for column, axes in enumerate(row):
                draw_panel(axes, curves, run, column)
        # The panels share their axes.
        first = panels[0][0]
        scale(first, max(rate for run in runs for rate in run.rates))
        figure.suptitle(curves.title, fontsize="x-large")
        figure.supxlabel("Offered hooks per second")
        figure.supylabel("Latency in ms", x=0.012)
        figure.legend(handles=first.get_lines(), loc="center", bbox_to_anchor=(0.5, 0.91), ncols=len(LINES), frameon=False)
        return as_svg(figure)


def engines(run: Run) -> str:
    """Returns an SVG file, with a panel for each size of the hooks and of the groups."""
    with style.context("default"), matplotlib.rc_context(SETTINGS):
        figure = Figure(figsize=(9.6, 4.8))
        figure.subplots_adjust(left=0.11, right=0.98, top=0.82, bottom=0.04, wspace=0.06, hspace=0.3)
        for case, axes in zip(ENGINE_CASES, figure.subplots(2, 2, sharey=True).flat, strict=True):
            rates = [case.figure(run, f"{subject}: rate").median for subject in ENGINES]
            bars = axes.barh(ENGINES, rates, color=ENGINE_COLORS)
            axes.bar_label(bars, [number(rate) for rate in rates], padding=4)
            axes.set_title(case.title, fontsize="medium", loc="left")
            axes.set(xlim=(0, max(rates) * 1.25), ylim=(len(ENGINES) - 0.5, -0.5), xticks=[])
            axes.tick_params(left=False)
            axes.spines[["top", "right", "bottom"]].set_visible(False)
        figure.suptitle(f"Hooks committed per second, on a {run.disk.label}", fontsize="x-large")
        return as_svg(figure)


def as_svg(figure: Figure) -> str:
    svg = io.StringIO()
    figure.savefig(svg, format="svg", metadata=NO_METADATA)
    return "".join(f"{line.rstrip()}\n" for line in svg.getvalue().splitlines())
