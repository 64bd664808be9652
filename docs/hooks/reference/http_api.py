"""The reference of the HTTP API, from the OpenAPI document of a node with authentication."""

import json
from collections import defaultdict
from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

from docs.hooks.reference.text import code_list, inline, paragraphs, require, schema_range, table
from dynakv.api.http.app import create_app
from dynakv.api.http.permissions import ROUTE_PERMISSIONS, route_name

Schema = dict[str, Any]


def generate() -> Iterator[str]:
    """Yield a section for each route, and one for each JSON object."""
    document = create_app(Mock()).openapi()  # No route is called, so the routes need no node.
    sections: dict[str, list[str]] = defaultdict(list)
    remaining = dict(ROUTE_PERMISSIONS)
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            route = route_name(method.upper(), path)
            sections[operation["tags"][0]] += _describe_route(route, operation)
            del remaining[route]
    for tag, blocks in sections.items():
        yield f"## {tag}"
        yield from blocks
    yield "## Static files"
    yield "These routes serve the dashboard, the OpenAPI document and Swagger UI."
    rows = [(f"`{route}`", requirement.value) for route, requirement in remaining.items()]
    yield table(("Route", "Permission"), rows)
    yield "## JSON objects"
    for name, schema in sorted(document["components"]["schemas"].items()):
        yield f"### {name}"
        yield paragraphs(schema.get("description", ""))
        fields = [
            (
                f"`{field}`",
                _type(value),
                "yes" if field in schema.get("required", ()) else "",
                _description(value, value),
            )
            for field, value in schema.get("properties", {}).items()
        ]
        yield table(("Field", "Type", "Required", "Description"), fields) or _type(schema)


def _describe_route(route: str, operation: Schema) -> Iterator[str]:
    yield f"### `{route}`"
    # FastAPI derives a summary in title case from the name of a function, which says nothing new.
    summary = "" if operation["summary"].istitle() else f"{operation['summary']}."
    description, _, permission = operation["description"].rpartition("Permission: ")
    yield paragraphs(require(f"{summary} {description}", f"The route {route}"))
    yield f"**Permission:** {permission}"
    parameters = [
        (
            f"`{parameter['name']}`",
            parameter["in"] + ", required" * parameter.get("required", False),
            _type(parameter["schema"]),
            _description(parameter, parameter["schema"]),
        )
        for parameter in operation.get("parameters", ())
    ]
    yield table(("Parameter", "In", "Type", "Description"), parameters)
    if "requestBody" in operation:
        yield f"**Request body:** {_content(operation['requestBody'])}"
    for status, response in operation["responses"].items():
        if status != "default":
            meaning = (
                "" if response["description"].startswith("Success") else response["description"]
            )
            yield f"**Response {status}:** {inline(meaning)} {_content(response) or 'No body.'}"


def _content(message: Schema) -> str:
    return " or ".join(
        _type(body.get("schema", {})) if media_type == "application/json" else f"`{media_type}`"
        for media_type, body in message.get("content", {}).items()
    )


def _description(owner: Schema, schema: Schema) -> str:
    # The description of an optional field can be in the alternative that is not null.
    text = inline(owner.get("description") or schema.get("anyOf", [{}])[0].get("description", ""))
    if schema.get("default") in (None, "", []):
        return text
    return f"{text} The default is `{json.dumps(schema['default'])}`.".lstrip()


def _type(schema: Schema) -> str:
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        return f"[{name}](#{name.lower()})"
    if alternatives := schema.get("anyOf") or schema.get("oneOf"):
        return " or ".join(map(_type, alternatives))
    if "enum" in schema or "const" in schema:
        return code_list(map(json.dumps, schema.get("enum") or [schema["const"]]))
    if schema.get("items"):
        return f"array of {_type(schema['items'])}"
    if isinstance(schema.get("additionalProperties"), dict):
        return f"map of {_type(schema['additionalProperties'])}"
    return ", ".join(filter(None, (schema.get("type", "any JSON value"), schema_range(schema))))
