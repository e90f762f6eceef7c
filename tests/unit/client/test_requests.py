"""Copies of requests."""

from dataclasses import fields, replace

from dynamo.client.requests import ClientRequest


def test_for_key_keeps_every_other_field():
    request = ClientRequest(**{field.name: [field.name] for field in fields(ClientRequest)})
    expected = replace(request, encoded_key=b"k", options=["options", ("r", 1)])
    assert request.for_key(b"k", [("r", 1)]) == expected
