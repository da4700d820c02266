"""Aravis's fake GigE Vision camera, in a process of its own, showing the images of `parts`."""

import ctypes
import multiprocessing
import queue
import tempfile
from ctypes import byref, c_char_p, c_double, c_size_t, c_uint32, c_uint64, c_void_p

import numpy as np
from harness import TIMEOUT_S
from parts import Part

URL = "genicam://Aravis-Fake-GV01"

# The fake's registers.
WIDTH, HEIGHT, GAIN, SENSOR_WIDTH, EXPOSURE_US, PIXEL_FORMAT, OFFSET_X = 0x100, 0x104, 0x110, 0x11C, 0x120, 0x128, 0x130
TEST, TRIGGER_MODE, TRIGGER_SOURCE, TRIGGER_SOFTWARE, CONTROL = 0x1F0, 0x300, 0x304, 0x30C, 0xA00
USER_NAME, RATE_ENABLE, REVERSE_X = 0xE8, 0x400, 0x404

# It lacks these features. Both commands turn its trigger off.
FEATURES = "".join(
    f'<Boolean Name="{name}"><pValue>{name}Register</pValue></Boolean><IntReg Name="{name}Register"><Address>{at}</Address>'
    "<Length>4</Length><AccessMode>RW</AccessMode><pPort>Device</pPort><Sign>Unsigned</Sign>"
    "<Endianess>BigEndian</Endianess></IntReg>"
    for name, at in [("AcquisitionFrameRateEnable", RATE_ENABLE), ("ReverseX", REVERSE_X)]
) + "".join(
    f'<Command Name="{name}"><pValue>TriggerModeRegister</pValue><CommandValue>0</CommandValue></Command>'
    for name in ["UserSetLoad", "TriggerClear"]
)

# It lacks these formats, which are added to its description.
ADDED = {"Mono10": 0x0110_0003, "Mono12": 0x0110_0005, "Mono12Packed": 0x010C_0006}
DEPTHS = {0x0110_0003: 10, 0x0110_0005: 12, 0x0110_0007: 16}
RGB = 0x0218_0014
BAYER = {0x0108_0008: "GRBG", 0x0108_0009: "RGGB", 0x0108_000A: "GBRG", 0x0108_000B: "BGGR"}
# The colour of a white cell.
TINT = (250, 200, 150)


def pixels(bits, width, height, form):
    cells = (bits >> np.arange(16) & 1).astype(np.uint8).reshape(4, 4)
    white = cells.repeat(height // 4, axis=0).repeat(width // 4, axis=1)
    if form in DEPTHS:
        return white.astype("<u2") * (2 ** DEPTHS[form] - 1)
    if form == RGB:
        return white[..., None] * np.array(TINT, np.uint8)
    if form in BAYER:
        square = np.array([TINT["RGB".index(colour)] for colour in BAYER[form]], np.uint8).reshape(2, 2)
        return white * np.tile(square, (height // 2, width // 2))
    return white * np.uint8(255)


class Host:
    """Runs in the camera's process."""

    def __init__(self, address):
        self.aravis = ctypes.CDLL("libaravis-0.8.so.0")
        self.bits, self.loss, self.frames = 0, 0.0, queue.SimpleQueue()
        plain = c_void_p(self.call("arv_fake_camera_new", b"plain"))
        description = self.call("arv_fake_camera_get_genicam_xml", plain, byref(c_size_t()), result=c_char_p).decode()
        entries = "".join(f'<EnumEntry Name="{name}"><Value>{value}</Value></EnumEntry>' for name, value in ADDED.items())
        description = description.replace("</RegisterDescription>", FEATURES + "</RegisterDescription>")
        # A second name for its software trigger, as which Aravis reads the source back.
        alias = '<EnumEntry Name="Host"><Value>1</Value></EnumEntry>'
        description = description.replace("<pValue>TriggerSourceRegister", alias + "<pValue>TriggerSourceRegister")
        with tempfile.NamedTemporaryFile("w") as file:
            file.write(description.replace('<EnumEntry Name="Mono16"', entries + '<EnumEntry Name="Mono16"'))
            file.flush()
            self.server = c_void_p(self.call("arv_gv_fake_camera_new_full", address.encode(), b"GV01", file.name.encode()))
        self.camera = c_void_p(self.call("arv_gv_fake_camera_get_fake_camera", self.server))
        self.callback = ctypes.CFUNCTYPE(None, c_void_p, c_void_p, c_uint32, c_uint32, c_uint32)(self.fill)
        self.call("arv_fake_camera_set_fill_pattern", self.camera, self.callback, None)
        self.call("arv_fake_camera_set_trigger_frequency", self.camera, c_double(200))

    def call(self, name, *arguments, result=c_void_p):
        function = self.aravis[name]
        function.restype = result
        return function(*arguments)

    def fill(self, buffer, _data, _exposure, _gain, form):
        number = self.call("arv_buffer_get_frame_id", c_void_p(buffer), result=c_uint64)
        image = pixels(self.bits | (number & 63) << 10, self.read(WIDTH), self.read(HEIGHT), form)
        ctypes.memmove(self.call("arv_buffer_get_data", c_void_p(buffer), None), image.ctypes.data, image.nbytes)
        self.call("g_object_set", self.server, b"gvsp-lost-ratio", c_double(self.loss), None)
        self.frames.put(number)

    def show(self, bits, loss):
        self.bits, self.loss = bits, loss

    def fire(self):
        """Its input never fires, so its software trigger stands in for the wire. Returns the frame's id."""
        self.frames = queue.SimpleQueue()
        self.write(TRIGGER_SOURCE, 1)
        self.write(TRIGGER_SOFTWARE, 1)
        return self.frames.get(timeout=TIMEOUT_S)

    def read(self, address):
        value = c_uint32()
        self.call("arv_fake_camera_read_register", self.camera, address, byref(value))
        return value.value

    def write(self, address, value):
        self.call("arv_fake_camera_write_register", self.camera, address, value)


def serve(pipe, address):
    host = Host(address)
    while True:
        name, arguments = pipe.recv()
        pipe.send(getattr(host, name)(*arguments))


class FakeCamera:
    def __init__(self, address="127.0.0.1"):
        self.address = address

    def start(self):
        context = multiprocessing.get_context("spawn")
        self.pipe, theirs = context.Pipe()
        self.process = context.Process(target=serve, args=[theirs, self.address], daemon=True)
        self.process.start()
        theirs.close()
        self.show(Part(0))
        return self

    def ask(self, name, *arguments):
        self.pipe.send((name, arguments))
        return self.pipe.recv()

    def show(self, part, loss=0.0):
        self.ask("show", part.bits, loss)

    def fire(self, part, loss=0.0):
        self.show(part, loss)
        return self.ask("fire")

    def kill(self):
        self.process.kill()
        self.process.join()

    def __enter__(self):
        return self.start()

    def __exit__(self, *_):
        self.kill()
