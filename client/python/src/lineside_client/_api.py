"""The operations as flows: what each sends, and how its response is read."""

from __future__ import annotations

import base64
import json
import math
import os
import re
import uuid
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, BinaryIO, cast
from urllib.parse import parse_qs, quote, urlencode, urlsplit

import httpx

from ._convert import frame_rows, has_datatype, is_frame, to_tensors
from ._errors import (
    DeadlineExceeded,
    InvalidRequest,
    JobFailed,
    LinesideError,
    PermissionDenied,
    RateLimited,
    Unavailable,
    from_response,
)
from ._failover import BACKOFF_MAX_S, LOG, LOOKUP, Emit, Failover, Flow, Read, Request, Sleep
from ._image import Channels, PilImage, encode, is_pil_image
from ._results import Embeddings, Generation, Inference, Job, JobPage, JobStatus, Json, Model, Prediction, Usage
from ._tensor import Tensor

if TYPE_CHECKING:
    from numpy.typing import NDArray

Prompt = str | Sequence[Mapping[str, Any]]

JSON_LENGTH = "Inference-Header-Content-Length"
EVENT_BYTES_MAX = 16 << 20
# How long the gateway holds one request of `wait`: below the idle timeout of usual proxies.
POLL_S = 20.0
# The models whose datatypes are cached. With one more, all are looked up again.
MODELS_MAX = 1024
# For the first lookup of datatypes, which must leave time for the request.
LOOKUP_TIMEOUT_S = 2.0
# `Generation` has no place for what these ask for.
UNSUPPORTED_OPTIONS = {"n", "logprobs", "top_logprobs", "stream", "stream_options", "messages"}


