"""A PLC's connection to its station. It moves only in `step`, so the test decides between which scans a message arrives.

A station that is the client waits for each response, and so keeps to the PLC's pace. `tests/station` checks the protocols
against independent peers.
"""

import contextlib
import functools
import socket
import struct

from harness import TIMEOUT_S, free_port, wait_until

STATION_WORDS = range(9, 22)


def receive(connection, count):
    data = b""
    while len(data) < count:
        if not (more := connection.recv(count - len(data))):
            raise ConnectionError("the station closed the connection")
        data += more
    return data


def read(array, first, count, order):
    return struct.pack(f"{order}{count}h", *(array[first + at].value for at in range(count)))


def write(array, first, data, order):
    for at, (value,) in enumerate(struct.iter_unpack(f"{order}h", data), first):
        assert at in STATION_WORDS, f"the station wrote the PLC's word {at}"
        array[at].set(value)


class Link:
    """`out` and `seen` are the program's arrays for the PLC's words and for the station's, which may be one."""

    def __init__(self, program):
        self.program, self.port, self.steps = program, free_port(), self.run()

    @property
    def out(self):
        return self.program.variables.get("LINE") or self.program.variables["OUT"]

    @property
    def seen(self):
        return self.program.variables.get("LINE") or self.program.variables["SEEN"]

    def connect(self):
        raise NotImplementedError

    def exchange(self, connection):
        """Yields while a message is on its way."""
        raise NotImplementedError

    def run(self):
        while True:
            with self.connect() as connection, contextlib.suppress(ConnectionError):
                connection.settimeout(TIMEOUT_S)
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                while True:
                    yield from self.exchange(connection)

    def step(self):
        next(self.steps)

    def disconnect(self):
        self.steps.close()
        self.steps = self.run()

    def close(self):
        self.steps.close()


class ModbusClient(Link):
    """The PLC writes and reads cyclically. `offsets` are added to words, as if the station had counted so much further."""

    def __init__(self, program):
        super().__init__(program)
        self.offsets = {}

    def trigger(self):
        return {"kind": "modbus-server", "listen": f"127.0.0.1:{self.port}", "allow": ["127.0.0.1"], "timeout": "60s"}

    def connect(self):
        def attempt():
            with contextlib.suppress(ConnectionRefusedError):
                return socket.create_connection(("127.0.0.1", self.port), TIMEOUT_S)

        return wait_until(attempt)

    def call(self, connection, request):
        connection.sendall(struct.pack(">HHHB", 1, 0, len(request) + 1, 1) + request)
        response = receive(connection, struct.unpack(">4xHx", receive(connection, 7))[0] - 1)
        assert response[0] == request[0], response
        return response

    def fetch(self, connection):
        """The station's words as they are now, by their offsets."""
        response = self.call(connection, struct.pack(">BHH", 3, STATION_WORDS.start, len(STATION_WORDS)))
        words = zip(STATION_WORDS, struct.unpack(">13H", response[2:]), strict=True)
        return {at: (value + self.offsets.get(at, 0)) % 65536 for at, value in words}

    def exchange(self, connection):
        request = struct.pack(">BHHB", 16, 0, 4, 8) + read(self.out, 0, 4, ">")
        yield
        self.call(connection, request)
        words = self.fetch(connection)
        yield
        write(self.seen, STATION_WORDS.start, struct.pack(">13H", *words.values()), ">")


class Server(Link):
    """The station polls the PLC."""

    def __init__(self, program):
        super().__init__(program)
        self.listener = socket.create_server(("127.0.0.1", self.port))
        self.listener.settimeout(TIMEOUT_S)

    def trigger(self, **keys):
        return {**keys, "address": f"127.0.0.1:{self.port}", "poll": "1ms", "timeout": "60s"}

    def connect(self):
        return self.listener.accept()[0]

    def respond(self, connection):
        """Receives a request, carries it out, and returns the response."""
        raise NotImplementedError

    def words(self, first, count, order):
        both = {at: (self.seen if at in STATION_WORDS else self.out)[at] for at in range(first, first + count)}
        return read(both, first, count, order)

    def exchange(self, connection):
        response = self.respond(connection)
        yield
        connection.sendall(response)
        # The next request is on its way before the next step, and so has the station's signals of now.
        connection.recv(1, socket.MSG_PEEK)
        yield

    def close(self):
        super().close()
        self.listener.close()


class ModbusServer(Server):
    def trigger(self, **keys):
        return super().trigger(kind="modbus-client")

    def respond(self, connection):
        header = receive(connection, 7)
        request = receive(connection, int.from_bytes(header[4:6]) - 1)
        function, first, count = struct.unpack_from(">BHH", request)
        if function == 16:
            write(self.seen, first, request[6:], ">")
        response = request[:5] if function == 16 else bytes([function, 2 * count]) + self.words(first, count, ">")
        return header[:4] + struct.pack(">HB", len(response) + 1, header[6]) + response


def logix_response(connection, fetch, store):
    """Receives an EtherNet/IP request, reads or writes the tag's words, and returns the response."""
    header = receive(connection, 24)
    data = receive(connection, int.from_bytes(header[2:4], "little"))
    # RegisterSession is echoed. Any other request is in an Unconnected Send.
    if header[0] != 0x65:
        request = data[26:-4]
        service, end = request[0], 2 + 2 * request[1]
        first, rest, response = request[end - 1], request[end:], bytes([service | 0x80, 0, 0, 0])
        if service == 0x4D:
            store(first, rest[4:], "<")
        else:
            response += b"\xc3\0" + fetch(first, rest[0], "<")
        data = data[:14] + struct.pack("<H", len(response)) + response
    return header[:2] + struct.pack("<HI", len(data), 1) + header[8:] + data


class Logix(Server):
    def trigger(self, **keys):
        return super().trigger(kind="ethernet-ip", tag="Line")

    def respond(self, connection):
        return logix_response(connection, self.words, functools.partial(write, self.seen))


class S7(Server):
    def trigger(self, **keys):
        return super().trigger(kind="s7", db=7)

    def respond(self, connection):
        request = receive(connection, int.from_bytes(receive(connection, 4)[2:]) - 4)
        packet = request[:1] + b"\xd0" + request[2:] if request[1] == 0xE0 else request[:3] + self.run_job(request[3:])
        return struct.pack(">BxH", 3, len(packet) + 4) + packet

    def run_job(self, job):
        parameters, data = job[10:], b""
        # The setup is echoed.
        if parameters[0] != 0xF0:
            first, count = int.from_bytes(parameters[11:14]) // 16, int.from_bytes(parameters[6:8]) // 2
            if parameters[0] == 5:
                write(self.seen, first, parameters[18:], ">")
            data = b"\xff" if parameters[0] == 5 else struct.pack(">BBH", 0xFF, 4, 16 * count) + self.words(first, count, ">")
            parameters = parameters[:2]
        return b"\x32\x03" + job[2:6] + struct.pack(">HHH", len(parameters), len(data), 0) + parameters + data
