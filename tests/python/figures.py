"""Prints the figures of the benchmarks."""

import statistics


def as_text(value):
    return (
        "–" if value is None else f"{value:,.0f}" if value >= 100 else f"{value:.2g}" if value < 1 else f"{value:.1f}"
    )


def table(results, names):
    """Returns a table in Markdown: the median and the range of each figure, and the ratio of the first cluster's median
    to each other's.
    """
    first, *others = results
    rows = [["load", "figure", *results, *(f"{first} / {other}" for other in others)]]
    rows.append(["---"] * len(rows[0]))
    for load in names:
        for figure in dict.fromkeys(
            figure for runs in results.values() for one in runs.get(load, []) for figure in one
        ):
            values = [
                [one[figure] for one in runs.get(load, []) if one.get(figure) is not None] for runs in results.values()
            ]
            medians = [statistics.median(one) if one else None for one in values]
            ranges = [
                f" ({as_text(min(one))} to {as_text(max(one))})" if len(set(map(as_text, one))) > 1 else ""
                for one in values
            ]
            ratios = [f"{medians[0] / other:.2f}" if other and medians[0] is not None else "–" for other in medians[1:]]
            rows.append(
                [
                    load,
                    figure,
                    *(as_text(median) + spread for median, spread in zip(medians, ranges, strict=True)),
                    *ratios,
                ]
            )
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)
