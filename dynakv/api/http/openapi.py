"""The OpenAPI document, which combines FastAPI's routes, the data routes and the error format."""

from collections.abc import Sequence
from functools import cache

from fastapi import FastAPI
from msgspec import json

from dynakv.api.http.data.endpoint import Endpoint, Schema, add_to_openapi
from dynakv.api.http.permissions import ROUTE_PERMISSIONS, Requirement, route_name
from dynakv.api.http.problems import MEDIA_TYPE, ProblemDocument


def extend_openapi(app: FastAPI, endpoints: Sequence[Endpoint], *, has_login: bool) -> None:
    """Add `endpoints`, errors and permissions to the document that `app` serves.

    `has_login` is True if authentication is on.
    """
    generate = app.openapi

    @cache
    def openapi() -> Schema:
        document = generate()
        add_to_openapi(document, endpoints)
        _describe_problems(document)
        if has_login:
            _describe_permissions(document)
        return document

    app.openapi = openapi  # type: ignore[method-assign]  # This is FastAPI's documented hook.


def _describe_permissions(document: Schema) -> None:
    document["components"]["securitySchemes"] = {
        "password": {"type": "http", "scheme": "basic"},
        "token": {"type": "http", "scheme": "bearer", "bearerFormat": "JWT"},
        "certificate": {"type": "mutualTLS"},
    }
    document["security"] = [{name: []} for name in document["components"]["securitySchemes"]]
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            requirement = ROUTE_PERMISSIONS[route_name(method.upper(), path)]
            description = f"{operation.get('description', '')}\n\nPermission: {requirement.value}."
            operation["description"] = description.lstrip()
            if requirement is Requirement.PUBLIC:
                operation["security"] = []


def _describe_problems(document: Schema) -> None:
    """Replace FastAPI's own validation errors, which the exception handlers never send."""
    schemas = document["components"]["schemas"]
    for name in ("HTTPValidationError", "ValidationError"):
        schemas.pop(name, None)
    (problem,), models = json.schema_components(
        [ProblemDocument], ref_template="#/components/schemas/{name}"
    )
    schemas.update(models)
    for operations in document["paths"].values():
        for operation in operations.values():
            operation["responses"].pop("422", None)
            operation["responses"]["default"] = {
                "description": "An error. `retry` says whether the request may be sent again.",
                "content": {MEDIA_TYPE: {"schema": problem}},
            }
