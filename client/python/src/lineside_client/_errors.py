"""Errors, and how they are read from a gateway's response."""

import json
from collections.abc import Mapping
from typing import Any, Literal

from ._results import Job

Executed = Literal["no", "maybe", "yes"]

# Of a body that is not a gateway's, such as a proxy's error page.
QUOTED_BYTES_MAX = 200


class LinesideError(Exception):
    """A request failed. `code` is stable, and `lineside explain CODE` explains those of a gateway."""

    def __init__(self, message: str, code: str = "INTERNAL", executed: Executed = "maybe", retryable: bool = False) -> None:
        super().__init__(message)
        self.message = message
        self.code = code
        self.executed = executed
        """Whether the model ran, or the job was stored."""
        self.retryable = retryable
        """Whether the same request can succeed later."""
        self.status: int | None = None
        """The HTTP status, if there was a response."""
        self.request_id: str | None = None
        self.retry_after: float | None = None
        """The seconds that the gateway asks to wait."""
        self.gateway: str | None = None
        """The URL that was tried last."""

    def __str__(self) -> str:
        return f"{self.code}: {self.message}" + (f" (gateway {self.gateway})" if self.gateway else "")


class InvalidRequest(LinesideError):
    """The request is wrong, for every gateway."""


class Unauthenticated(LinesideError):
    """The API key is missing or invalid."""


class PermissionDenied(LinesideError):
    """The API key does not allow this model or method."""


class NotFound(LinesideError):
    """The model or job does not exist, or has expired."""


class RateLimited(LinesideError):
    """A rate limit or a budget allows no further request before the timeout."""


class Unavailable(LinesideError):
    """No gateway or node could respond."""


class DeadlineExceeded(LinesideError):
    """The timeout passed."""


class InferenceFailed(LinesideError):
    """The model failed on this input."""


class JobFailed(LinesideError):
    """A job that was waited for failed or was cancelled."""

    job: Job


# By status, so that a code of a later release has a class, too.
CLASSES: dict[int, type[LinesideError]] = {
    401: Unauthenticated,
    403: PermissionDenied,
    404: NotFound,
    410: NotFound,
    429: RateLimited,
    502: Unavailable,
    503: Unavailable,
    504: DeadlineExceeded,
}
# The routes under /v1 use OpenAI's names where it has one, and otherwise the code in lower case.
OPENAI_CODES = {
    "invalid_api_key": "UNAUTHENTICATED",
    "rate_limit_exceeded": "RATE_LIMITED",
    "context_length_exceeded": "INVALID_PARAMS",
}
# For an error event, which comes after the status 200.
EVENT_STATUSES = {
    "INVALID_PARAMS": 400,
    "RATE_LIMITED": 429,
    "LOST": 502,
    **dict.fromkeys(["BUSY", "DRAINING", "MODEL_UNAVAILABLE", "UNREACHABLE"], 503),
    **dict.fromkeys(["DEADLINE_EXCEEDED", "DEADLINE_EXCEEDED_RUNNING"], 504),
}
# Rejections by one gateway that come before any work.
NOT_STARTED = {
    "BUSY", "DRAINING", "JOBS_OFF", "MODEL_UNAVAILABLE", "NOT_READY", "RATE_LIMITED", "REQUEST_TIMEOUT", "STORE_FULL",
    "UNREACHABLE",
}  # fmt: skip
# A job may have been stored despite these.
MAYBE_STORED = {"COPIES_UNAVAILABLE", "REQUEST_IN_PROGRESS", "STORE_BROKEN"}


def from_response(status: int, headers: Mapping[str, str], body: bytes) -> LinesideError:
    """Reads an error in Lineside's format or in OpenAI's. With the status 200, `body` is an event of a stream."""
    try:
        error = _from_document(status, json.loads(body))
    except (ValueError, LookupError, TypeError, AttributeError):
        message = f"status {status} without an error code, perhaps not from a gateway: {body[:QUOTED_BYTES_MAX]!r}"
        is_transient = status in (502, 503, 504)
        error = (Unavailable if is_transient else LinesideError)(message, "BAD_RESPONSE", "maybe", is_transient)
    error.status, error.request_id = status, headers.get("x-request-id")
    if error.retry_after is None and headers.get("retry-after", "").isdecimal():
        error.retry_after = float(headers["retry-after"])
    return error


def _from_document(status: int, document: Any) -> LinesideError:
    if isinstance(document["error"], str):
        error = _class(status, document["code"])(document["error"], document["code"], document["executed"], document["retryable"])
        if "retry_after_ms" in document:
            error.retry_after = document["retry_after_ms"] / 1000
        return error

    # OpenAI's format has neither `executed` nor `retryable`.
    code = OPENAI_CODES.get(document["error"]["code"]) or document["error"]["code"].upper()
    if status == 200:
        status = EVENT_STATUSES.get(code, 500)
    is_rejected = code not in MAYBE_STORED and (status < 500 or code in NOT_STARTED or code == "DEADLINE_EXCEEDED")
    # LOST is left out: this format does not tell whether the request itself is what crashes the nodes.
    retryable = code in NOT_STARTED or code in MAYBE_STORED
    return _class(status, code)(document["error"]["message"], code, "no" if is_rejected else "maybe", retryable)


def _class(status: int, code: str) -> type[LinesideError]:
    if code == "INFERENCE_FAILED":
        return InferenceFailed
    return CLASSES.get(status, InvalidRequest if 400 <= status < 500 else LinesideError)
