"""Generates the Python API reference from the public names of the `dynamo` package."""

import ast
import enum
import inspect
import re
import sys
from typing import get_args

import dynamo
from tests.manual.http_reference import NOTICE, format_table
from tests.manual.python_source import (
    class_definition,
    field_parameters,
    field_types,
    format_signature,
    format_type,
    format_value,
    function_parameters,
    module_definitions,
    own_members,
)

_INTRODUCTION = """\
This page describes the public classes, methods and exceptions of the Python client. Import them
from `dynamo`, as in `from dynamo import Client`. For a tutorial with examples, see
[Python client](../http/python.md).

The signatures are those of the asyncio client, and also apply to the
[blocking client](#blocking-client). Times are in seconds if their name ends in `_s`, and in
milliseconds if it ends in `_ms`. `T` is the value type of a bucket's codec, and `**options` are
[request options](#request-options). A class that is marked "not exported" appears only within other
results, and cannot be imported from `dynamo`."""

_BLOCKING = """\
Each blocking class has the same methods, parameters and exceptions as its asyncio counterpart. Call
the methods without `await`, and use `with` and `for` instead of `async with` and `async for`.
Objects obtained from a blocking client, such as its buckets, are also blocking."""

_REPORTS = """\
These methods take no arguments and return a `JsonObject`, as in
`await client.health()`."""

_TOPICS = {
    "Connecting": "Client",
    "Blocking client": "SyncClient",
    "Reading and writing": """
        BucketClient BucketClient.get BucketClient.put BucketClient.put_returning
        BucketClient.update BucketClient.delete BucketClient.touch BucketClient.get_or_load""",
    "Transactions": "Client.update Write DELETE",
    "Results and values": "Found Context Value Conflicts",
    "Codecs": "TEXT JSON Codec",
    "Request options": """
        KeyOptions ReadOptions GetOptions WriteOptions ConditionOptions StoreOptions PutOptions
        DeleteOptions UpdateOptions LoadOptions Session""",
    "Bulk operations": """
        BucketClient.get_many BucketClient.get_each BucketClient.put_many BucketClient.delete_many
        Put BucketClient.measure_prefix PrefixSize BucketClient.delete_prefix PrefixDeletion""",
    "Listings and queries": """
        Client.list_buckets BucketClient.list_keys BucketClient.count_keys BucketClient.query
        BucketClient.query_page Page BucketClient.range BucketClient.list_conflicts""",
    "Watches": "BucketClient.watch WatchStatus",
    "Data types": """
        BucketClient.counter BucketClient.set BucketClient.map BucketClient.hll
        CounterKey SetKey MapKey Increment Members HllKey Fetched""",
    "Bucket administration": """
        BucketClient.properties BucketClient.set_properties BucketClient.reset_properties
        BucketClient.flush Client.ensure_bucket_type Client.create_bucket_type
        Client.activate_bucket_type Client.update_bucket_type Client.bucket_type
        Client.bucket_types""",
    "Monitoring": "Client.wait_for_hints Client.divergence Client.each",
    "Inspecting keys and requests": """
        BucketClient.locate BucketClient.local BucketClient.clocks Receipt""",
    "Membership and upgrades": """
        Client.cluster Client.plan_changes Client.commit_plan Client.abort_move Client.remove
        Client.check_upgrade Client.upgrade""",
    "User administration": "Users UserInfo UserChanged",
    "Region administration": "RegionAdmin Card Regions",
    "Warnings": "UsageWarning StandInWarning PartialResultWarning",
}
"""The entries of each section. A method that is not listed follows its class.

Exceptions, blocking classes and type aliases are found automatically.
"""

_REPORT_METHODS = """
    health stats members gossip ring placement bucket_sizes hints tombstones hidden_writes traffic
    rights"""
"""The methods of `Client` that share a signature, and are therefore described in one list."""

_CONSTRUCTED_BY_USERS = {
    "Client",
    "Codec",
    "Increment",
    "Members",
    "Put",
    "Session",
    "Value",
    "Write",
}

_INTERNAL = {
    "Grant.scope",
    "Regions.waiting_dead_key_count",
    "Regions.without_key_names",
    "Session.advance",
    "Session.parts",
    "Value.has_expired",
    "Value.is_alive",
    "Value.is_kept_as_sibling",
    "Value.is_touch",
    "Value.left_ms",
}
"""Members without a leading underscore that only the store itself uses."""

_EXPORTED = {name: getattr(dynamo, name) for name in dynamo.__all__}
_MODULES = {name: module for module, names in dynamo._EXPORTS.items() for name in names}


