"""A session token needs the link only if its writes may not have been replicated yet."""

import pytest

from dynamo.core.encoding.session_tokens import SessionState
from dynamo.errors import DeadlineExceeded
from tests.simulation.regions.globe import cart, on_globe, options_of

pytestmark = pytest.mark.simulation

KEY = cart("k")


@pytest.mark.slow
def test_session_token_for_collected_key_needs_no_link_in_its_own_region():
    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us")
        wrote, read = SessionState(), SessionState()
        await globe.put("eu1", KEY, "tea", session=wrote)
        await globe.wait("eu", "us")
        assert await globe.shown("us1", KEY, read) == {"tea"}
        await globe.delete("eu1", KEY)
        await globe.collected(KEY)
        globe.cut("eu", "us")
        for at, session in (("eu2", wrote), ("us2", read)):
            assert await globe.shown(at, KEY, SessionState.from_token(session.to_token())) == set()
        with pytest.raises(DeadlineExceeded, match="no response from eu"):
            await globe.shown("us2", KEY, SessionState.from_token(wrote.to_token()))

    on_globe(story)


def test_session_token_needs_link_if_value_was_fetched_but_not_stored():
    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us")
        for node in globe.worlds["us"].running_nodes():
            node.replica.set_accepts_writes(False)
        session = SessionState()
        await globe.put("eu1", KEY, "tea", session=session)
        assert await globe.shown("us1", KEY, session) == {"tea"}
        globe.cut("eu", "us")
        with pytest.raises(DeadlineExceeded, match="no response from eu"):
            await globe.shown("us1", KEY, SessionState.from_token(session.to_token()))

    on_globe(story, options_of(10.0))
