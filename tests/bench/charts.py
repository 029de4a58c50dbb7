"""Draws the results of run.py as SVG, into the directory of their file. Each point is the median of its runs."""

import argparse
import json
import re
import statistics
from pathlib import Path

import matplotlib

matplotlib.use("svg")
import matplotlib.pyplot as pyplot  # noqa: E402

# Text stays text, and the same results give the same file.
pyplot.rcParams |= {
    "svg.fonttype": "none",
    "svg.hashsalt": "0",
    "font.family": "sans-serif",
    "axes.spines.top": False,
    "axes.spines.right": False,
}


def median(results, cluster, load, figure):
    values = [run[figure] for run in results[cluster].get(load, []) if run.get(figure) is not None]
    return statistics.median(values) if values else None


def draw_lines(axes, results, loads, figure, x_label, title):
    """`loads` has the name of the load for each value of x."""
    for cluster in results:
        points = [(index, median(results, cluster, load, figure)) for index, load in enumerate(loads.values())]
        if points := [(x, y) for x, y in points if y is not None]:
            axes.plot(*zip(*points), marker="o", label=cluster)
    axes.set_xticks(range(len(loads)), [f"{x:,}" for x in loads])
    axes.set(xlabel=x_label, title=title, ylim=(0, 1.1 * axes.get_ylim()[1]))
    axes.grid(axis="y", alpha=0.3)


def draw_bars(axes, results, figure):
    found = {cluster: value for cluster in results if (value := median(results, cluster, "bulk", figure)) is not None}
    bars = axes.bar(list(found), list(found.values()), color=[f"C{list(results).index(cluster)}" for cluster in found])
    axes.bar_label(bars, fmt="%.0f")
    axes.set_title(figure)


def save(path, title, *panels):
    figure, all_axes = pyplot.subplots(1, len(panels), figsize=(3.2 * len(panels), 3.2), layout="constrained")
    for axes, draw in zip(all_axes, panels):
        draw(axes)
    if len(all_axes[0].lines) > 1:
        all_axes[0].legend(frameon=False)
    figure.suptitle(title)
    figure.savefig(path, metadata={"Date": None})


def measured_loads(results, pattern):
    """Returns the names of the loads that match the pattern, by the number in its group."""
    matches = (re.fullmatch(pattern, load) for loads in results.values() for load in loads)
    return dict(sorted((int(match[1]), match[0]) for match in matches if match))


def draw(results, directory):
    """`results` has the runs of each load for each cluster."""
    by_rate, by_partitions = measured_loads(results, r"(\d+)/s to 6"), measured_loads(results, r"1000/s to (\d+)")

    def lines(loads, figure, x_label, title):
        return lambda axes: draw_lines(axes, results, loads, figure, x_label, title)

    save(
        directory / "throughput.svg",
        "Large batches of 1 KiB records, three replicas",
        lambda axes: draw_bars(axes, results, "produce, MB/s"),
        lambda axes: draw_bars(axes, results, "consume, MB/s"),
    )
    save(
        directory / "latency-by-rate.svg",
        "From producer to consumer, 6 partitions, three replicas",
        lines(by_rate, "p50, ms", "records/s", "p50, ms"),
        lines(by_rate, "p99, ms", "records/s", "p99, ms"),
    )
    save(
        directory / "cost-by-partitions.svg",
        "1,000 records/s, three replicas",
        lines(by_partitions, "p50, ms", "partitions", "p50 latency, ms"),
        lines(by_partitions, "servers, cores", "partitions", "cores of all servers"),
        lines(by_partitions, "disk writes for a record", "partitions", "disk writes per record"),
    )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=Path, metavar="results.json")
    parser.add_argument("names", nargs="*", metavar="NAME", help="the clusters to show (default: all)")
    arguments = parser.parse_args()
    measured = json.loads(arguments.file.read_text())["results"]
    if unknown := set(arguments.names) - set(measured):
        parser.error(f"the results have no cluster {', '.join(unknown)}; they have {', '.join(measured)}")
    draw({name: measured[name] for name in arguments.names or measured}, arguments.file.parent)
