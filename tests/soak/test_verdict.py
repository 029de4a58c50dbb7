"""The verdict on synthetic series, with one sample for each minute of two hours."""

import pytest

from verdict import is_compacted, levels_off

SERIES = {
    "a plateau": lambda minute: 100,
    "a cache that fills": lambda minute: 100 + 5 * min(minute, 30),
    "a sawtooth": lambda minute: 100 + 10 * (minute % 17),
    "a burst at the end": lambda minute: 300 if minute > 110 else 100,
}


@pytest.mark.parametrize("name", SERIES)
def test_a_bounded_series_levels_off(name):
    assert levels_off([SERIES[name](minute) for minute in range(120)], noise=10)


@pytest.mark.parametrize("name", SERIES)
def test_a_leak_shows_in_any_series(name):
    assert not levels_off([SERIES[name](minute) + minute / 2 for minute in range(120)], noise=10)


def test_a_small_number_may_rise_by_the_noise():
    threads = [8] * 80 + [10] * 40
    assert levels_off(threads, noise=2)
    assert not levels_off(threads, noise=1)


def compacted_log(phase, live=lambda minute: 1, compacts_until=60):
    """The MiB of a log in each quarter of a minute of an hour. It fills a segment of 16 MiB in 30 minutes."""
    samples, written, size = [], phase, live(0)
    for minute in (quarter / 4 for quarter in range(240)):
        written += 0.25
        if written >= 30:
            written, size = 0, live(minute) if minute < compacts_until else size + 16
        # The newest segment is preallocated in steps that double.
        samples.append(size + min(mib for mib in (0, 1, 2, 4, 8, 16) if mib >= written * 16 / 30))
    return samples


def test_a_sawtooth_of_half_the_run_passes_in_any_phase():
    assert not all(levels_off(compacted_log(phase), noise=4) for phase in range(30)), "its floors differ"
    assert all(is_compacted(compacted_log(phase), segment=16, noise=4) for phase in range(30))


@pytest.mark.parametrize("phase", range(0, 30, 3))
def test_a_leak_in_a_compacted_log_fails_in_any_phase(phase):
    assert not is_compacted(compacted_log(phase, live=lambda minute: 1 + minute / 5), segment=16, noise=4)
    assert not is_compacted(compacted_log(phase, compacts_until=0), segment=16, noise=4)


def test_a_log_whose_compaction_stops_fails():
    assert not is_compacted(compacted_log(phase=20, compacts_until=20), segment=16, noise=4)
