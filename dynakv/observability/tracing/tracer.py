"""Sampling of requests, and the spans that show what a node does for them.

The driver shows the tracer the requests that enter the node, the effects that the node returns and
the responses to those effects. The node itself does not know which requests are traced, so tracing
cannot change its behaviour. `work.py` decides which effects belong to a request.

A peer message carries one trace context for each sampled request that it serves. The receiver then
traces the message in the same way as a coordinator traces a client request.

Invariant: every span ends, because the node answers every request, and the transport and the disk
answer every effect. Only a Raft append has no such response, so it has a timer.
"""

import asyncio
from collections.abc import Callable, Iterable
from random import random
from typing import Final

from msgspec.structs import replace
from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.trace import NonRecordingSpan, Span, SpanContext, SpanKind, TraceFlags
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from dynakv import limits
from dynakv.core.caller import Caller
from dynakv.core.statemachine.schema import data_keyspace
from dynakv.core.topology.layout import Layout
from dynakv.node.messages.client import ClientRequest, ClientResponse, DataRequest, count_entries
from dynakv.node.messages.effects import STORE, Effect, SendRequest
from dynakv.observability.tracing.work import (
    RAFT_APPEND,
    Access,
    Subject,
    Work,
    accesses_caused_by,
    describe_request,
    find_error,
    find_work,
)

_TRACE_ID_BYTES: Final = 16
_CONTEXT_BYTES: Final = 24  # A trace ID, followed by a span ID.
_PROPAGATOR: Final = TraceContextTextMapPropagator()

# The destination of an effect, the name of its span, and one of its keys.
_Claim = tuple[str, str, Subject]


class _Request:
    """A sampled request from a client, or a peer message that serves sampled requests."""

    __slots__ = ("access", "call_id", "children", "claims", "is_append", "spans", "subjects")

    def __init__(
        self, call_id: int, spans: list[Span], access: Access, subjects: set[tuple[int, Subject]]
    ) -> None:
        self.call_id = call_id
        self.spans = spans  # One for each trace.
        self.access = access
        self.subjects = subjects  # Each with its keyspace ID.
        self.is_append = False
        self.children = 0  # The number of effects that were attributed to the request.
        # A request sends a key to a destination only once, unless that fails. A second message
        # with the key therefore belongs to another request.
        self.claims: set[_Claim] = set()


class _Child:
    """The spans of one effect under one request."""

    __slots__ = ("claims", "request", "spans")

    def __init__(self, request: _Request, spans: list[Span], claims: set[_Claim]) -> None:
        self.request = request
        self.spans = spans
        self.claims = claims


