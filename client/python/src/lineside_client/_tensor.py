"""Tensors as their bytes, with or without numpy."""

from __future__ import annotations

import math
import struct
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from numpy.typing import NDArray

# The characters of `struct`, which numpy reads the same way.
FORMATS = {
    "BOOL": "?", "UINT8": "B", "UINT16": "H", "UINT32": "I", "UINT64": "Q",
    "INT8": "b", "INT16": "h", "INT32": "i", "INT64": "q", "FP16": "e", "FP32": "f", "FP64": "d",
}  # fmt: skip
# By numpy's `dtype.kind`. The number of bits follows.
PREFIXES = {"u": "UINT", "i": "INT", "f": "FP"}
# Comes before each element of a BYTES tensor.
LENGTH = struct.Struct("<I")


@dataclass(frozen=True)
class Tensor:
    """A tensor of the Open Inference Protocol. `data` holds its elements in row-major order, little-endian."""

    datatype: str
    shape: tuple[int, ...]
    data: bytes = field(repr=False)

    @classmethod
    def from_list(cls, values: Any, datatype: str) -> Tensor:
        """Packs a number or nested lists. The elements of `BYTES` are bytes or strings."""
        shape, flat = flatten(values)
        return cls(datatype, shape, _pack(flat, datatype))

    @classmethod
    def from_numpy(cls, array: NDArray[Any]) -> Tensor:
        """Copies an array of any layout and byte order. Strings, bytes and objects become `BYTES`."""
        kind = array.dtype.kind
        if kind in "OSUT":
            return cls("BYTES", array.shape, _pack(array.ravel().tolist(), "BYTES"))
        datatype = "BOOL" if kind == "b" else f"{PREFIXES.get(kind)}{array.dtype.itemsize * 8}"
        if datatype not in FORMATS:
            raise TypeError(f"no tensor has the dtype {array.dtype}: convert the array with astype()")
        return cls(datatype, array.shape, array.astype(f"<{FORMATS[datatype]}", copy=False).tobytes())

    def tolist(self) -> Any:
        """The elements as nested lists, or the only element of a tensor without dimensions."""
        return _nest(self._elements(), self.shape)

    def numpy(self) -> NDArray[Any]:
        """The elements as a new array. `BF16` becomes float32, and `BYTES` objects. Needs numpy."""
        import numpy

        if self.datatype == "BYTES":
            return numpy.array(self._elements(), object).reshape(self.shape)
        code, data = self._numbers()
        return numpy.frombuffer(data, f"<{code}").reshape(self.shape).copy()

    def _numbers(self) -> tuple[str, bytes]:
        if self.datatype != "BF16":
            return FORMATS[self.datatype], self.data
        # A BF16 is the upper half of an FP32.
        wide = bytearray(2 * len(self.data))
        wide[2::4], wide[3::4] = self.data[0::2], self.data[1::2]
        return "f", bytes(wide)

    def _elements(self) -> list[Any]:
        count = math.prod(self.shape)
        if self.datatype != "BYTES":
            code, data = self._numbers()
            return list(struct.unpack(f"<{count}{code}", data))
        elements, end = [], 0
        for _ in range(count):
            start = end + LENGTH.size
            end = start + LENGTH.unpack_from(self.data, end)[0]
            elements.append(self.data[start:end])
        if end != len(self.data):
            raise ValueError(f"{count} elements take {end} bytes, but the tensor has {len(self.data)}")
        return elements


def flatten(values: Any) -> tuple[tuple[int, ...], list[Any]]:
    """The shape and the elements of nested lists, which may hold numpy's arrays and numbers."""
    if hasattr(values, "ravel"):
        # Lists would lose the dimensions after an empty one.
        return values.shape, values.ravel().tolist()
    shape: list[int] = []
    flat = [values]
    while True:
        flat = [item.tolist() if hasattr(item, "tolist") else item for item in flat]
        if not any(isinstance(item, list | tuple) for item in flat):
            return tuple(shape), flat
        if not all(isinstance(item, list | tuple) and len(item) == len(flat[0]) for item in flat):
            raise ValueError("the rows of a tensor must have the same length")
        shape.append(len(flat[0]))
        flat = [element for item in flat for element in item]


def _pack(flat: list[Any], datatype: str) -> bytes:
    if datatype == "BYTES":
        elements = [element.encode() if isinstance(element, str) else element for element in flat]
        if not all(isinstance(element, bytes) for element in elements):
            raise TypeError("the elements of a BYTES tensor must be bytes or strings")
        return b"".join(LENGTH.pack(len(element)) + element for element in elements)
    if datatype not in FORMATS:
        raise ValueError(f"cannot pack {datatype!r}: use BYTES or one of {', '.join(FORMATS)}, or give Tensor() the bytes")
    try:
        return struct.pack(f"<{len(flat)}{FORMATS[datatype]}", *flat)
    except (struct.error, OverflowError) as error:
        raise ValueError(f"a value does not fit {datatype}: {error}") from None


def _nest(flat: list[Any], shape: tuple[int, ...]) -> Any:
    if len(shape) <= 1:
        return flat if shape else flat[0]
    step = math.prod(shape[1:])
    return [_nest(flat[row * step : (row + 1) * step], shape[1:]) for row in range(shape[0])]
