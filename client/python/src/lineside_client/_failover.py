"""Takes a request to a gateway that responds, within one deadline.

There is no I/O here. A *flow* is a generator that yields effects. A driver carries out each, and sends back its result or
throws in httpx's error. So the sync and the async client share every decision.
"""

import json
import logging
import random
import ssl
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from dataclasses import dataclass, field
from typing import Any, TypeVar

import httpx

from ._errors import DeadlineExceeded, InvalidRequest, LinesideError, Unavailable, from_response
from ._gateways import Gateways, addresses_of

T = TypeVar("T")
LOG = logging.getLogger("lineside_client")

# Leaves time for other gateways when one machine is off, and is longer than TCP's wait to resend a lost SYN.
CONNECT_TIMEOUT_S = 1.5
DISCOVERY_TIMEOUT_S = 2.0
# How much longer than the gateway the client waits, so that the gateway's more exact error arrives.
GRACE_S = 0.25
# The pause after every gateway has failed. It doubles.
BACKOFF_MIN_S, BACKOFF_MAX_S = 0.05, 1.0
# A request that keeps breaking connections may be the cause, and must not reach every gateway.
EXECUTIONS_MAX = 3
RESPONSE_BYTES_MAX = 1 << 30
# A shorter body fits the buffers of a connection, so its rejection arrives.
BUFFERED_BYTES = 64 << 10
# Marks the client's own bookkeeping, which then takes no token of the key's rate.
LOOKUP = {"X-Lineside-Lookup": "1"}
# These ask the client to slow down. Going to another gateway would evade that.
SLOW_DOWN = ("BUSY", "RATE_LIMITED")
# Another gateway can help with these, but waiting cannot.
MISCONFIGURED = ("JOBS_OFF", "UNAUTHENTICATED", "UNTRUSTED")


@dataclass(frozen=True)
class Send:
    """Sends a request, and gives the `httpx.Response` before its body. Closes the previous response."""

    request: httpx.Request


@dataclass(frozen=True)
class Read:
    """Gives the next bytes of the body, or none at its end."""


@dataclass(frozen=True)
class Sleep:
    seconds: float


@dataclass(frozen=True)
class Emit:
    """Hands a value to the user."""

    value: Any


Effect = Send | Read | Sleep | Emit
Flow = Generator[Effect, Any, T]


@dataclass
class Request:
    """A request, with what its attempts have to know of each other."""

    method: str
    path: str
    timeout: float
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)
    runs_model: bool = False
    """Whether the gateway is told the time that is left."""
    resend: bool = True
    """Whether it may be sent again after it may have been executed."""
    deadline: float = 0.0


class TimeLeft(dict[str, float]):
    """httpx's timeouts. It reads one at the start of each phase, such as the wait for a connection, and all share a deadline."""

    def __init__(self, request: Request, clock: Callable[[], float]) -> None:
        self.request, self.clock = request, clock
        super().__init__({phase: self.get(phase) for phase in ("pool", "connect", "write", "read")})

    def left(self) -> float:
        return max(self.request.deadline - self.clock(), 0.001)

    def get(self, phase: str, _: object = None, /) -> float:
        if phase == "pool":
            return self.left()
        return min(self.left(), CONNECT_TIMEOUT_S) if phase == "connect" else self.left() + GRACE_S


class Upload(httpx.SyncByteStream, httpx.AsyncByteStream):
    """A body that ends at its deadline. httpx's own timeout begins anew whenever a few bytes have been sent."""

    def __init__(self, request: Request, clock: Callable[[], float]) -> None:
        self.request, self.clock = request, clock

    def __iter__(self) -> Iterator[bytes]:
        for start in range(0, len(self.request.body), BUFFERED_BYTES):
            if start and self.clock() > self.request.deadline:
                raise httpx.WriteTimeout("the upload is too slow")
            yield self.request.body[start : start + BUFFERED_BYTES]

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for piece in self:
            yield piece


