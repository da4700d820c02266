"""Turns what a caller has of an image into the bytes of an image file. It imports neither PIL nor numpy."""

import io
import os
import struct
import zlib
from pathlib import Path
from typing import Any, Literal, Protocol

Channels = Literal["RGB", "BGR"]

PNG_SIGNATURE = b"\x89PNG\r\n\x1a\n"
# PNG's colour types, by the number of channels.
COLOUR_TYPES = {1: 0, 3: 2, 4: 6}
# The modes of PIL that PNG stores as they are.
PNG_MODES = ("1", "L", "LA", "I;16", "P", "RGB", "RGBA")
# Compression costs more time than it saves on a LAN.
COMPRESSION_LEVEL = 1


class PilImage(Protocol):
    """Stands for `PIL.Image.Image`."""

    def getbands(self) -> tuple[str, ...]: ...


def is_pil_image(source: object) -> bool:
    return hasattr(source, "getbands") and hasattr(source, "save")


def encode(source: Any, channels: Channels | None = None) -> bytes:
    """A file is sent as it is, and pixels as PNG, which loses nothing."""
    if channels not in (None, "RGB", "BGR"):
        raise ValueError(f"channels must be 'RGB' or 'BGR', not {channels!r}")
    if hasattr(source, "__array_interface__") and not is_pil_image(source):
        return _from_array(source, channels)
    if channels:
        raise TypeError("channels is for numpy arrays: a file or a PIL image knows its own order")
    if is_pil_image(source):
        return _from_pil(source)
    if isinstance(source, str | os.PathLike):
        return Path(source).read_bytes()
    content = source.read() if hasattr(source, "read") else source
    if not isinstance(content, bytes | bytearray | memoryview):
        raise TypeError(f"an image is a path, bytes, a binary file, a PIL image or a numpy array, not {type(content).__name__}")
    return bytes(content)


def _from_pil(image: Any) -> bytes:
    if image.mode in ("I", "F"):
        raise TypeError(f"a PIL image of mode {image.mode} has no fixed range: convert it to 'L' or 'I;16'")
    file = io.BytesIO()
    (image if image.mode in PNG_MODES else image.convert("RGB")).save(file, "PNG", compress_level=COMPRESSION_LEVEL)
    return file.getvalue()


def _from_array(array: Any, channels: Channels | None) -> bytes:
    if array.dtype.kind != "u" or array.dtype.itemsize > 2:
        raise TypeError(f"an image has the dtype uint8 or uint16, not {array.dtype}: scale it, or use infer for tensors")
    pixels = array[:, :, None] if array.ndim == 2 else array
    if pixels.ndim != 3 or pixels.shape[2] not in COLOUR_TYPES or not pixels.size:
        raise ValueError(f"an image has the shape (height, width) or (height, width, 1, 3 or 4), not {array.shape}")
    height, width, depth = pixels.shape
    if depth > 1 and not channels:
        # A guess would be wrong for half of all callers, and a model gives plausible results for swapped colours.
        raise TypeError("a colour array needs its order: channels='BGR' for OpenCV, 'RGB' for most others")
    if channels == "BGR" and depth > 1:
        pixels = pixels[:, :, [2, 1, 0, 3][:depth]]
    size = pixels.dtype.itemsize
    # Each row begins with the number of its filter: none.
    rows = b"".join(b"\0" + row.tobytes() for row in pixels.astype(f">u{size}", copy=False))
    header = struct.pack(">IIBBBBB", width, height, 8 * size, COLOUR_TYPES[depth], 0, 0, 0)
    chunks = [(b"IHDR", header), (b"IDAT", zlib.compress(rows, COMPRESSION_LEVEL)), (b"IEND", b"")]
    return PNG_SIGNATURE + b"".join(_chunk(kind, data) for kind, data in chunks)


def _chunk(kind: bytes, data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))
