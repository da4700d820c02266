"""A minimal client of Lineside's QUIC protocol, after section 15 of docs/PROTOCOL.md. It has the model `add` add two vectors.

    pip install qh3 msgpack
    lineside certs issue --role client --name example --out identity
    python quic.py identity 127.0.0.1 7443

It leaves out what a long-lived client needs: keep-alives, failover, the trust list with its revocations, and renewal.
"""

import asyncio
import re
import ssl
import struct
import sys
from pathlib import Path
from typing import Any

import msgpack
from qh3.asyncio.client import connect
from qh3.asyncio.protocol import QuicConnectionProtocol
from qh3.quic.configuration import QuicConfiguration

# Section 3: version, kind, reserved, and the lengths of document and payload.
HEAD = struct.Struct("<BBHII")
REQUEST, RESPONSE, ERROR = 1, 3, 4
DOCUMENT_BYTES_MAX, PAYLOAD_BYTES_MAX = 2 << 20, 64 << 20
TENSOR_ALIGN = 64
TIMEOUT_S = 10


async def call(connection: QuicConnectionProtocol, method: str, params: Any, payload: bytes = b"") -> tuple[Any, bytes]:
    """Makes one call on a stream of its own, and returns the result and its payload."""
    reader, writer = await connection.create_stream()
    document = msgpack.packb({"id": 1, "method": method, "params": params, "context": {"timeout_us": TIMEOUT_S * 1_000_000}})
    writer.write(HEAD.pack(1, REQUEST, 0, len(document), len(payload)) + document + payload)
    writer.write_eof()

    version, kind, reserved, document_bytes, payload_bytes = HEAD.unpack(await reader.readexactly(HEAD.size))
    is_known = (version, reserved) == (1, 0) and kind in (RESPONSE, ERROR)
    if not is_known or document_bytes > DOCUMENT_BYTES_MAX or payload_bytes > PAYLOAD_BYTES_MAX:
        sys.exit("the member sent an invalid frame")
    response = msgpack.unpackb(await reader.readexactly(document_bytes))
    if kind == ERROR:
        sys.exit(f"{method} failed: {response['error']}")
    return response["result"], await reader.readexactly(payload_bytes)


def pack(vectors: dict[str, list[float]]) -> tuple[list[dict[str, Any]], bytes]:
    """Section 6: a header for each tensor, and their bytes at multiples of 64."""
    headers, payload = [], b""
    for name, values in vectors.items():
        data = struct.pack(f"<{len(values)}f", *values)
        headers.append({"name": name, "datatype": "FP32", "shape": [len(values)], "byte_length": len(data)})
        payload += bytes(-len(payload) % TENSOR_ALIGN) + data
    return headers, payload


def unpack(headers: list[dict[str, Any]], payload: bytes) -> dict[str, list[float]]:
    vectors, end = {}, 0
    for header in headers:
        start = end + -end % TENSOR_ALIGN
        end = start + header["byte_length"]
        vectors[header["name"]] = list(struct.unpack(f"<{header['shape'][0]}f", payload[start:end]))
    return vectors


def cluster_of(certificate: Path) -> str:
    """Reads CLUSTER from the URI name of our own certificate, which stands in its DER as plain text."""
    pem = certificate.read_text().partition(ssl.PEM_FOOTER)[0] + ssl.PEM_FOOTER
    return str(re.findall(rb"spiffe://([0-9a-f]{32})/", ssl.PEM_cert_to_DER_cert(pem))[0], "ascii")


async def main(identity: Path, host: str, port: int) -> None:
    cluster = cluster_of(identity / "cert.pem")
    # Only the cluster's nodes and gateways have this name, so verifying it proves the peer's cluster and role.
    configuration = QuicConfiguration(alpn_protocols=["lineside/1"], server_name=f"member.{cluster}.lineside.internal")
    configuration.load_cert_chain(identity / "cert.pem", identity / "key.pem")
    configuration.load_verify_locations(cafile=str(identity / "ca.pem"))

    async with connect(host, port, configuration=configuration) as connection:
        greeting, _ = await call(connection, "hello", {"protocol": 1, "cluster": cluster})
        inputs, payload = pack({"a": [1, 2], "b": [3, 4]})
        result, payload = await call(connection, "infer", {"model": "add", "inputs": inputs}, payload)
        print(greeting["member"]["name"], unpack(result["outputs"], payload))


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    asyncio.run(asyncio.wait_for(main(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3])), TIMEOUT_S))
