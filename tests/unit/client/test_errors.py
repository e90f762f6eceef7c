"""Every error can be pickled, so that it reaches the parent of a process pool."""

import inspect
import pickle

import pytest

from dynamo import JSON, TEXT, BulkError, Codec, DynamoError, Found, Value, errors
from dynamo.client import errors as client_errors
from dynamo.client.codecs import NO_CODEC
from dynamo.client.errors import Refused

ONE = Value(body=b"1")
ARGUMENTS = {"bucket_type": b"t", "results": [None, errors.BadRequest()], "siblings": (ONE, ONE)}
ARGUMENTS |= {"value": ONE, "text": "message"}
KINDS = {
    name: kind
    for module in (errors, client_errors)
    for name, kind in inspect.getmembers(module, inspect.isclass)
    if issubclass(kind, DynamoError)
}


def copied(error):
    return pickle.loads(pickle.dumps(error))


def test_errors_keep_type_message_and_attributes_when_copied():
    for kind in KINDS.values():
        if inspect.isfunction(kind.__init__):
            error = kind(
                **{name: ARGUMENTS.get(name, 7) for name in inspect.signature(kind).parameters}
            )
        else:
            error = kind("message")
        error.add_note("more")
        error.receipt = "{}"
        copy = copied(error)
        assert (type(copy), str(copy), repr(vars(copy))) == (kind, str(error), repr(vars(error)))


@pytest.mark.parametrize(
    ("reader", "value"),
    [
        ({"codec": NO_CODEC}, ONE),
        ({"codec": TEXT}, "1"),
        ({"codec": JSON, "resolve": max}, 1),
        ({"codec": JSON, "resolve": lambda values: values[0]}, ONE),
        ({"codec": Codec(lambda _: ONE, lambda _: "own")}, ONE),
    ],
)
def test_bulk_error_keeps_results_when_copied(reader, value):
    results = [Found(siblings=(ONE,), context=None, **reader), Refused(400, "no")]
    copy = copied(BulkError(results, is_read=True))
    assert (copy.results[0].value, copy.errors[1].status) == (value, 400)