class Api:
    """In every method, `timeout` is in seconds and replaces the client's. `request_id` and `traceparent` are those headers."""

    def __init__(self, failover: Failover, timeout: float) -> None:
        self.failover, self.timeout = failover, _seconds(timeout)
        # By a model's path: the datatypes of its inputs, and whether the key may not look them up.
        self._datatypes: dict[str, dict[str, str]] = {}
        self._denied: set[str] = set()

    def list_models(self, *, timeout: float | None = None) -> Flow[list[str]]:
        """Returns the names of the models that the caller may see."""
        return self.failover.fetch(self._request("GET", "/v2/models", timeout), lambda _, body: list(json.loads(body)["models"]))

    def get_model(self, model: str, *, version: str | int | None = None, timeout: float | None = None) -> Flow[Model]:
        """Returns a model's versions, inputs and outputs as they are now."""
        return self.failover.fetch(self._request("GET", _model_path(model, version), timeout), _model)

    def predict(
        self,
        model: str,
        image: str | os.PathLike[str] | bytes | BinaryIO | PilImage | NDArray[Any] | Mapping[str, Any],
        *,
        channels: Channels | None = None,
        version: str | int | None = None,
        top_k: int | None = None,
        threshold: float | None = None,
        heatmap: bool = False,
        part: str | None = None,
        request_id: str | None = None,
        traceparent: str | None = None,
        timeout: float | None = None,
    ) -> Flow[Prediction]:
        """Runs a model on an image: a path, a file's bytes, an open file, a PIL image or a numpy array.

        A colour array needs `channels`, which is "BGR" for OpenCV. A dict is JSON, and a data frame a table.
        """
        query = _query(top_k=top_k, threshold=threshold, heatmap="true" if heatmap else None, part=part)
        request = self._request("POST", f"{_model_path(model, version)}/predict{query}", timeout, runs_model=True)
        request.headers = _ids(request_id, traceparent)
        if isinstance(image, Mapping):
            _set_json(request, image)
        elif is_frame(image):
            _set_json(request, {"rows": frame_rows(image)})
        else:
            request.body = encode(image, channels)
        return self.failover.fetch(
            request, lambda headers, body: Prediction.from_json(json.loads(body), headers.get("x-request-id"))
        )

    def infer(
        self,
        model: str,
        inputs: Mapping[str, Tensor | NDArray[Any] | Sequence[Any] | float],
        *,
        version: str | int | None = None,
        outputs: Sequence[str] = (),
        parameters: Mapping[str, bool | int | float | str] | None = None,
        request_id: str | None = None,
        traceparent: str | None = None,
        timeout: float | None = None,
    ) -> Flow[Inference]:
        """Runs a model on lists, numpy arrays or tensors by name. Without `outputs`, all are returned.

        Lists and arrays are converted to the model's datatypes. Floats are rounded, and any other change raises `ValueError`.
        A data frame in place of `inputs` gives each input its column, with the shape [rows, 1].
        """
        path, left = _model_path(model, version), self.timeout if timeout is None else _seconds(timeout)
        deadline, ids = self.failover.clock() + left, _ids(request_id, traceparent)
        if is_frame(frame := cast(Any, inputs)):
            inputs = {name: frame[name].to_numpy().reshape(-1, 1) for name in frame.columns}
        # A data frame has no single dtype, and its `values` is no method.
        inputs = {name: value.to_numpy() if hasattr(value, "to_numpy") else value for name, value in inputs.items()}
        datatypes = self._datatypes.get(path)
        # Any other array probably has the right datatype, and then needs no lookup.
        is_float64 = any(getattr(value, "dtype", None) == "float64" for value in inputs.values())
        tensors: dict[str, Tensor] | None = None
        if datatypes is not None or not is_float64:
            # The model may have changed, so only its current datatypes are a reason to raise.
            with suppress(TypeError, ValueError):
                tensors = to_tensors(inputs, datatypes or {})
        if tensors is None:
            tensors = yield from self._look_up_and_convert(path, inputs, deadline)
            left = self._left(deadline)
        try:
            return (yield from self._infer(path, tensors, outputs, parameters, left, ids))
        except InvalidRequest as error:
            is_converted = not all(isinstance(value, Tensor) for value in inputs.values())
            if (error.code, error.executed) != ("INVALID_PARAMS", "no") or not is_converted:
                raise
            current = yield from self._look_up_and_convert(path, inputs, deadline)
            if all(current[name].datatype == sent.datatype for name, sent in tensors.items()):
                raise
        return (yield from self._infer(path, current, outputs, parameters, self._left(deadline), ids))

    def embed(
        self,
        /,
        model: str,
        texts: str | Sequence[str],
        *,
        request_id: str | None = None,
        traceparent: str | None = None,
        timeout: float | None = None,
        **options: Any,
    ) -> Flow[Embeddings]:
        """Turns texts into vectors. `options` are fields of `/v1/embeddings`, such as `dimensions` and `prompt_name`."""
        request = self._request("POST", "/v1/embeddings", timeout, runs_model=True)
        request.headers = _ids(request_id, traceparent)
        _set_json(request, dict(model=model, input=_strings(texts), encoding_format="float", **options))
        return self.failover.fetch(request, _embeddings)

    def generate(
        self,
        /,
        model: str,
        prompt: Prompt,
        *,
        request_id: str | None = None,
        traceparent: str | None = None,
        timeout: float | None = None,
        **options: Any,
    ) -> Flow[Generation]:
        """Has a language model respond to a user's text, or to a list of messages.

        `options` are fields of `/v1/chat/completions`, such as `max_tokens`. The timeout applies to each token.
        """
        return Generation.join(
            (yield from self._generate(model, prompt, timeout, options, _ids(request_id, traceparent), is_streamed=False))
        )

    def generate_stream(
        self,
        /,
        model: str,
        prompt: Prompt,
        *,
        request_id: str | None = None,
        traceparent: str | None = None,
        timeout: float | None = None,
        **options: Any,
    ) -> Flow[object]:
        """Like `generate`, but yields the parts as they come. Closing the iterator cancels the request."""
        return self._generate(model, prompt, timeout, options, _ids(request_id, traceparent), is_streamed=True)

    def submit_job(
        self,
        /,
        model: str,
        inputs: Mapping[str, Any],
        *,
        channels: Channels | None = None,
        idempotency_key: str | None = None,
        request_id: str | None = None,
        traceparent: str | None = None,
        timeout: float | None = None,
        **options: Any,
    ) -> Flow[Job]:
        """Stores a request for later. `inputs` are lists, arrays, or what the model's task takes, such as `image`.

        With `channels`, the array `image` is an image and no tensor. A call with the `idempotency_key` of an earlier one
        returns that one's job. `options` are fields of `/v1/predictions`, such as `priority`, `scheduled_at` and `webhook`.
        """
        key = uuid.uuid4().hex if idempotency_key is None else idempotency_key
        if not re.fullmatch(r"[!#-~]{1,255}", key):
            raise ValueError("idempotency_key must have 1 to 255 visible ASCII characters, without quotes")
        inputs = {"rows": frame_rows(inputs)} if is_frame(inputs) else inputs
        encoded = {name: _job_input(value, channels if name == "image" else None) for name, value in inputs.items()}
        request = self._request("POST", "/v1/predictions", timeout)
        _set_json(request, dict(model=model, input=encoded, **options))
        request.headers |= {"Idempotency-Key": key, **_ids(request_id, traceparent)}
        return self._submit(request)

    def get_job(self, job_id: str, *, timeout: float | None = None) -> Flow[Job]:
        """Returns a job as it is now."""
        return self.failover.fetch(self._request("GET", _job_path(job_id), timeout), _job)

    def cancel_job(self, job_id: str, *, timeout: float | None = None) -> Flow[Job]:
        """Cancels a job, unless it has ended."""
        return self.failover.fetch(self._request("POST", f"{_job_path(job_id)}/cancel", timeout), _job)

    def list_jobs(
        self,
        *,
        status: JobStatus | None = None,
        limit: int | None = None,
        cursor: str | None = None,
        timeout: float | None = None,
    ) -> Flow[JobPage]:
        """Returns a page of the caller's jobs on all gateways."""
        path = f"/v1/predictions{_query(status=status, limit=limit, cursor=cursor)}"
        return self.failover.fetch(self._request("GET", path, timeout), _job_page)

    def wait_job(self, job_id: str, *, timeout: float | None = None) -> Flow[Job]:
        """Waits until a job has succeeded, also through outages: without `timeout`, for ever. Raises `JobFailed` otherwise."""
        clock = self.failover.clock
        deadline = math.inf if timeout is None else clock() + _seconds(timeout)
        job: Job | None = None
        outage: LinesideError | None = None
        while job is None or not job.has_ended:
            if (left := deadline - clock()) <= 0:
                message = f"job {job_id} has not ended within {timeout} s, and is not cancelled"
                raise DeadlineExceeded(message, "DEADLINE_EXCEEDED_RUNNING", retryable=True) from outage
            query = _query(after=job.raw["revision"], wait_ms=math.ceil(min(left, POLL_S) * 1000)) if job else ""
            request = Request("GET", _job_path(job_id) + query, min(left, POLL_S + self.timeout), headers=dict(LOOKUP))
            try:
                job, outage = (yield from self.failover.fetch(request, _job)), None
            except (Unavailable, DeadlineExceeded) as error:
                if error.code == "UNTRUSTED":
                    raise
                outage = error
                yield Sleep(min(max(deadline - clock(), 0), BACKOFF_MAX_S))
        if job.status != "succeeded":
            failure = JobFailed(f"job {job_id}: {job.error or job.status}", f"JOB_{job.status.upper()}")
            failure.job = job
            raise failure
        return job

    def _request(self, method: str, path: str, timeout: float | None, runs_model: bool = False) -> Request:
        return Request(method, path, self.timeout if timeout is None else _seconds(timeout), runs_model=runs_model)

    def _left(self, deadline: float) -> float:
        return max(deadline - self.failover.clock(), 0.001)

    def _look_up_and_convert(self, path: str, inputs: Mapping[str, Any], deadline: float) -> Flow[dict[str, Tensor]]:
        """Refreshes a model's datatypes. Only lists fail without them: arrays can be sent as they are."""
        untyped = [name for name, value in inputs.items() if not has_datatype(value)]
        if len(self._datatypes) + len(self._denied) >= MODELS_MAX:
            self._datatypes, self._denied = {}, set()
        datatypes = self._datatypes.get(path, {})
        if path not in self._denied:
            try:
                model = yield from self._look_up(path, deadline, is_needed=bool(untyped))
                datatypes = {name: spec.datatype for name, spec in model.inputs.items()}
            except PermissionDenied:
                # A key's scope never changes.
                self._denied.add(path)
            except LinesideError as error:
                if untyped:
                    raise
                LOG.info("cannot look up the model's datatypes: %s", error)
        self._datatypes[path] = datatypes
        if untyped and path in self._denied:
            raise TypeError(
                f"the input {untyped[0]!r} has no datatype, and this key may not look it up: pass a numpy array or "
                "Tensor.from_list(values, 'FP32'), or use a key with the method models.get for this model"
            )
        return to_tensors(inputs, datatypes)

    def _look_up(self, path: str, deadline: float, is_needed: bool) -> Flow[Model]:
        request = Request("GET", path, min(self._left(deadline) / 2, LOOKUP_TIMEOUT_S), headers=dict(LOOKUP))
        try:
            return (yield from self.failover.fetch(request, _model))
        except LinesideError as error:
            if not is_needed or not isinstance(error, Unavailable | DeadlineExceeded | RateLimited):
                raise
            if error.code == "MODEL_UNAVAILABLE":
                # A model that loads on demand has no metadata before its first request. One without inputs is enough.
                with suppress(InvalidRequest):
                    yield from self._infer(path, {}, (), None, self._left(deadline), {})
        return (yield from self.failover.fetch(Request("GET", path, self._left(deadline), headers=dict(LOOKUP)), _model))

    def _infer(
        self,
        path: str,
        tensors: dict[str, Tensor],
        outputs: Sequence[str],
        parameters: Mapping[str, Any] | None,
        timeout: float,
        ids: dict[str, str],
    ) -> Flow[Inference]:
        parameters = {**(parameters or {}), "binary_data_output": True}
        document: Json = {"parameters": parameters}
        document["inputs"] = [
            {"name": name, "datatype": one.datatype, "shape": one.shape, "parameters": {"binary_data_size": len(one.data)}}
            for name, one in tensors.items()
        ]
        if outputs:
            document["outputs"] = [{"name": name, "parameters": {"binary_data": True}} for name in _strings(outputs)]
        head = json.dumps(document).encode()
        request = self._request("POST", f"{path}/infer", timeout, runs_model=True)
        request.body = b"".join([head, *(tensor.data for tensor in tensors.values())])
        request.headers = {JSON_LENGTH: str(len(head)), "Content-Type": "application/octet-stream", **ids}
        # A step of a sequence changes the model's state.
        request.resend = not parameters.get("sequence_id")
        return self.failover.fetch(request, _inference)

    def _submit(self, request: Request) -> Flow[Job]:
        deadline = self.failover.clock() + request.timeout
        try:
            return (yield from self.failover.fetch(request, _job))
        except Unavailable as error:
            is_gateway_dead = error.code == "UNREACHABLE" and error.executed == "maybe"
            if not is_gateway_dead or not self.failover.gateways.first(without=[error.gateway or ""]):
                raise
            LOG.warning("%s may have stored the job before it died, and would run it again when it returns", error.gateway)
        request.timeout = self._left(deadline)
        try:
            return (yield from self.failover.fetch(request, _job))
        except LinesideError as error:
            error.executed = "maybe"
            raise

    def _generate(
        self, model: str, prompt: Prompt, timeout: float | None, options: Json, ids: dict[str, str], is_streamed: bool
    ) -> Flow[list[Generation]]:
        if unsupported := sorted(UNSUPPORTED_OPTIONS.intersection(options)):
            raise TypeError(f"the option {unsupported[0]} is not supported: leave it out, or use OpenAI's client")
        messages = [{"role": "user", "content": prompt}] if isinstance(prompt, str) else [dict(one) for one in prompt]
        request = self._request("POST", "/v1/chat/completions", timeout, runs_model=True)
        request.headers = ids
        _set_json(request, dict(model=model, messages=messages, stream=True, stream_options={"include_usage": True}, **options))

        def receive(headers: httpx.Headers) -> Flow[list[Generation]]:
            parts: list[Generation] = []
            rest = b""
            # The head comes with the first token, and each token has the whole timeout.
            request.deadline = self.failover.clock() + request.timeout
            while data := (yield Read()):
                # Not httpx's lines: they also end at characters that JSON leaves unescaped, such as U+2028.
                *lines, rest = (rest + data).split(b"\n")
                if len(rest) > EVENT_BYTES_MAX:
                    raise ValueError(f"an event has more than {EVENT_BYTES_MAX} bytes")
                for event in (line[5:].strip() for line in lines if line.startswith(b"data:")):
                    if event == b"[DONE]":
                        # A body that is read to its end leaves the connection usable.
                        with suppress(httpx.RequestError):
                            yield Read()
                        return parts
                    if "error" in (document := json.loads(event)):
                        error = from_response(200, headers, event)
                        # Whatever the code says, the model was running.
                        error.executed = "maybe"
                        raise error
                    part = Generation.from_event(document, headers.get("x-lineside-dropped"))
                    if is_streamed:
                        # Another attempt would repeat, or contradict, what the user has seen.
                        request.resend = False
                        yield Emit(part)
                    else:
                        parts.append(part)
                    request.deadline = self.failover.clock() + request.timeout
            raise Unavailable("the stream broke off before its end", "LOST", "maybe", True)

        return self.failover.send(request, receive)


