"""This build has each name that the previous release has not deprecated. See docs/reference/stability.md."""

from cluster import until
from public_names import DEPRECATED, ROOT, documented_names, json_names, staged


def released_names():
    lines = (ROOT / "tests/releases/names.txt").read_text().splitlines()
    return {line for line in lines if not line.endswith(DEPRECATED)}


def test_no_setting_config_or_metric_is_removed():
    released = {name for name in released_names() if not name.startswith("json ")}
    assert released and released - documented_names() == set()


def test_no_json_field_is_removed(binary, tmp_path):
    missing = {name for name in released_names() if name.startswith("json ")}
    assert missing

    # Some fields appear only once the brokers have measured or reported something.
    def all_found():
        missing.difference_update(json_names(cluster))
        return not missing

    with staged(binary, tmp_path) as cluster:
        try:
            until("all fields", all_found)
        finally:
            assert missing == set()
