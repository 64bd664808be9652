"""The reference of the client port's gRPC services, from the proto files and their comments."""

import tempfile
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    EnumDescriptorProto,
    FieldDescriptorProto,
    FileDescriptorProto,
    FileDescriptorSet,
)
from grpc_tools import protoc

from docs.hooks.reference.text import inline, paragraphs, require, table
from dynakv.api.grpc.access.permissions import PERMISSIONS, Requirement

PROTO: Final = Path(__file__).resolve().parents[3] / "proto"
PACKAGE: Final = "dynakv.v1"

_NEEDS: Final = {
    Requirement.PUBLIC: "no login",
    Requirement.LOGIN: "any user",
    Requirement.REQUEST: "[by keyspace and key](../operations/authorization.md#keys)",
    Requirement.MONITOR: "`monitor` on the cluster",
    Requirement.ADMIN: "`admin` on the cluster",
    None: "denied to all users",  # The method is missing from the permission table.
}
# The lists of descriptors that each kind of descriptor contains.
_CHILDREN: Final = {
    "FileDescriptorProto": ("service", "message_type", "enum_type"),
    "ServiceDescriptorProto": ("method",),
    "DescriptorProto": ("field", "nested_type", "enum_type"),
    "EnumDescriptorProto": ("value",),
}


class _Protos:
    """The descriptors and comments of all proto files, by names such as `PutRequest.key`."""

    def __init__(self) -> None:
        self.descriptors: dict[str, Any] = {}
        self.comments: dict[str, str] = {}
        self.linked_types: list[str] = []  # In the order of their first use.
        for file in _compile():
            comments = {
                tuple(location.path): location.leading_comments + location.trailing_comments
                for location in file.source_code_info.location
            }
            self._add_children(file, "", (), comments)

    def _add_children(
        self, parent: Any, prefix: str, path: tuple[int, ...], comments: dict[tuple[int, ...], str]
    ) -> None:
        for attribute in _CHILDREN.get(parent.DESCRIPTOR.name, ()):
            number = parent.DESCRIPTOR.fields_by_name[attribute].number
            for index, child in enumerate(getattr(parent, attribute)):
                name, child_path = prefix + child.name, (*path, number, index)
                self.descriptors[name] = child
                self.comments[name] = textwrap.dedent(comments.get(child_path, ""))
                self._add_children(child, f"{name}.", child_path, comments)

    def link(self, full_name: str) -> str:
        """Return a link to a message or an enum, and add it to `linked_types`."""
        name = full_name.removeprefix(f".{PACKAGE}.")
        descriptor = self.descriptors[name]
        if isinstance(descriptor, DescriptorProto) and descriptor.options.map_entry:
            return "map from {} to {}".format(*map(self.field_type, descriptor.field))
        if name not in self.linked_types:
            self.linked_types.append(name)
        return f"[{name}](#{name.lower().replace('.', '')})"

    def field_type(self, field: FieldDescriptorProto) -> str:
        """Return the type of a field, with its label."""
        scalar = FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
        text = self.link(field.type_name) if field.type_name else scalar
        if field.label == FieldDescriptorProto.LABEL_REPEATED and not text.startswith("map "):
            return f"repeated {text}"
        return f"optional {text}" if field.proto3_optional else text


def generate() -> Iterator[str]:
    """Yield a section for each service, and one for each type that the services use."""
    protos = _Protos()
    for full_name, requirements in PERMISSIONS.items():
        package, _, name = full_name.rpartition(".")
        if package != PACKAGE:
            continue
        yield f"## {name} service"
        yield paragraphs(require(protos.comments[name], f"The service {name}"))
        rows = [
            (
                f"`{method.name}`",
                "stream of " * method.client_streaming
                + f"{protos.link(method.input_type)}<br>"
                + "stream of " * method.server_streaming
                + protos.link(method.output_type),
                inline(require(protos.comments[f"{name}.{method.name}"], f"rpc {method.name}")),
                _NEEDS[requirements.get(method.name)],
            )
            for method in protos.descriptors[name].method
        ]
        yield table(("Method", "Request and response", "Description", "Permission"), rows)
    yield "## Messages and enums"
    # Describing a type appends the types of its fields to the list, so the loop also visits those.
    sections = {name: list(_describe_type(protos, name)) for name in protos.linked_types}
    for name in sorted(sections):
        yield from sections[name]


def _describe_type(protos: _Protos, name: str) -> Iterator[str]:
    descriptor = protos.descriptors[name]
    yield f"### {name}"
    yield paragraphs(protos.comments[name])
    if isinstance(descriptor, EnumDescriptorProto):
        values = [
            (f"`{value.name}`", str(value.number), inline(protos.comments[f"{name}.{value.name}"]))
            for value in descriptor.value
        ]
        yield table(("Value", "Number", "Description"), values)
        return
    rows = []
    for field in descriptor.field:
        kind = protos.field_type(field)
        if field.HasField("oneof_index") and not field.proto3_optional:
            kind += f", in the oneof `{descriptor.oneof_decl[field.oneof_index].name}`"
        comment = inline(protos.comments[f"{name}.{field.name}"])
        rows.append((f"`{field.name}`", str(field.number), kind, comment))
    yield table(("Field", "Number", "Type", "Description"), rows) or "The message has no fields."


def _compile() -> list[FileDescriptorProto]:
    """Run protoc, because the descriptors in the generated Python code have no comments."""
    sources = sorted(str(path.relative_to(PROTO)) for path in PROTO.rglob("*.proto"))
    with tempfile.TemporaryDirectory() as folder:
        output = Path(folder, "descriptors")
        options = [f"-I{PROTO}", "--include_source_info", f"--descriptor_set_out={output}"]
        if protoc.main(["protoc", *options, *sources]) != 0:
            raise RuntimeError("protoc failed; see its message above")
        return list(FileDescriptorSet.FromString(output.read_bytes()).file)