class RequestTracer:
    """Creates the spans of one node. Use it only in the driver's event loop."""

    def __init__(
        self, tracer: trace.Tracer, sample_ratio: float, layout: Callable[[], Layout]
    ) -> None:
        """Start without traced requests.

        Args:
            tracer: Creates the spans and passes them to the exporter.
            sample_ratio: The share of the requests without a trace context to trace, from 0 to 1.
            layout: Returns the node's current layout, which has the IDs of the keyspaces.
        """
        self._tracer = tracer
        self._sample_ratio = sample_ratio
        self._layout = layout
        self._requests: dict[int, _Request] = {}  # By the driver's call ID.
        self._open_spans = 0  # The number of spans of `_requests`.
        self._unanswered: dict[int, int] = {}  # The unanswered keys of each client request.
        # The requests that the node has started to serve, by keyspace ID and subject.
        self._by_subject: dict[tuple[int, Subject], list[_Request]] = {}
        self._children: dict[int, list[_Child]] = {}  # By the call ID of the effect.

    # --- requests that enter the node --------------------------------------------------------

    def start_client_request(self, call_id: int, message: ClientRequest, caller: Caller) -> None:
        """Decide whether to trace a client request that was just queued, and start its span.

        A valid `traceparent` (W3C Trace Context) makes the decision. Without one, the request is
        sampled at random.
        """
        parent = _sample(caller.traceparent, self._sample_ratio)
        if parent is None or not isinstance(message, DataRequest) or not self._has_room(1):
            return
        operation, access, subjects = describe_request(message)
        attributes: dict[str, str | int] = {
            "db.system.name": "dynakv",
            "db.operation.name": operation,
            "dynakv.api": caller.api.value,
            "dynakv.keys": count_entries(message),
        }
        if caller.request_id:
            attributes["dynakv.request_id"] = caller.request_id
        keyspace_id = 0
        for keyspace in self._layout().keyspaces:
            if keyspace.settings.name == message.keyspace:
                keyspace_id, attributes["db.namespace"] = keyspace.keyspace_id, message.keyspace
        span = self._tracer.start_span(operation, parent, SpanKind.SERVER, attributes)
        self._add(_Request(call_id, [span], access, _in_keyspace(keyspace_id, subjects)))
        self._unanswered[call_id] = count_entries(message)

    def start_peer_request(
        self, call_id: int, sender: str, message: object, contexts: bytes
    ) -> None:
        """Start a span for each trace context that arrived with a peer's message."""
        parents = _decode_contexts(contexts)
        works = list(find_work(message))
        if not works or not parents or not self._has_room(len(parents)):
            return
        name = works[0].name
        kind = SpanKind.CONSUMER if name == RAFT_APPEND else SpanKind.SERVER
        attributes = _attributes(sender, works)
        spans = [self._tracer.start_span(name, parent, kind, attributes) for parent in parents]
        subjects = set().union(*(_in_keyspace(work.keyspace, work.subjects) for work in works))
        request = _Request(call_id, spans, accesses_caused_by(works[0]), subjects)
        self._add(request)
        if name == RAFT_APPEND:
            # The follower acknowledges the message before it commits the entries, and does not
            # commit them at all if they do not continue its log.
            request.is_append = True
            wait_s = limits.server.TRACE_APPEND_WAIT_MS / 1000
            asyncio.get_running_loop().call_later(wait_s, self._finish_unused_append, request)

    def dispatch(self, call_id: int) -> None:
        """Record that a request has left the queue, so that it can now cause effects."""
        request = self._requests.get(call_id)
        if request is not None:
            for span in request.spans:
                span.add_event("dequeued")
            for subject in request.subjects:
                self._by_subject.setdefault(subject, []).append(request)

    def respond(self, call_id: int, response: object) -> None:
        """Record a response of this node, and end the request's spans if it was the last one."""
        request = self._requests.get(call_id)
        if request is None or request.is_append:
            return
        _mark_error(request.spans, find_error(response))
        if isinstance(response, ClientResponse):
            self._unanswered[call_id] -= len(response.entries)
            if self._unanswered[call_id] > 0:
                return
            del self._unanswered[call_id]
        self._finish(request)

    def _has_room(self, spans: int) -> bool:
        return self._open_spans + spans <= limits.server.TRACED_REQUESTS_MAX

    def _add(self, request: _Request) -> None:
        self._requests[request.call_id] = request
        self._open_spans += len(request.spans)

    def _finish(self, request: _Request) -> None:
        if self._requests.pop(request.call_id, None) is None:
            return
        self._open_spans -= len(request.spans)
        for subject in request.subjects:
            others = [r for r in self._by_subject.pop(subject, ()) if r is not request]
            if others:
                self._by_subject[subject] = others
        request.subjects.clear()
        for span in request.spans:
            span.end()

    def _finish_unused_append(self, request: _Request) -> None:
        if not request.children:
            _mark_error(request.spans, "not_appended")
            self._finish(request)

    # --- effects of the node -----------------------------------------------------------------

    def trace_effects(self, effects: list[Effect]) -> None:
        """Start spans for the effects that serve traced requests.

        Each such request to a peer is replaced in `effects` by a copy with the trace contexts.
        """
        if not self._by_subject:
            return
        for i, effect in enumerate(effects):
            if isinstance(effect, SendRequest):
                spans = self._start_children(effect)
                if spans and effect.to != STORE:
                    effects[i] = replace(effect, trace_contexts=_encode_contexts(spans))

    def _start_children(self, effect: SendRequest) -> list[Span]:
        works = list(find_work(effect.message))
        matches: dict[tuple[_Request, str], set[_Claim]] = {}
        for work in works:
            for subject in work.subjects:
                for request in self._by_subject.get((work.keyspace, subject), ()):
                    claim = (effect.to, work.name, subject)
                    if work.access in request.access and claim not in request.claims:
                        matches.setdefault((request, work.name), set()).add(claim)
        started: list[Span] = []
        for (request, name), claims in matches.items():
            if request.children < limits.server.TRACE_CHILD_SPANS_MAX:
                attributes = _attributes(effect.to, [w for w in works if w.name == name])
                started += self._start_child(request, effect, name, attributes, claims)
        return started

    def _start_child(
        self,
        request: _Request,
        effect: SendRequest,
        name: str,
        attributes: dict[str, str | int],
        claims: set[_Claim],
    ) -> list[Span]:
        request.children += 1
        # A key range is read in several pages and shard groups, so only keys are claimed.
        request.claims.update(claim for claim in claims if isinstance(claim[2], bytes))
        kind = SpanKind.INTERNAL if effect.to == STORE else SpanKind.CLIENT
        if name == RAFT_APPEND:
            kind = SpanKind.PRODUCER
        spans = [
            self._tracer.start_span(name, _as_parent(parent), kind, attributes)
            for parent in request.spans
        ]
        if kind is SpanKind.PRODUCER:  # The peer delays its receipt, so that time means nothing.
            for span in spans:
                span.end()
        else:
            self._children.setdefault(effect.call_id, []).append(_Child(request, spans, claims))
        return spans

    def finish_effect(self, call_id: int, response: object) -> None:
        """End the spans of an effect, because the peer or the disk has responded."""
        for child in self._children.pop(call_id, ()):
            if error := find_error(response):
                _mark_error(child.spans, error)
                child.request.claims -= child.claims
            for span in child.spans:
                span.end()
            if child.request.is_append:
                self._finish(child.request)


