"""Formats times for messages."""

from datetime import UTC, datetime, timedelta


def format_time(time_ms: int) -> str:
    """A Unix time in ISO 8601, as `dynamo restore --before` accepts it."""
    time = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=time_ms)
    return time.isoformat(timespec="milliseconds").replace("+00:00", "Z")
