"""llama.cpp's own server: `python llama_server.py MODEL.gguf PORT`."""

import os
import sys
import time

import xllamacpp

TEXTS = 8
CONTEXT = 2048


def main() -> None:
    params = xllamacpp.CommonParams()
    params.model.path = sys.argv[1]
    params.n_parallel = TEXTS
    params.n_ctx = TEXTS * CONTEXT
    params.cpuparams.n_threads = params.cpuparams_batch.n_threads = os.cpu_count()
    params.hostnames = ["127.0.0.1"]
    params.port = int(sys.argv[2])
    params.offline = True
    server = xllamacpp.Server(params)
    print(server, flush=True)
    while True:
        time.sleep(3600)


if __name__ == "__main__":
    main()