def _seconds(timeout: float) -> float:
    if not 0 < timeout < math.inf:
        raise ValueError(f"timeout must be a positive number of seconds, not {timeout}")
    return timeout


def _ids(request_id: str | None, traceparent: str | None) -> dict[str, str]:
    """The gateway would ignore an invalid one, and the request could not be found later."""
    if request_id is not None and not re.fullmatch(r"[A-Za-z0-9_.:/+=@-]{1,128}", request_id):
        raise ValueError("request_id must have 1 to 128 letters, digits and -_.:/+=@")
    if traceparent is not None and not re.fullmatch(r"[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}", traceparent):
        raise ValueError("traceparent must be a W3C trace context, such as 00-TRACE_ID-SPAN_ID-01")
    return {name: value for name, value in [("X-Request-Id", request_id), ("traceparent", traceparent)] if value}


def _strings(texts: str | Sequence[str]) -> list[str]:
    return [texts] if isinstance(texts, str) else list(texts)


def _segment(name: str) -> str:
    # Quoting leaves these as they are, and they would lead to another route.
    if name in ("", ".", ".."):
        raise ValueError(f"{name!r} is not a model's name, a version or a job's id")
    return quote(name, safe="")


def _model_path(model: str, version: str | int | None) -> str:
    return f"/v2/models/{_segment(model)}" + ("" if version is None else f"/versions/{_segment(str(version))}")