def _sample(traceparent: str, ratio: float) -> Context | None:
    """Return the parent context for a request that should be traced, and otherwise None."""
    if traceparent:
        context = _PROPAGATOR.extract({"traceparent": traceparent}, Context())
        parent = trace.get_current_span(context).get_span_context()
        if parent.is_valid:
            return context if parent.trace_flags.sampled else None
    return Context() if random() < ratio else None  # noqa: S311 - not used for secrets


def _in_keyspace(keyspace: int, subjects: list[Subject]) -> set[tuple[int, Subject]]:
    """Pair the subjects with both IDs under which a Raft keyspace can store its rows."""
    keyspaces = (keyspace, data_keyspace(keyspace, 1))
    return {(stored_in, subject) for stored_in in keyspaces for subject in subjects}


def _attributes(peer: str, works: list[Work]) -> dict[str, str | int]:
    keys = sum(isinstance(subject, bytes) for work in works for subject in work.subjects)
    attributes: dict[str, str | int] = {"dynakv.batch_keys": keys} if keys else {}
    if peer != STORE:
        attributes["dynakv.peer"] = peer
    return attributes


def _mark_error(spans: Iterable[Span], error: str) -> None:
    if error:
        for span in spans:
            span.set_attribute("error.type", error)
            span.set_status(trace.StatusCode.ERROR)


def _as_parent(span: Span) -> Context:
    return trace.set_span_in_context(span, Context())


def _encode_contexts(spans: list[Span]) -> bytes:
    contexts = [span.get_span_context() for span in spans[: limits.server.TRACED_REQUESTS_MAX]]
    return b"".join(
        context.trace_id.to_bytes(_TRACE_ID_BYTES)
        + context.span_id.to_bytes(_CONTEXT_BYTES - _TRACE_ID_BYTES)
        for context in contexts
    )


def _decode_contexts(raw: bytes) -> list[Context]:
    count = min(len(raw) // _CONTEXT_BYTES, limits.server.TRACED_REQUESTS_MAX)
    parents = []
    for start in range(0, count * _CONTEXT_BYTES, _CONTEXT_BYTES):
        trace_id = int.from_bytes(raw[start : start + _TRACE_ID_BYTES])
        span_id = int.from_bytes(raw[start + _TRACE_ID_BYTES : start + _CONTEXT_BYTES])
        sampled = TraceFlags(TraceFlags.SAMPLED)
        context = SpanContext(trace_id, span_id, is_remote=True, trace_flags=sampled)
        parents.append(_as_parent(NonRecordingSpan(context)))
    return parents
