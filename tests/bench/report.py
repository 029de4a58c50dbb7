"""Turns the results.json of run.py into results.md and comparison.svg in the same directory, and prints the tables."""

import argparse
import json
import statistics
from pathlib import Path

import matplotlib

from figures import as_text

matplotlib.use("svg")
import matplotlib.pyplot as pyplot  # noqa: E402

# Text stays text, and the same results give the same file.
pyplot.rcParams |= {"svg.fonttype": "none", "svg.hashsalt": "0", "font.family": "sans-serif", "font.size": 9}

# With less idle time than this, a latency shows the queue for a core rather than the server, and is not reported.
IDLE_PERCENT_MIN = 15
LATENCIES = "p50, ms", "p99, ms"
SATURATED = "saturated"
PAUSE = "pause of a producer, s"
# The title, the subtitle, the load and the figure of each panel of the chart.
PANELS = [
    ("Produce, MB/s", "large batches", "bulk", "produce, MB/s"),
    ("Consume, MB/s", "from the page cache", "bulk", "consume, MB/s"),
    ("Transaction p50, ms", "one record", "transaction", "p50, ms"),
    ("Latency p50, ms", "250/s to 6 partitions", "250/s to 6", "p50, ms"),
    ("Latency p99, ms", "250/s to 6 partitions", "250/s to 6", "p99, ms"),
    ("Latency p99, ms", "250/s to 200 partitions", "250/s to 200", "p99, ms"),
    ("CPU of three nodes, cores", "250/s to 6 partitions", "250/s to 6", "servers, cores"),
    ("Memory of three nodes, MiB", "250/s to 6 partitions", "250/s to 6", "servers, MiB"),
    ("Disk writes per record", "250/s to 6 partitions", "250/s to 6", "disk writes per record"),
    ("Pause after kill -9, s", "of a leader", "kill a leader", PAUSE),
    ("Pause after kill -9, s", "of leader and controller", "kill a leader that is the active controller", PAUSE),
    ("Start of a new cluster, s", "until the first write", "start", "until the first acknowledgement, s"),
]
PANELS_IN_A_ROW = 3
# A cluster has a dark color for its default, and a light one for its variant.
COLORS = "#1f6feb", "#9ec5fe", "#57606a", "#c4cad1", "#bc4c00", "#ffc099"


def values(results, load, column, figure):
    runs = (run["figures"] for run in results["runs"] if (run["load"], run["column"]) == (load, column))
    return [figures[figure] for figures in runs if figures.get(figure) is not None]


def is_saturated(results, load, column, figure):
    idle = values(results, load, column, "machine idle, %")
    return figure in LATENCIES and bool(idle) and statistics.median(idle) < IDLE_PERCENT_MIN


def cell(results, load, column, figure):
    """Returns the median of the runs, and their range."""
    if not (found := values(results, load, column, figure)):
        return "–"
    if is_saturated(results, load, column, figure):
        return SATURATED
    least, median, most = map(as_text, (min(found), statistics.median(found), max(found)))
    return median if least == most else f"{median} ({least} to {most})"


def markdown(header, rows):
    return "\n".join(f"| {' | '.join(row)} |" for row in [header, ["---"] * len(header), *rows])


def table(results, loads):
    runs = [run for run in results["runs"] if run["load"] in loads]
    columns = [column for column in results["columns"] if any(run["column"] == column for run in runs)]
    rows = []
    for load in loads:
        figures = dict.fromkeys(figure for run in runs if run["load"] == load for figure in run["figures"])
        for number, figure in enumerate(figures):
            rows.append(["" if number else load, figure, *(cell(results, load, one, figure) for one in columns)])
    return markdown(["load", "figure", *columns], rows)


def tables(results):
    conditions = list(results["conditions"].items())
    if any(others := [run["other clusters, cores"] for run in results["runs"]]):
        used = f"{as_text(statistics.median(others))} cores in the median run, and {as_text(max(others))} at most"
        conditions.append(("the clusters that wait for their turn", used))
    sections = (f"### {title}\n\n{table(results, loads)}" for title, loads in results["tables"].items())
    return "\n\n".join([markdown(["", ""], conditions), *sections]) + "\n"


def draw_panel(axes, results, title, subtitle, load, figure):
    columns, longest = results["columns"], 0
    for row, column in enumerate(columns):
        found = values(results, load, column, figure)
        if not found or is_saturated(results, load, column, figure):
            label, end = SATURATED if found else "not measured", 0
        else:
            median, end = statistics.median(found), max(found)
            axes.barh(row, median, height=0.72, color=COLORS[row % len(COLORS)])
            axes.plot([min(found), end], [row, row], color="black", linewidth=0.8)
            label, longest = as_text(median), max(longest, end)
        color = "black" if found else "#6e7781"
        axes.annotate(label, (end, row), (4, 0), textcoords="offset points", verticalalignment="center", color=color)
    direction = "higher" if figure.endswith("MB/s") else "lower"
    axes.set_title(title, loc="left", fontsize=9, fontweight="bold", pad=13)
    axes.text(0, 1.02, f"{subtitle}; {direction} is better", transform=axes.transAxes, fontsize=8, color="#57606a")
    axes.set(xlim=(0, 1.25 * longest or 1), ylim=(len(columns) - 0.5, -0.5), xticks=[])
    axes.set_yticks(range(len(columns)), columns)
    axes.tick_params(length=0)
    axes.spines[["top", "right", "bottom"]].set_visible(False)


def draw(results, path):
    """Draws nothing unless all loads of the chart were measured."""
    if not {load for *_, load, _ in PANELS} <= {run["load"] for run in results["runs"]}:
        path.unlink(missing_ok=True)
        return
    rows = len(PANELS) // PANELS_IN_A_ROW
    size = 10, rows * (0.6 + 0.22 * len(results["columns"])) + 0.3
    figure, all_axes = pyplot.subplots(rows, PANELS_IN_A_ROW, figsize=size, sharey=True, layout="constrained")
    figure.get_layout_engine().set(w_pad=0.12, h_pad=0.08)
    for axes, panel in zip(all_axes.flat, PANELS, strict=True):
        draw_panel(axes, results, *panel)
    legend = "Three nodes and the clients on one machine. Records of 1 KiB, three replicas, acks=all."
    figure.supxlabel(f"{legend} Bars are medians, and lines are ranges.", fontsize=8, color="#57606a")
    # The background is opaque, so that the chart is also legible on a dark page.
    figure.savefig(path, facecolor="white", metadata={"Date": None})


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=Path, metavar="results.json")
    file = parser.parse_args().file
    measured = json.loads(file.read_text())
    file.with_name("results.md").write_text(tables(measured))
    draw(measured, file.with_name("comparison.svg"))
    print(tables(measured), end="")