def _job_path(job_id: str) -> str:
    return f"/v1/predictions/{_segment(job_id)}"


def _query(**values: object) -> str:
    query = urlencode({name: value for name, value in values.items() if value is not None})
    return query and f"?{query}"


def _set_json(request: Request, document: Mapping[str, Any]) -> None:
    request.body = json.dumps(dict(document), allow_nan=False, default=_plain).encode()
    request.headers["Content-Type"] = "application/json"


def _plain(value: Any) -> Any:
    """The JSON of tensors, of numpy's arrays and numbers, and of the elements of `BYTES`."""
    if isinstance(value, bytes):
        return value.decode()
    if hasattr(value, "to_numpy"):
        value = value.to_numpy()
    if not hasattr(value, "tolist"):
        raise TypeError(f"a {type(value).__name__} cannot be sent: use strings, numbers, lists, dicts or arrays")
    return value.tolist()


def _job_input(value: Any, channels: Channels | None) -> Any:
    if channels or isinstance(value, bytes | bytearray | os.PathLike) or hasattr(value, "read") or is_pil_image(value):
        return f"data:application/octet-stream;base64,{base64.b64encode(encode(value, channels)).decode()}"
    return value


def _model(_: httpx.Headers, body: bytes) -> Model:
    return Model.from_json(json.loads(body))


def _inference(headers: httpx.Headers, body: bytes) -> Inference:
    end = int(headers.get(JSON_LENGTH, len(body)))
    document, outputs = json.loads(body[:end]), {}
    for output in document["outputs"]:
        start, end = end, end + output["parameters"]["binary_data_size"]
        outputs[output["name"]] = Tensor(output["datatype"], tuple(output["shape"]), body[start:end])
    if end != len(body):
        raise ValueError(f"the outputs end at byte {end} of {len(body)}")
    return Inference(document["model_name"], document["model_version"], outputs, headers.get("x-request-id"))


def _embeddings(_: httpx.Headers, body: bytes) -> Embeddings:
    document = json.loads(body)
    rows = sorted(document["data"], key=lambda row: row["index"])
    return Embeddings(document["model"], [row["embedding"] for row in rows], Usage.from_json(document.get("usage")))


def _job(_: httpx.Headers, body: bytes) -> Job:
    return Job.from_json(json.loads(body))


def _job_page(_: httpx.Headers, body: bytes) -> JobPage:
    document = json.loads(body)
    cursor = parse_qs(urlsplit(document["next"]).query)["cursor"][0] if document["next"] else None
    return JobPage([Job.from_json(row) for row in document["results"]], cursor, document["missing"])
