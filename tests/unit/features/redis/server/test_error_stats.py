"""Errors are counted, and rejected commands are logged and reported."""

from dynamo.core.reports.health_summary import Severity
from dynamo.features.redis.server.error_stats import CODES_MAX, LOGGED_REFUSALS_MAX, ErrorStats
from tests.support.redis_client import front_end

TOO_LONG = ("EVAL", "return 1".ljust(2**15 + 1), 1, "k")


def refusals(caplog):
    return [record for record in caplog.records if record.name.endswith("error_stats")]


async def test_errors_are_counted_by_code_including_multi_and_scripts():
    async with front_end() as at:
        for command in [
            *[("SET", "k", "-ERR " * 100), ("GET", "k"), ("MGET", "k", "k"), ("LPOP", "k")],
            *[("MULTI",), ("GET", "k"), TOO_LONG, ("INCR", "k"), ("EXEC",)],
            ("EVAL", "return redis.pcall('wait', 1, 1)", 1, "k"),
            ("XADD", "events"),
        ]:
            await at.client.ask(*command)
        assert sorted((await at.client.ask("INFO", "errorstats")).split()[2:]) == [
            b"errorstat_ERR:count=1",
            b"errorstat_UNSUPPORTED:count=3",
            b"errorstat_WRONGTYPE:count=1",
        ]
        stats = at.node.statistics.read()
        assert (stats["redis_errors_total"], stats["redis_errors_unsupported_total"]) == (5, 3)


async def test_first_rejection_per_command_is_logged_without_arguments(caplog):
    async with front_end() as at:
        commands = 2 * [("PING",), ("FROB", "secret"), TOO_LONG, ("WATCH", ""), ("GET",)]
        at.client.send(*commands)
        for _ in commands:
            await at.client.read()
    assert [one.command for one in refusals(caplog)] == ["frob", "eval", "watch"]
    assert all(
        "127.0.0.1:" in one.client and "secret" not in one.reason for one in refusals(caplog)
    )


async def test_rejections_add_warning_without_changing_health_status():
    async with front_end() as at:
        before = (await at.node.reports.health()).verdict
        await at.client.ask(*TOO_LONG)
        after = (await at.node.reports.health()).verdict
        assert (after.tone, after.also[:-1]) == (before.tone, before.also)
        assert after.also[-1].tone is Severity.WARN


def test_error_codes_and_logged_rejections_are_bounded(caplog):
    stats = ErrorStats()
    for number in range(300):
        stats.count(b"-%c%c x\r\n" % (65 + number // 26, 65 + number % 26))
        stats.count(b"-UNSUPPORTED \xff\r\n", f"command{number}")
    assert (len(stats.by_code), stats.by_code.total()) == (CODES_MAX, 600)
    assert len(refusals(caplog)) == LOGGED_REFUSALS_MAX
