"""A PLC that a station polls. It prints its port, and for each part and recipe on its input the station's registers."""

import asyncio
import json
import socket
import sys

from pymodbus.server import ModbusTcpServer
from pymodbus.simulator import DataType, SimData, SimDevice

READY, RESULT, RESULT_PART, ERROR, SCORE = 10, 12, 13, 14, 15
REGISTERS, UNIT, READ, WRITE = 22, 1, 3, 16
# Seconds after which it gives a part up, and prints the result 0.
TIMEOUT = float(sys.argv[1])


async def main():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    device = SimDevice(UNIT, [SimData(0, count=REGISTERS, values=0, datatype=DataType.REGISTERS)])
    server = ModbusTcpServer(device, address=("127.0.0.1", port))
    await server.serve_forever(background=True)
    print(port, flush=True)

    async def set_and_wait(values, condition):
        await server.async_setValues(UNIT, WRITE, 0, values)
        async with asyncio.timeout(TIMEOUT):
            while not condition(registers := await server.async_getValues(UNIT, READ, 0, REGISTERS)):
                await asyncio.sleep(0.005)
        return list(registers)

    while line := await asyncio.to_thread(sys.stdin.readline):
        part, recipe = map(int, line.split())
        try:
            await set_and_wait([0, 0, 0], lambda registers: registers[READY])
            got = await set_and_wait([1, 0, part, recipe], lambda registers: registers[RESULT])
            await set_and_wait([0, 1], lambda registers: not registers[RESULT])
        except TimeoutError:
            got = [0] * REGISTERS
        print(json.dumps({"result": got[RESULT], "part": got[RESULT_PART], "error": got[ERROR], "score": got[SCORE]}), flush=True)


asyncio.run(main())