class Failover:
    """The gateways of one client, and the rules for trying them."""

    def __init__(self, gateways: Gateways, headers: dict[str, str], clock: Callable[[], float]) -> None:
        self.gateways, self.headers, self.clock = gateways, headers, clock

    def fetch(self, request: Request, decode: Callable[[httpx.Headers, bytes], T]) -> Flow[T]:
        """Like `send`, for a response that is decoded as a whole."""

        def receive(headers: httpx.Headers) -> Flow[T]:
            return decode(headers, (yield from self._body(request)))

        return self.send(request, receive)

    def send(self, request: Request, receive: Callable[[httpx.Headers], Flow[T]]) -> Flow[T]:
        """Tries gateways until `receive` has read a successful response. Raises the last error otherwise."""
        request.deadline = self.clock() + request.timeout
        if self.gateways.claim_discovery(self.clock()):
            yield from self._discover(request.timeout)
        failed: set[str] = set()
        misconfigured: set[str] = set()
        reported: LinesideError | None = None
        url, is_pinned, executions, backoff = self.gateways.urls[0], False, 0, BACKOFF_MIN_S
        while True:
            try:
                return (yield from self._attempt(url, request, receive))
            except LinesideError as error:
                LOG.debug("%s %s failed: %s", request.method, request.path, error)
                if error.code == "LOST" and len(request.body) > BUFFERED_BYTES:
                    yield from self._check_size(url, request)
                if error.executed != "no":
                    executions += 1
                    # If that gateway has stored the job and died, no other can learn of it.
                    is_pinned = "Idempotency-Key" in request.headers
                elif executions:
                    error.executed = "maybe"
                if error.code in MISCONFIGURED:
                    misconfigured.add(url)
                if not _may_retry(error, request, executions) or misconfigured.issuperset(self.gateways.urls):
                    raise
                failed.add(url)
                # A certificate may name only the URL that was given. Then that gateway's outage is the cause to report.
                if reported is None or error.code not in MISCONFIGURED or url in self.gateways.seeds:
                    reported = error
                other = None if is_pinned or error.code in SLOW_DOWN else self.gateways.first(without=failed)
                pause = 0.0 if other else max(error.retry_after or 0, backoff * random.uniform(0.5, 1))
                # A dead gateway gets half of the time to restart. The rest is for another one.
                is_given_up = is_pinned and error.code == "UNREACHABLE" and len(self.gateways.urls) > 1
                if self.clock() + pause >= request.deadline - (request.timeout / 2 if is_given_up else 0):
                    reported.executed = error.executed
                    raise reported from reported.__cause__
            if not other:
                yield Sleep(pause)
                failed.clear()
                backoff = min(2 * backoff, BACKOFF_MAX_S)
            if not is_pinned:
                url = other or self.gateways.urls[0]

    def _attempt(self, url: str, request: Request, receive: Callable[[httpx.Headers], Flow[T]]) -> Flow[T]:
        timeout = TimeLeft(request, self.clock)
        headers = {**self.headers, **request.headers}
        if request.runs_model:
            headers["X-Request-Timeout-Ms"] = str(round(timeout.left() * 1000))
        try:
            sent = httpx.Request(
                request.method, url + request.path, headers=headers, content=request.body, extensions={"timeout": timeout}
            )
            sent.stream = Upload(request, self.clock)
            response = yield Send(sent)
            if response.is_success:
                return (yield from receive(response.headers))
            error = from_response(response.status_code, response.headers, (yield from self._body(request)))
        except LinesideError as raised:
            error = raised
        except httpx.RequestError as cause:
            error = _from_transport(cause, is_late=self.clock() >= request.deadline)
            error.__cause__ = cause
        except (ValueError, LookupError, TypeError, AttributeError) as cause:
            error = LinesideError(f"the response is not a gateway's ({cause!r}): check the URL", "BAD_RESPONSE")
            error.__cause__ = cause
        error.gateway = url
        if request.runs_model and isinstance(error, DeadlineExceeded):
            error.message += f"; this client's `timeout` was {request.timeout:g} s: pass a longer one to the call"
        # Without a status the gateway itself has failed, and later requests should not begin with it.
        has_failed = error.status is None and not isinstance(error.__cause__, httpx.PoolTimeout)
        # A client without a key is admitted on loopback, but not at the addresses that it learns there.
        if error.code == "UNAUTHENTICATED" and url not in self.gateways.seeds and "X-Api-Key" not in self.headers:
            error.retryable = has_failed = True
        if has_failed or error.code in ("BAD_RESPONSE", "DRAINING"):
            self.gateways.demote(url)
        raise error

    def _body(self, request: Request) -> Flow[bytes]:
        parts, size = [], 0
        while part := (yield Read()):
            parts.append(part)
            size += len(part)
            if size > RESPONSE_BYTES_MAX:
                raise LinesideError(f"the response has more than {RESPONSE_BYTES_MAX} bytes", "BAD_RESPONSE")
            if self.clock() > request.deadline + GRACE_S:
                raise DeadlineExceeded("the response was incomplete at the timeout", "DEADLINE_EXCEEDED_RUNNING")
        return b"".join(parts)

    def _discover(self, timeout: float) -> Flow[None]:
        """Lists the gateways, in half of `timeout` at most. A failure is left to the request that follows."""
        timeout = min(timeout / 2, DISCOVERY_TIMEOUT_S)
        deadline = self.clock() + timeout
        for url in self.gateways.urls:
            try:
                error_name = yield from self._learn(url, "gateways.list", timeout, deadline)
                # A key that may not infer may still read the member list.
                if error_name == "PERMISSION_DENIED":
                    error_name = yield from self._learn(url, "cluster.members", timeout, deadline)
                if error_name == "PERMISSION_DENIED":
                    # A key's scope never changes.
                    self.gateways.stop_discovery()
                    LOG.warning(
                        "cannot learn other gateways, so failover is limited to the given URLs: use a key with "
                        "the method infer, or pass every URL and discover=False"
                    )
                return
            except LinesideError as error:
                LOG.info("cannot list the gateways: %s", error)
                if error.status is not None or self.clock() >= deadline:
                    return

    def _learn(self, url: str, method: str, timeout: float, deadline: float) -> Flow[str | None]:
        """Learns the gateways by one JSON-RPC method. Returns the name of its error, if it fails."""

        def read(document: Any) -> str | None:
            if "result" not in document:
                return str(document["error"]["data"]["name"])
            result = document["result"]
            addresses = result["gateways"] if method == "gateways.list" else addresses_of(result["members"])
            self.gateways.learn(url, addresses, self.clock())
            return None

        return self._call(url, method, timeout, deadline, read)

    def _check_size(self, url: str, request: Request) -> Flow[None]:
        """Raises if a connection broke because its gateway had rejected the body, and closed it while that was being sent."""
        deadline = min(request.deadline, self.clock() + DISCOVERY_TIMEOUT_S)
        try:
            limit = yield from self._call(url, "gateways.list", request.timeout, deadline, _body_limit)
        except LinesideError:
            return
        if limit and len(request.body) > limit:
            message = f"the body has {len(request.body)} bytes, but gateway.body_bytes_max is {limit}: send less"
            error = InvalidRequest(message, "LIMIT_EXCEEDED", "no")
            error.status, error.gateway = 413, url
            raise error

    def _call(self, url: str, method: str, timeout: float, deadline: float, read: Callable[[Any], T]) -> Flow[T]:
        request = Request("POST", "/rpc", timeout, json.dumps({"jsonrpc": "2.0", "id": 1, "method": method}).encode())
        request.deadline, request.headers = deadline, dict(LOOKUP)

        def receive(_: httpx.Headers) -> Flow[T]:
            return read(json.loads((yield from self._body(request))))

        return self._attempt(url, request, receive)


