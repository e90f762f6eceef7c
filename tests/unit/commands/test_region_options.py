"""The options of `dynamo region`."""

import io

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from dynamo.client.errors import Denied
from dynamo.client.regions import RegionAdmin
from dynamo.core.reports.regions import Regions, RegionStatus, ShareStatus
from dynamo.features.regions.commands.regions import region


@pytest.mark.parametrize("names", [("carts", ""), ("", "b")])
def test_share_command_rejects_empty_name(names):
    words = ["share", "--type", names[0], "--bucket", names[1], "--among", "eu,us"]
    result = CliRunner().invoke(region, words)
    assert result.exit_code == 2
    assert "must not be empty" in result.output


STATUS = Regions(
    name="eu",
    regions=[RegionStatus(name="asia", state="linked"), RegionStatus(name="us", state="paused")],
    shares=[
        ShareStatus(
            bucket_type="carts", bucket="", among=["asia", "eu", "us"], claims="us", stage="serving"
        )
    ],
)


@pytest.fixture
def shared(monkeypatch):
    """The changes of shares that reach the cluster."""
    asked = []

    async def status(_admin):
        return STATUS

    async def share(_admin, *_what, among, **how):
        asked.append(how.get("even_if_paused", False))
        return replace(STATUS, warning="" if len(among) == 3 else "that is for good")

    monkeypatch.setattr(RegionAdmin, "status", status)
    monkeypatch.setattr(RegionAdmin, "share", share)
    return asked


class Terminal(io.BytesIO):
    def isatty(self):
        return True


@pytest.mark.parametrize(
    ("line", "asks", "in_a_script"),
    [
        ("unshare --type carts", "Stop replicating carts to asia and us?", "for good"),
        ("share --type carts --among eu,us", "Stop replicating carts to asia?", "for good"),
        ("share --type carts --among eu,us,asia --claims eu", "Take over the claims?", ""),
    ],
)
def test_irreversible_change_prompts_only_on_terminal(shared, line, asks, in_a_script):
    def run(stdin, *more):
        shared.clear()
        return CliRunner().invoke(region, [*line.split(), *more], input=stdin)

    declined = run(Terminal(b"n\n"))
    assert (declined.exit_code, shared) == (1, [])
    assert asks in declined.output
    assert (run(Terminal(b"y\n")).exit_code, shared) == (0, ["claims" in line])
    assert asks not in run(Terminal(), "--yes").output
    scripted = run("")
    assert (scripted.exit_code, shared) == (0, [False])
    assert in_a_script in scripted.output


def test_missing_login_suggests_config_option(monkeypatch):
    async def refuse(*_, **__):
        raise Denied(401, "this request needs a user and a password")

    monkeypatch.setattr(RegionAdmin, "share", refuse)
    result = CliRunner().invoke(region, ["share", "--type", "carts", "--among", "eu,us"])
    assert result.exit_code == 1
    assert "--config" in result.output
