"""Bucket properties on the command line, and explanations of a node's refusals."""

import json
import re
from collections.abc import Mapping

import click

from dynamo.client.answers import JsonObject
from dynamo.client.errors import Refused
from dynamo.commands.printing import as_one_line
from dynamo.core.buckets.property_rules import describe_allowed_values
from dynamo.files.text_files import NotTextError, read_text

_CODE = re.compile(r"\b(\w+): not_\w+")
"""Riak's refusal of a value, such as `n_val: not_integer`."""


def parse_properties(ctx: click.Context, param: click.Parameter, given: str) -> JsonObject:
    """Click callback for a JSON object of properties, with or without `{"props": ...}` around it.

    Accepts the object itself, or `@` and the name of a file that contains it.
    """
    try:
        document = json.loads(_read_file(given[1:]) if given.startswith("@") else given)
    except (ValueError, RecursionError) as error:
        where = given if given.startswith("@") else "it"
        raise click.BadParameter(f"{where.removeprefix('@')} is not valid JSON: {error}") from error
    if isinstance(document, dict) and "props" in document:
        if len(document) > 1:
            raise click.BadParameter(
                'an object that contains "props" must not contain other fields'
            )
        document = document["props"]
    if not isinstance(document, dict):
        raise click.BadParameter('expected a JSON object such as {"props":{"n_val":2}}')
    return document


def _read_file(file: str) -> str:
    try:
        with open(file, "rb") as opened:
            return read_text(opened)
    except NotTextError as error:
        raise click.BadParameter(f"cannot read {file}: {error}") from error
    except OSError as error:
        raise click.BadParameter(f"cannot read {file}: {error.strerror}") from error


allows_unknown = click.option(
    "--allow-unknown",
    is_flag=True,
    help="Store unknown properties even if their names do not begin with x_.",
)


def print_properties(properties: Mapping[str, object]) -> None:
    """Print properties by name, one to a line."""
    for name, value in sorted(properties.items()):
        click.echo(f"{as_one_line(name)}: {json.dumps(value)}")


def server_message_of(refused: Refused) -> str:
    """The server's text, without the HTTP status."""
    return str(refused).removeprefix(f"{refused.status}: ")


def refusal_reason_of(refused: Refused) -> str:
    """A readable reason why the server refused a change of properties.

    As in Riak, the server sends a JSON string, or an object with an error code for each property.
    """
    text = server_message_of(refused)
    try:
        document = json.loads(text)
    except ValueError:
        return text
    if isinstance(document, dict):
        return explain_refusal("; ".join(f"{name}: {reason}" for name, reason in document.items()))
    if document == "not_active":
        return "the bucket type is not active; create and activate it first"
    return text


def explain_refusal(refusal: str) -> str:
    """Add the allowed values after each Riak error code, such as `n_val: not_integer`."""

    def explained(found: re.Match[str]) -> str:
        try:
            return f"{found[0]} (it must be {describe_allowed_values(found[1])})"
        except KeyError:
            return found[0]

    return _CODE.sub(explained, refusal)
