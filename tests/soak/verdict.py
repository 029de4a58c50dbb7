"""Decides whether a series of samples levels off."""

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