def python_reference_page():
    classes = {name: value for name, value in _EXPORTED.items() if _is_class(name)}
    errors = dict(_error_tree(dynamo.DynamoError))
    topics = {heading: names.split() for heading, names in _TOPICS.items()}
    topics["Exceptions"] = list(errors)
    listed = {name for names in topics.values() for name in names}
    listed |= {f"Client.{name}" for name in _REPORT_METHODS.split()}
    blocking = {name: get_args(classes[name].__orig_bases__[0])[0] for name in _blocking_names()}
    if missing := classes.keys() - listed - blocking.keys():
        raise LookupError(f"add {', '.join(sorted(missing))} to _TOPICS in {__name__}")
    aliases = [name for name in _EXPORTED if name not in classes and name not in listed]

    sections = {
        heading: [entry for name in names for entry in _entries(name, listed)]
        for heading, names in topics.items()
    }
    anchors = {name: _anchor(name) for entries in sections.values() for name, _ in entries}
    anchors |= dict.fromkeys(aliases, "type-aliases")
    anchors |= dict.fromkeys(blocking.keys() - listed, "blocking-client")
    counterparts = [(f"`{cls.__name__}`", f"`{name}`") for name, cls in blocking.items()]
    introductions = {
        "Blocking client": [_BLOCKING, format_table(("asyncio", "Blocking"), counterparts)],
        "Monitoring": [_REPORTS, "\n".join(map(_describe_report, _REPORT_METHODS.split()))],
        "Exceptions": [
            "Each exception inherits from the one under which it is listed.",
            "\n".join(f"{'  ' * depth}* `{name}`" for name, depth in errors.items()),
        ],
    }

    parts = [NOTICE, "# Python API reference", _INTRODUCTION]
    for heading, entries in sections.items():
        parts.append(f"## {heading}")
        parts += [_link(part, anchors, heading) for part in introductions.get(heading, ())]
        for name, body in entries:
            parts += [f"### `{name}`", *(_link(part, anchors, name) for part in body)]
    alias_list = "\n".join(map(_describe_alias, aliases))
    parts += ["## Type aliases", _link(alias_list, anchors, "Type aliases")]
    return "\n\n".join(parts) + "\n"


def _is_class(name):
    return isinstance(module_definitions(_MODULES[name])[name].node, ast.ClassDef)


def _blocking_names():
    return [name for name in _EXPORTED if name.startswith("Sync")]


def _error_tree(base, depth=0):
    """Yield the name and depth of `base` and of each exported exception below it."""
    yield base.__name__, depth
    for value in _EXPORTED.values():
        if getattr(value, "__bases__", None) == (base,):
            yield from _error_tree(value, depth + 1)


def _anchor(heading):
    return heading.lower().replace(".", "").replace(" ", "-")


def _link(text, anchors, heading):
    """Turn each documented name in backticks into a link, unless it would lead to `heading`."""

    def link(found):
        anchor = anchors.get(found[1])
        return found[0] if anchor in (None, _anchor(heading)) else f"[{found[0]}](#{anchor})"

    return text if text.startswith("```") else re.sub(r"`([^`]+)`", link, text)


def _entries(name, listed):
    """Yield the heading and the paragraphs of each entry that a name in `_TOPICS` produces."""
    owner, _, member = name.partition(".")
    if member:
        yield name, _describe_method(_EXPORTED[owner], _methods(_EXPORTED[owner])[member])
    elif _is_class(name):
        yield from _class_entries(_EXPORTED[name], listed)
    else:
        constant = module_definitions(_MODULES[name])[name]
        annotation = format_type(constant.node.annotation, constant.module)
        yield name, [_code_block(f"{name}: {annotation}"), *constant.docstring.paragraphs]


def _class_entries(cls, listed):
    """The entries of a class, its methods, and the unexported classes that its fields contain."""
    yield cls.__name__, list(_describe_class(cls))
    if cls.__name__ in _blocking_names():
        return
    for name, method in _methods(cls).items():
        full_name = f"{cls.__name__}.{name}"
        is_described = _is_plain_property(method) or _first_heir(method) not in (None, cls)
        if full_name not in listed | _INTERNAL and not is_described:
            yield full_name, _describe_method(cls, method)
    for name in dict.fromkeys(re.findall(r"\w+", " ".join(field_types(cls).values()))):
        nested = getattr(sys.modules[cls.__module__], name, None)
        if name not in _EXPORTED and _is_package_class(nested):
            yield from _class_entries(nested, listed)


def _is_plain_property(method):
    """Whether a member is a property that needs no more than an item in the list of attributes."""
    is_property = "property" in map(ast.unparse, method.node.decorator_list)
    return is_property and not method.docstring.sections


def _first_heir(method):
    """The data type under which a method is described, if several of them inherit it."""
    heirs = [
        cls
        for cls in (dynamo.CounterKey, dynamo.SetKey, dynamo.MapKey, dynamo.HllKey)
        if any(one.node is method.node for one in _methods(cls).values())
    ]
    return heirs[0] if len(heirs) > 1 else None


def _shared_methods(cls):
    """An item for each method that is described under another data type."""
    for name, method in _methods(cls).items():
        if (heir := _first_heir(method)) not in (None, cls):
            returns = _return_type(cls, method)
            result = "" if returns == _return_type(heir, method) else f", but returns `{returns}`"
            yield f"`{name}`: Works like `{heir.__name__}.{name}`{result}."


def _is_package_class(value):
    return inspect.isclass(value) and value.__module__.startswith("dynamo.")


