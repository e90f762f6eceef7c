"""Aggregation of the nodes' hidden write counts into one report."""

from dynamo.core.reports.hidden_writes import BUCKETS_MAX, NodeHiddenWrites, add_up_hidden_writes


def count(bucket, key, writes=1, age_ms=0, bucket_type="default"):
    return NodeHiddenWrites(name=(bucket_type, bucket, key), writes=writes, age_ms=age_ms)


def test_node_counts_are_summed_with_latest_key_as_example():
    reports = {"n1": [count("a", "x"), count("b", "new", 2, 5)], "n2": [count("b", "old", 3, 9)]}
    report = add_up_hidden_writes(reports | {"n3": None, "n4": []}, 100)
    assert [(one.bucket, one.key, one.writes, one.last_at_ms) for one in report.buckets] == [
        ("b", "new", 5, 95),
        ("a", "x", 1, 100),
    ]
    assert report.silent == ["n3"]
    assert all(word in report.sentence for word in ("5", "'b'", "'new'"))
    for remedy in ("allow_mult=true", "If-Match", '{"consistent": true}', "last_write_wins=true"):
        assert remedy in report.to_do


def test_report_is_empty_without_hidden_writes():
    report = add_up_hidden_writes({"n1": []}, 0)
    assert (report.sentence, report.to_do) == ("", "")


def test_summary_is_short_and_printable_for_hostile_names():
    counts = [count(f"b{at}\n", "\x1b[2J\udcff\u202e" + "k" * 8000) for at in range(40)]
    report = add_up_hidden_writes({"n1": counts}, 0)
    assert len(report.buckets) == BUCKETS_MAX
    assert report.sentence.isprintable()
    assert len(report.sentence) < 600


def test_summary_omits_keys_without_list_permission():
    counts = [count("open", "shown"), count("closed", "secret"), count("\ud800", "secret")]
    report = add_up_hidden_writes({"n1": counts}, 0)
    shown = report.with_permitted_names(
        lambda _: True, lambda bucket: bucket != (b"default", b"closed")
    )
    assert "'shown'" in shown.sentence
    assert "'closed'" in shown.sentence
    assert "secret" not in repr(shown)
