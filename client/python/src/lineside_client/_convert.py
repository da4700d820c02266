"""Converts lists and arrays to the datatypes of a model's inputs. Floats are rounded, and no other value changes."""

from __future__ import annotations

import math
import struct
from collections.abc import Mapping
from numbers import Real
from typing import TYPE_CHECKING, Any

from ._tensor import FORMATS, Tensor, flatten

if TYPE_CHECKING:
    from numpy.typing import NDArray

FP32, UINT32 = struct.Struct("<f"), struct.Struct("<I")
BF16_NAN, BF16_INFINITY, BF16_MAGNITUDE = 0x7FC0, 0x7F80, 0x7FFF


def is_array(value: Any) -> bool:
    return hasattr(value, "astype")


def is_frame(value: Any) -> bool:
    return hasattr(value, "columns") and hasattr(value, "to_numpy")


def frame_rows(frame: Any) -> list[Any]:
    """The rows of a data frame as JSON: by name if its columns have names. A missing value is null."""
    names = list(frame.columns)
    columns = (_cells(frame[name].to_numpy()) for name in names)
    is_named = all(isinstance(name, str) for name in names)
    return [dict(zip(names, row, strict=True)) if is_named else list(row) for row in zip(*columns, strict=True)]


def _cells(column: Any) -> list[Any]:
    cells: list[Any] = column.tolist()
    is_complete = column.dtype.kind in "biuf" and not (column != column).any()
    return cells if is_complete else [None if _is_missing(value) else value for value in cells]


def _is_missing(value: Any) -> bool:
    """The NA of pandas cannot be compared."""
    return type(value).__name__ == "NAType" or bool(value != value)


def has_datatype(value: Any) -> bool:
    return isinstance(value, Tensor) or is_array(value)


def to_tensors(inputs: Mapping[str, Any], datatypes: Mapping[str, str]) -> dict[str, Tensor]:
    """A `Tensor` stays as it is, and so does an array whose name is not in `datatypes`."""
    tensors = {}
    for name, value in inputs.items():
        try:
            if not has_datatype(value) and name not in datatypes:
                raise ValueError(f"the model has only {', '.join(map(repr, datatypes)) or 'unknown inputs'}")
            tensors[name] = _to_tensor(value, datatypes.get(name))
        except (TypeError, ValueError) as error:
            kind = TypeError if isinstance(error, TypeError) else ValueError
            raise kind(f"cannot send the input {name!r}: {error}") from None
    return tensors


def _to_tensor(value: Any, datatype: str | None) -> Tensor:
    if isinstance(value, Tensor):
        return value
    if datatype is None:
        return Tensor.from_numpy(value)
    if is_array(value) and value.dtype.kind in "buif" and datatype in FORMATS:
        return _from_array(value, datatype)
    shape, flat = flatten(value)
    if datatype == "BF16":
        return Tensor(datatype, shape, struct.pack(f"<{len(flat)}H", *(_number(one, datatype) for one in flat)))
    elements = [_number(one, datatype) for one in flat] if datatype in FORMATS else flat
    return Tensor(datatype, shape, Tensor.from_list(elements, datatype).data)


def _from_array(array: NDArray[Any], datatype: str) -> Tensor:
    import numpy

    array, dtype = numpy.asarray(array), numpy.dtype(FORMATS[datatype])
    if not numpy.can_cast(array.dtype, dtype):
        # `astype` checks nothing. If any value would change, then an extreme or the first fraction would.
        values = array[numpy.isfinite(array)] if dtype.kind == "f" else array.ravel()
        suspects = [values.min(), values.max()] if values.size else []
        if array.dtype.kind == "f" and dtype.kind != "f":
            suspects.extend(values[values != numpy.trunc(values)][:1])
        for suspect in suspects:
            _number(suspect.item(), datatype)
    with numpy.errstate(under="ignore"):
        return Tensor.from_numpy(array.astype(dtype, copy=False))


def _number(value: Any, datatype: str) -> Any:
    """Returns `value` as `struct` packs it, or raises if it would change."""
    if not isinstance(value, Real):
        raise TypeError(f"{datatype} takes real numbers, not {type(value).__name__}: convert them, such as with astype()")
    try:
        if datatype == "BF16":
            return _bf16(float(value))
        number = float(value) if datatype.startswith("FP") else math.trunc(value)
        struct.pack(f"<{FORMATS[datatype]}", number)
        if datatype.startswith("FP") or (number == value and (datatype != "BOOL" or number in (0, 1))):
            return number
    except (struct.error, OverflowError, ValueError):
        pass
    raise ValueError(f"{value} does not fit {datatype}: round or clip the values first")


def _bf16(value: float) -> int:
    """The upper half of an FP32, rounded to the nearest, and to the even one of two."""
    if math.isnan(value):
        return BF16_NAN
    bits: int = UINT32.unpack(FP32.pack(value))[0]
    bits = (bits + 0x7FFF + (bits >> 16 & 1)) >> 16
    if bits & BF16_MAGNITUDE == BF16_INFINITY and math.isfinite(value):
        raise OverflowError
    return bits
