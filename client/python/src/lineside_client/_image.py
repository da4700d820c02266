"""Turns what a caller has of an image into the bytes of an image file. It imports neither PIL nor numpy."""

import io
import os
import struct
import sys
import zlib
from pathlib import Path
from typing import Any, Literal, Protocol

Channels = Literal["RGB", "BGR"]

PNG_SIGNATURE = b"\x89PNG\r\n\x1a\n"
# PNG's colour types, by the number of channels.
COLOUR_TYPES = {1: 0, 3: 2, 4: 6}
# The modes of PIL that PNG stores as they are.
PNG_MODES = ("1", "L", "LA", "I;16", "P", "RGB", "RGBA")
# The other 16-bit modes, which `convert` would clip at 255, with the raw mode that reads their bytes as "I;16".
RAW_MODES = {"I;16B": "I;16B", "I;16L": "I;16", "I;16N": "I;16B" if sys.byteorder == "big" else "I;16"}
# The file formats that a node decodes, by PIL's names.
NODE_FORMATS = ("JPEG", "PNG", "BMP", "TIFF")
# Tags of TIFF and EXIF.
BITS_PER_SAMPLE, ORIENTATION = 258, 274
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
    # In this order: looking up the array interface of a PIL image decodes it and releases its file.
    if not is_pil_image(source) and hasattr(source, "__array_interface__"):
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
    if getattr(image, "tile", None) and (image.fp is None or getattr(image.fp, "closed", False)):
        raise ValueError("the PIL image's file was closed before it was loaded: keep it open, or pass its path")
    return _source_file(image) or _to_png(image)


def _source_file(image: Any) -> bytes | None:
    """Returns the file that an unchanged image was opened from, if it can still be read.

    PIL's pixels can differ from a node's: it truncates 16-bit colour, and rounds JPEG and CMYK in its own way.
    """
    # The object is one frame, and a node passes no file of several.
    if image.format not in NODE_FORMATS or not hasattr(image, "tile") or getattr(image, "is_animated", False):
        return None
    try:
        if image.fp is None:
            # Reading a pipe a second time would block.
            content = Path(os.fsdecode(image.filename)).read_bytes() if os.path.isfile(image.filename) else b""
        else:
            position = image.fp.tell()
            image.fp.seek(0)
            content = image.fp.read()
            image.fp.seek(position)
        # With the name, PIL decodes both alike: it maps a named TIFF into memory, which scrambles a turned one.
        original = type(image)(io.BytesIO(content), image.filename)
        return content if not _is_plain_tiff(original) and _is_unchanged(image, original) else None
    except (OSError, SyntaxError, ValueError):  # PIL raises SyntaxError for a file of another format.
        return None


def _is_plain_tiff(image: Any) -> bool:
    """PIL reads these without loss, also with a palette or a compression that a node rejects."""
    return (
        image.format == "TIFF"
        and image.mode not in ("CMYK", "RGBA")
        and max(image.tag_v2.get(BITS_PER_SAMPLE, [1])) <= 8
        and image.getexif().get(ORIENTATION, 1) == 1
    )


def _is_unchanged(image: Any, original: Any) -> bool:
    # `tile` lists what remains to be decoded. Every edit of pixels decodes them first.
    if not image.tile and (image.tobytes(), image.getpalette()) != (original.tobytes(), original.getpalette()):
        return False
    return (image.mode, image.size) == (original.mode, original.size)


def _to_png(image: Any) -> bytes:
    image.load()
    exif = image.info.get("exif")
    if exif and image.format is None and image.getexif().get(ORIENTATION) in range(2, 9):
        # The results of `convert` and of `rotate` both keep the tag, so the pixels may be upright already.
        raise ValueError(
            "the PIL image is derived from one with an EXIF orientation, so it may or may not be upright: "
            "call PIL.ImageOps.exif_transpose right after opening the file"
        )
    if image.mode in RAW_MODES:
        image = sys.modules["PIL.Image"].frombytes("I;16", image.size, image.tobytes(), "raw", RAW_MODES[image.mode])
    elif image.mode not in PNG_MODES:
        image = image.convert("RGB")
    file = io.BytesIO()
    # The node applies the orientation, as it does for the file.
    image.save(file, "PNG", compress_level=COMPRESSION_LEVEL, exif=exif)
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
