"""Results. Where one has `raw`, that is the gateway's whole JSON, with the fields that have no attribute."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Literal

from ._tensor import Tensor

Json = dict[str, Any]
JobStatus = Literal["starting", "processing", "succeeded", "failed", "canceled"]


@dataclass(frozen=True)
class Label:
    """A class of an image or a text. `label` is None if the model has no names."""

    label: str | None
    index: int
    score: float


@dataclass(frozen=True)
class Box:
    """A detected object. `box` is left, top, right and bottom, in pixels of the image as it was sent."""

    label: str | None
    index: int
    score: float
    box: tuple[float, float, float, float]
    raw: Json = field(repr=False)


@dataclass(frozen=True)
class Anomaly:
    """The result of an anomaly detector."""

    score: float
    threshold: float | None
    anomalous: bool | None


@dataclass(frozen=True)
class Prediction:
    """The result of `predict`. What the model's task does not give is empty or None."""

    model: str
    version: str
    verdict: str | None
    reasons: list[str]
    labels: list[Label]
    boxes: list[Box]
    anomaly: Anomaly | None
    raw: Json = field(repr=False)
    request_id: str | None = field(default=None, repr=False, compare=False)

    @classmethod
    def from_json(cls, raw: Json, request_id: str | None = None) -> Prediction:
        anomaly = raw.get("anomaly")
        return cls(
            raw["model_name"],
            raw["model_version"],
            raw.get("verdict"),
            raw.get("reasons", []),
            [Label(row.get("label"), row["index"], row["score"]) for row in raw.get("labels", [])],
            [Box(row.get("label"), row["index"], row["score"], tuple(row["box"]), row) for row in raw.get("boxes", [])],
            Anomaly(anomaly["score"], anomaly.get("threshold"), anomaly.get("anomalous")) if anomaly else None,
            raw,
            request_id,
        )

    @property
    def image_check(self) -> Json | None:
        """The image's brightness, contrast and sharpness, and their `state`, if the model checks them."""
        return self.raw.get("image_check")


@dataclass(frozen=True)
class TensorSpec:
    """An input or output of a model. In `shape`, -1 is a dimension of any size."""

    datatype: str
    shape: tuple[int, ...]


@dataclass(frozen=True)
class Model:
    """The result of `get_model`. `inputs` and `outputs` are by name."""

    name: str
    versions: list[str]
    inputs: dict[str, TensorSpec]
    outputs: dict[str, TensorSpec]
    raw: Json = field(repr=False)

    @classmethod
    def from_json(cls, raw: Json) -> Model:
        inputs, outputs = (
            {row["name"]: TensorSpec(row["datatype"], tuple(row["shape"])) for row in raw[side]} for side in ("inputs", "outputs")
        )
        return cls(raw["name"], raw["versions"], inputs, outputs, raw)


@dataclass(frozen=True)
class Inference:
    """The result of `infer`. `result[NAME]` is an output."""

    model: str
    version: str
    outputs: dict[str, Tensor]
    request_id: str | None = field(default=None, repr=False, compare=False)

    def __getitem__(self, name: str) -> Tensor:
        return self.outputs[name]

    def __contains__(self, name: str) -> bool:
        return name in self.outputs


@dataclass(frozen=True)
class Usage:
    """Counts of tokens."""

    prompt_tokens: int
    completion_tokens: int

    @classmethod
    def from_json(cls, raw: Json | None) -> Usage | None:
        return cls(raw["prompt_tokens"], raw.get("completion_tokens", 0)) if raw else None


@dataclass(frozen=True)
class Embeddings:
    """The result of `embed`: a vector for each text, in their order."""

    model: str
    vectors: list[list[float]]
    usage: Usage | None


@dataclass(frozen=True)
class ToolCall:
    """A call that a language model asks for. `arguments` is JSON. In a stream, the parts of one call share `index`."""

    index: int
    id: str
    name: str
    arguments: str


@dataclass(frozen=True)
class Generation:
    """The result of `generate`, or one part of it in a stream. There, `finish_reason` and `usage` come at the end."""

    model: str
    text: str
    reasoning: str
    tool_calls: list[ToolCall]
    finish_reason: str | None
    usage: Usage | None
    dropped: str | None
    """What the gateway left out of the prompt, such as `tools`."""

    @classmethod
    def from_event(cls, raw: Json, dropped: str | None) -> Generation:
        choice = raw["choices"][0] if raw["choices"] else {}
        delta = choice.get("delta", {})
        calls = [
            ToolCall(call["index"], call.get("id") or "", *(call["function"].get(key) or "" for key in ("name", "arguments")))
            for call in delta.get("tool_calls") or []
        ]
        text, reasoning = delta.get("content") or "", delta.get("reasoning_content") or ""
        return cls(raw["model"], text, reasoning, calls, choice.get("finish_reason"), Usage.from_json(raw.get("usage")), dropped)

    @classmethod
    def join(cls, parts: list[Generation]) -> Generation:
        """The whole of a stream's parts."""
        calls: dict[int, ToolCall] = {}
        for call in (call for part in parts for call in part.tool_calls):
            start = calls.get(call.index, ToolCall(call.index, "", "", ""))
            arguments = start.arguments + call.arguments
            calls[call.index] = ToolCall(call.index, start.id or call.id, start.name or call.name, arguments)
        return cls(
            parts[0].model,
            "".join(part.text for part in parts),
            "".join(part.reasoning for part in parts),
            list(calls.values()),
            next((part.finish_reason for part in parts if part.finish_reason), None),
            parts[-1].usage,
            parts[0].dropped,
        )


@dataclass(frozen=True)
class Job:
    """A stored request. `output` is its result as JSON once it has succeeded."""

    id: str
    model: str
    status: JobStatus
    output: Any
    error: str | None
    raw: Json = field(repr=False)

    @property
    def has_ended(self) -> bool:
        return self.status in ("succeeded", "failed", "canceled")

    @classmethod
    def from_json(cls, raw: Json) -> Job:
        return cls(raw["id"], raw["model"], raw["status"], raw["output"], raw["error"], raw)


@dataclass(frozen=True)
class JobPage:
    """Jobs, newest first. `cursor` asks for the next page. `missing` names the members whose jobs could not be listed."""

    jobs: list[Job]
    cursor: str | None
    missing: list[Any]
