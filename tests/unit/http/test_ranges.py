"""Range requests: partial reads are supported and partial writes are rejected."""

import pytest

K = "/buckets/b/keys/k"
WHOLE = b"0123456789"


@pytest.mark.parametrize("method", ["PUT", "POST"])
@pytest.mark.parametrize("part", ["bytes 7-9/10", "bytes 0-2/10", "bytes 0-2/*", "bytes */3", ""])
async def test_partial_content_range_write_is_rejected(client, method, part):
    await client.put(K, WHOLE)
    response = await client.ask(method, K, {"Content-Type": "a/b", "Content-Range": part}, b"789")
    assert response.status == 400
    assert (await client.get(K)).body == WHOLE


async def test_full_content_range_write_is_accepted(client):
    assert (await client.put(K, WHOLE, Content_Range="bytes 0-9/10")).status == 204
    assert (await client.get(K)).body == WHOLE


async def test_if_range_requires_strong_matching_etag(client):
    await client.put(K, WHOLE)
    plain = (await client.get(K)).headers
    packed = (await client.get(K, Accept_Encoding="gzip")).headers
    assert (await client.get(K, Range="bytes=7-", If_Range=plain["etag"])).body == b"789"
    for other in (packed["etag"], f"W/{plain['etag']}", '"old"', plain["last-modified"]):
        assert (await client.get(K, Range="bytes=7-", If_Range=other)).body == WHOLE


async def test_head_ignores_range(client):
    await client.put(K, WHOLE)
    response = await client.ask("HEAD", K, {"Range": "bytes=0-1"})
    assert (response.status, response.headers["content-length"]) == (200, "10")


async def test_gzip_etag_identifies_same_version(client):
    await client.put(K, WHOLE)
    tag = (await client.get(K, Accept_Encoding="gzip")).headers["etag"]
    assert (await client.get(f"{K}?vtag={tag[1:-1]}")).body == WHOLE
    assert [(await client.put(K, b"new", If_Match=tag)).status for _ in range(2)] == [204, 412]