def _methods(cls):
    """The public methods and properties of a class, starting with the inherited ones."""
    return {
        name: member
        for base in filter(_is_package_class, reversed(cls.__mro__))
        for name, member in own_members(base)
        if isinstance(member.node, ast.FunctionDef | ast.AsyncFunctionDef)
        and not name.startswith("_")
    }


def _describe_class(cls):
    name, definition = cls.__name__, class_definition(cls)
    constructors = [member for member_name, member in own_members(cls) if member_name == "__init__"]
    if name in _CONSTRUCTED_BY_USERS:
        overloads = [one for one in constructors if one.node.decorator_list]
        forms = list(map(function_parameters, overloads or constructors)) or [field_parameters(cls)]
        yield _code_block("\n".join(format_signature(name, form) for form in forms))
    yield from definition.docstring.paragraphs
    bases = [ast.unparse(base) for base in definition.node.bases]
    if issubclass(cls, Exception):  # the tree of exceptions shows the exported bases
        shown = [f"`{base}`" for base in bases if base not in _EXPORTED]
    else:
        shown = [f"`{base}`" for base in bases if base in _EXPORTED]
    if shown:
        yield f"Inherits from {' and '.join(shown)}."
    if name not in _EXPORTED:
        yield "Not exported."
    for constructor in constructors:
        if constructor.docstring.paragraphs:
            yield "**Constructor**"
            yield from _describe_docstring(constructor.docstring)
    if issubclass(cls, enum.Enum):
        yield from _titled_list("Members", _enum_members(cls))
    else:
        yield from _titled_list("Keys" if issubclass(cls, dict) else "Attributes", _attributes(cls))
    yield from _titled_list("Shared methods", list(_shared_methods(cls)))


def _enum_members(cls):
    definitions = dict(own_members(cls))
    return [
        _item(f"`{one.name} = {format_value(one.value)}`", definitions[one.name].docstring)
        for one in cls
    ]


def _attributes(cls):
    types = field_types(cls)
    items = class_definition(cls).docstring.sections.get("Attributes", ())
    # The docstrings of reports also describe their JSON form, in which None is null.
    descriptions = dict(re.sub(r"\bnull\b", "None", item).split(": ", 1) for item in items)
    if missing := types.keys() - descriptions.keys():
        raise LookupError(f"describe {', '.join(sorted(missing))} in {cls.__name__}'s docstring")
    if cls.__name__ in _CONSTRUCTED_BY_USERS - {"Codec"}:  # the constructor shows their types
        types = {}
    fields = [
        f"`{name}` (`{types[name]}`): {text}" if name in types else f"`{name}`: {text}"
        for name, text in descriptions.items()
    ]
    properties = [
        _item(f"`{name}` (`{_return_type(cls, method)}`, read-only)", method.docstring)
        for name, method in _methods(cls).items()
        if _is_plain_property(method) and f"{cls.__name__}.{name}" not in _INTERNAL
    ]
    return fields + properties


def _return_type(cls, method):
    returns = format_type(method.node.returns, method.module)
    if "_V" in returns:  # the data types inherit their methods from a generic class
        return returns.replace("_V", ast.unparse(class_definition(cls).node.bases[0].slice))
    return returns


def _describe_report(name):
    method = _methods(dynamo.Client)[name]
    signature = _describe_method(dynamo.Client, method)[0]
    if signature != _code_block(f"async def {name}() -> JsonObject") or method.docstring.sections:
        raise LookupError(f"move Client.{name} from _REPORT_METHODS to _TOPICS in {__name__}")
    return "* " + _item(f"`Client.{name}()`", method.docstring)


def _describe_method(cls, method):
    node = method.node
    decorators = [ast.unparse(decorator) for decorator in node.decorator_list]
    returns = _return_type(cls, method)
    # An asynchronous generator is called without `await`, like a function that returns an iterator.
    is_awaited = inspect.iscoroutinefunction(getattr(cls, node.name))
    name = f"{'async def' if is_awaited else 'def'} {node.name}"
    signature = format_signature(name, function_parameters(method), f" -> {returns}")
    if "property" in decorators:
        code = f"{node.name}: {returns}  # read-only property"
    else:
        code = "\n".join([*(f"@{decorator}" for decorator in decorators), signature])
    return [_code_block(code), *_describe_docstring(method.docstring)]


def _describe_docstring(docstring):
    yield from docstring.paragraphs
    for title, items in docstring.sections.items():
        if title in ("Args", "Raises"):
            items = ["`{}`: {}".format(*item.split(": ", 1)) for item in items]
        yield from _titled_list("Parameters" if title == "Args" else title, items)


def _describe_alias(name):
    alias = module_definitions(_MODULES[name])[name]
    return "* " + _item(
        f"`{name} = {format_type(alias.node.value, alias.module)}`", alias.docstring
    )


def _item(label, docstring):
    return f"{label}: {' '.join(docstring.paragraphs)}" if docstring.paragraphs else label


def _titled_list(title, items):
    return [f"**{title}**", "\n".join(f"* {item}" for item in items)] if items else []


def _code_block(code):
    return f"```python\n{code}\n```"
