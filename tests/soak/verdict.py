"""Decides whether a series of samples levels off."""

import itertools

# A log may be larger than its limit for so many samples in a row, while it waits for the next pass of compaction.
LARGE_SAMPLES_MAX = 8
# The floor of a series may rise by this share of itself, because allocators and caches fill slowly.
RISE_MAX = 0.05


def floor(samples):
    """Returns the value that a tenth of the samples are below."""
    return sorted(samples)[len(samples) // 10]


def floors(samples):
    """Returns the floor of each third of the samples."""
    return [floor(samples[len(samples) * third // 3 : len(samples) * (third + 1) // 3]) for third in range(3)]


def levels_off(samples, noise):
    """Compares the floors of the second and the last third. In the first, caches fill and nothing has expired yet.

    Retention, compaction and expiry let a healthy series rise and fall, but it returns to the same floor. A leak raises
    the floor. For example, floors of 40, 60 and 62 MiB level off, and floors of 40, 50 and 60 MiB do not. A rise of at
    most `noise` never counts.
    """
    _, middle, last = floors(samples)
    return last - middle <= max(noise, RISE_MAX * middle)


def is_compacted(samples, segment, noise):
    """Judges the size of a compacted log, whose sawtooth can be longer than a third of the run.

    Compaction leaves out the newest segment. So a healthy log grows by one `segment`, and then drops to its live
    records. With segments of 16 MiB, a log that goes from 1 to 17 MiB and back passes. One that stays above that size
    is not compacted, and one that drops to 1, 5 and 9 MiB leaks live records. A rise of at most `noise` never counts.
    """
    drops = [at for at in range(1, len(samples)) if samples[at] < samples[at - 1] - noise]
    troughs = [min(samples[at:end]) for at, end in itertools.pairwise([*drops, len(samples)])]
    live = troughs[0] if troughs else 0
    is_large = (size > live + segment + 2 * noise for size in samples)
    large_runs = (len(list(run)) for large, run in itertools.groupby(is_large) if large)
    return max(large_runs, default=0) <= LARGE_SAMPLES_MAX and (not troughs or troughs[-1] <= live + noise)
