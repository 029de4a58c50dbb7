"""Draws the results as SVG. Each point is the median of its runs."""

import statistics

import matplotlib

matplotlib.use("svg")
import matplotlib.pyplot as pyplot  # noqa: E402

# Text stays text, and the same results give the same file.
pyplot.rcParams |= {"svg.fonttype": "none", "svg.hashsalt": "0", "font.family": "sans-serif", "axes.spines.top": False, "axes.spines.right": False}


def median(results, cluster, load, figure):
    values = [run[figure] for run in results[cluster].get(load, []) if figure in run]
    return statistics.median(values) if values else None


def draw_lines(axes, results, loads, figure, x_label, title):
    """`loads` has the name of the load for each value of x."""
    for cluster in results:
        points = [(index, median(results, cluster, load, figure)) for index, load in enumerate(loads.values())]
        if points := [(x, y) for x, y in points if y is not None]:
            axes.plot(*zip(*points), marker="o", label=cluster)
    axes.set_xticks(range(len(loads)), [f"{x:,}" for x in loads])
    axes.set(xlabel=x_label, title=title, ylim=(0, None))
    axes.grid(axis="y", alpha=0.3)


def draw_bars(axes, results, figure, title):
    found = {cluster: value for cluster in results if (value := median(results, cluster, "throughput", figure)) is not None}
    bars = axes.bar(list(found), list(found.values()), color=[f"C{list(results).index(cluster)}" for cluster in found])
    axes.bar_label(bars, fmt="%.0f")
    axes.set_title(title)


def save(path, title, *panels):
    figure, all_axes = pyplot.subplots(1, len(panels), figsize=(3.2 * len(panels), 3.2), layout="constrained")
    for axes, draw in zip(all_axes, panels):
        draw(axes)
    if all_axes[0].lines:
        all_axes[0].legend(frameon=False)
    figure.suptitle(title)
    figure.savefig(path, metadata={"Date": None})


def draw(results, by_rate, by_partitions, directory):
    """`results` has the runs of each load for each cluster. The next two arguments are as `loads` of `draw_lines`."""

    def lines(loads, figure, x_label, title):
        return lambda axes: draw_lines(axes, results, loads, figure, x_label, title)

    save(
        directory / "throughput.svg",
        "Large batches of 1 KiB records, three replicas",
        lambda axes: draw_bars(axes, results, "produce_mb_per_s", "produce, MB/s"),
        lambda axes: draw_bars(axes, results, "consume_mb_per_s", "consume, MB/s"),
    )
    save(
        directory / "latency-by-rate.svg",
        "From producer to consumer, 6 partitions, three replicas",
        lines(by_rate, "p50_ms", "records/s", "p50, ms"),
        lines(by_rate, "p99_ms", "records/s", "p99, ms"),
    )
    save(
        directory / "cost-by-partitions.svg",
        "2,000 records/s, three replicas",
        lines(by_partitions, "p50_ms", "partitions", "p50 latency, ms"),
        lines(by_partitions, "cores", "partitions", "cores of all servers"),
        lines(by_partitions, "disk_writes_per_record", "partitions", "disk writes per record"),
    )
