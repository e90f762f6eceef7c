from dynamo.core.support.metrics import CounterMetric, Gauge
from dynamo.node.reports.last_minute import LastMinuteCounts


class Counted:
    """One count among other metrics, and a clock that a test moves on second by second."""

    def __init__(self):
        self.count = 7
        self.now_s = 1000.0
        metrics = [
            CounterMetric("reads", "wanted", lambda: self.count),
            CounterMetric("other", "not wanted", lambda: 1),
            Gauge("reads_now", "no count", lambda: 3),
        ]
        self.minute = LastMinuteCounts(metrics, frozenset({"reads", "reads_now", "unknown"}))

    def pass_by(self, seconds):
        for _ in range(seconds * 20):
            self.now_s += 0.05
            self.minute.take_sample(self.now_s)


def test_counts_before_first_sample_are_excluded():
    assert Counted().minute.increases() == {"reads": 0}


def test_counter_increase_expires_after_one_minute():
    counted = Counted()
    counted.pass_by(10)
    counted.count += 5
    assert counted.minute.increases() == {"reads": 5}
    counted.pass_by(30)
    counted.count += 2
    assert counted.minute.increases() == {"reads": 7}
    counted.pass_by(32)
    assert counted.minute.increases() == {"reads": 2}
    counted.pass_by(30)
    assert counted.minute.increases() == {"reads": 0}


def test_counter_increase_during_sampling_gap_counts_as_recent():
    counted = Counted()
    counted.pass_by(5)
    counted.count += 9
    counted.now_s += 3600
    counted.pass_by(1)
    assert counted.minute.increases() == {"reads": 9}
    counted.pass_by(60)
    assert counted.minute.increases() == {"reads": 0}
