"""The verdict on synthetic series, with one sample for each minute of two hours."""

import pytest

from verdict import levels_off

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
