"""Parts of values: they can be read, and are never stored."""

import pytest

K = "/buckets/b/keys/k"
WHOLE = b"0123456789"


@pytest.mark.parametrize("method", ["PUT", "POST"])
@pytest.mark.parametrize("part", ["bytes 7-9/10", "bytes 0-2/10", "bytes 0-2/*", "bytes */3", ""])
async def test_a_part_never_replaces_the_value(talk, method, part):
    await talk.put(K, WHOLE)
    told = await talk.ask(method, K, {"Content-Type": "a/b", "Content-Range": part}, b"789")
    assert told.status == 400
    assert (await talk.get(K)).body == WHOLE


async def test_a_range_that_covers_all_is_the_value(talk):
    assert (await talk.put(K, WHOLE, Content_Range="bytes 0-9/10")).status == 204
    assert (await talk.get(K)).body == WHOLE


async def test_a_download_is_resumed_only_on_the_same_bytes(talk):
    await talk.put(K, WHOLE)
    plain = (await talk.get(K)).headers
    packed = (await talk.get(K, Accept_Encoding="gzip")).headers
    assert (await talk.get(K, Range="bytes=7-", If_Range=plain["etag"])).body == b"789"
    for other in (packed["etag"], f"W/{plain['etag']}", '"old"', plain["last-modified"]):
        assert (await talk.get(K, Range="bytes=7-", If_Range=other)).body == WHOLE


async def test_head_describes_the_whole_value_whatever_range_is_asked_for(talk):
    await talk.put(K, WHOLE)
    told = await talk.ask("HEAD", K, {"Range": "bytes=0-1"})
    assert (told.status, told.headers["content-length"]) == (200, "10")


async def test_the_tag_of_a_compressed_answer_names_the_same_version(talk):
    await talk.put(K, WHOLE)
    tag = (await talk.get(K, Accept_Encoding="gzip")).headers["etag"]
    assert (await talk.get(f"{K}?vtag={tag[1:-1]}")).body == WHOLE
    assert [(await talk.put(K, b"new", If_Match=tag)).status for _ in range(2)] == [204, 412]