def _body_limit(document: Any) -> int:
    """0 if the response has none, as the member list."""
    return int(document.get("result", {}).get("body_bytes_max", 0))


def _may_retry(error: LinesideError, request: Request, executions: int) -> bool:
    if executions and (not request.resend or executions >= EXECUTIONS_MAX):
        return False
    # A model can appear later, but a misspelt name is likelier, and should not take the whole timeout.
    return error.retryable and error.code != "MODEL_NOT_FOUND"


def _from_transport(cause: httpx.RequestError, is_late: bool) -> LinesideError:
    detail = str(cause) or type(cause).__name__
    if isinstance(cause, httpx.PoolTimeout):
        return DeadlineExceeded("all connections of this client were in use until the timeout", "DEADLINE_EXCEEDED", "no")
    if isinstance(cause, httpx.ConnectError | httpx.ConnectTimeout):
        if _is_certificate_error(cause):
            return Unavailable(f"{detail}: pass the output of `lineside certs ca` as the file `ca`", "UNTRUSTED", "no", True)
        return Unavailable(f"cannot connect: {detail}", "UNREACHABLE", "no", True)
    # Before the deadline, a timeout is TCP's: the machine is gone.
    if isinstance(cause, httpx.TimeoutException) and is_late:
        return DeadlineExceeded("no response within the timeout", "DEADLINE_EXCEEDED_RUNNING")
    return Unavailable(f"the connection broke: {detail}", "LOST", "maybe", True)


def _is_certificate_error(error: BaseException | None) -> bool:
    while error and not isinstance(error, ssl.SSLCertVerificationError):
        error = error.__cause__ or error.__context__
    return error is not None
