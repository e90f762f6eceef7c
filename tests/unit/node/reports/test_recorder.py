from dynamo.core.reports.node_health import EventCounts
from dynamo.core.support.metrics import Gauge
from dynamo.node.reports.machine import process_metrics
from dynamo.node.reports.recorder import MetricsRecorder
from dynamo.node.stats import Stats
from dynamo.storage.disk.restarts import RestartHistory
from tests.support.http_client import serving_client
from tests.support.redis_client import front_end


def test_cpu_cores_reports_cpu_time_per_second():
    now = {"s": 0, "cpu_seconds": 0}
    recorder = MetricsRecorder(Stats(int), lambda: now["s"], int)
    assert recorder.cpu_cores(60) is None
    recorder.register_metrics([Gauge("cpu_seconds", "", lambda: now["cpu_seconds"])])
    now.update(s=20, cpu_seconds=5)
    assert recorder.cpu_cores(60) == 0.25


async def test_metrics_used_by_reports_exist(tmp_path):
    async with front_end() as redis, serving_client(node := redis.node) as client:
        node.statistics.add([*process_metrics(), *RestartHistory(tmp_path, int).metrics()])
        names = set()
        node.reports.recorder.read_metric = lambda name: names.add(name) or 0
        await client.get("/admin/health")
        stats = (await client.get("/stats")).text
    assert names > set(EventCounts.__struct_fields__)
    assert [n for n in names if f'"{n}"' not in stats and f'"{n}_total"' not in stats] == []
