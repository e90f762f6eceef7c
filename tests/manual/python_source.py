"""Reads docstrings and signatures from source files, for the Python API reference.

At run time, annotations lose their alias names and are printed differently by each Python version.
"""

import ast
import copy
import inspect
import json
import re
import sys
from functools import cache
from itertools import zip_longest
from typing import Annotated, NamedTuple, get_origin

_SECTION = re.compile(r"(Args|Attributes|Returns|Yields|Raises):\n(.*)", re.S)
_SIGNATURE_WIDTH = 88


class Docstring(NamedTuple):
    """A Google-style docstring. Each section is a list of items, such as `key: The key to read.`"""

    paragraphs: list[str]
    sections: dict[str, list[str]]


class Definition(NamedTuple):
    """A class, function or assignment, with the name of its module."""

    node: ast.stmt
    module: str
    docstring: Docstring


def parse_docstring(text):
    paragraphs, sections = [], {}
    for block in filter(None, inspect.cleandoc(text).split("\n\n")):
        if section := _SECTION.fullmatch(block):
            title, body = section.groups()
            items = [body] if title in ("Returns", "Yields") else re.split(r"\n(?= {4}\S)", body)
            sections[title] = [" ".join(item.split()) for item in items]
        else:
            paragraphs.append(" ".join(block.split()))
    return Docstring(paragraphs, sections)


def _definitions(body, module):
    """Yield the name and definition of each statement in a module or class body."""
    for node, following in zip_longest(body, body[1:]):
        match node:
            case ast.ClassDef(name) | ast.FunctionDef(name) | ast.AsyncFunctionDef(name):
                text = ast.get_docstring(node) or ""
            case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
                match following:
                    case ast.Expr(ast.Constant(str(text))):
                        pass
                    case _:
                        text = ""
            case _:
                continue
        yield name, Definition(node, module, parse_docstring(text))


@cache
def module_definitions(module):
    return dict(_definitions(ast.parse(inspect.getsource(sys.modules[module])).body, module))


def class_definition(cls):
    return module_definitions(cls.__module__)[cls.__name__]


def own_members(cls):
    """The names and definitions in a class body. An overloaded method appears repeatedly."""
    return list(_definitions(class_definition(cls).node.body, cls.__module__))


def format_type(node, module):
    """An annotation as written, without forward-reference quotes or validation metadata."""
    return ast.unparse(_SimplifyType(module).visit(copy.deepcopy(node))).replace("'", '"')


class _SimplifyType(ast.NodeTransformer):
    def __init__(self, module):
        self._globals = vars(sys.modules[module])

    def visit_Constant(self, node):
        if isinstance(node.value, str):
            return self.visit(ast.parse(node.value, mode="eval").body)
        return node

    def visit_Subscript(self, node):
        match node.value:
            case ast.Name("Literal"):
                return node
            case ast.Name("Annotated"):
                return self.visit(node.slice.elts[0])
        return self.generic_visit(node)

    def visit_Name(self, node):
        named = value = self._globals.get(node.id)
        if get_origin(value) is Annotated:
            value = value.__origin__
        value = getattr(value, "__supertype__", value)  # unwraps a NewType
        return node if value is named else ast.Name(value.__name__)


def format_value(value):
    """A simple value as a Python literal, or `...` for any other object."""
    if isinstance(value, str):
        return json.dumps(value)
    if isinstance(value, int | float | bytes | None) or value == ():
        return repr(value).replace("'", '"')
    return "..."


def _format_default(node, module):
    if isinstance(node, ast.Name):
        return format_value(getattr(sys.modules[module], node.id))
    return format_value(ast.literal_eval(node))


def function_parameters(function):
    """The parameters of a method as source text, without `self` or `cls`."""
    arguments, module = function.node.args, function.module

    def format_parameter(argument, default=None):
        text = f"{argument.arg}: {format_type(argument.annotation, module)}"
        return text if default is None else f"{text} = {_format_default(default, module)}"

    positional = [*arguments.posonlyargs, *arguments.args][1:]
    defaults = [None] * (len(positional) - len(arguments.defaults)) + arguments.defaults
    parameters = list(map(format_parameter, positional, defaults))
    if arguments.vararg:
        parameters.append(f"*{format_parameter(arguments.vararg)}")
    elif arguments.kwonlyargs:
        parameters.append("*")
    parameters += map(format_parameter, arguments.kwonlyargs, arguments.kw_defaults)
    if arguments.kwarg:
        parameters.append(f"**{format_parameter(arguments.kwarg)}")
    return parameters


def field_types(cls):
    """The annotation of each public field that the class itself declares."""
    return {
        name: format_type(member.node.annotation, member.module)
        for name, member in own_members(cls)
        if isinstance(member.node, ast.AnnAssign) and not name.startswith("_")
    }


def field_parameters(cls):
    """The constructor parameters of a dataclass or named tuple, as source text."""
    types, parameters = field_types(cls), []
    for name, parameter in inspect.signature(cls).parameters.items():
        if parameter.kind is parameter.KEYWORD_ONLY and "*" not in parameters:
            parameters.append("*")
        is_required = parameter.default is parameter.empty
        default = "" if is_required else f" = {format_value(parameter.default)}"
        parameters.append(f"{name}: {types[name]}{default}")
    return parameters


def format_signature(name, parameters, suffix=""):
    """A signature on one line if it fits, or else with one line per parameter."""
    line = f"{name}({', '.join(parameters)}){suffix}"
    if len(line) <= _SIGNATURE_WIDTH:
        return line
    return "\n".join([f"{name}(", *(f"    {one}," for one in parameters), f"){suffix}"])
