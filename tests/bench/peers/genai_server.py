"""ONNX Runtime GenAI behind OpenAI's completions: `python genai_server.py FOLDER PORT`."""

import http.server
import json
import queue
import sys
import threading
from collections.abc import Iterator

import numpy
import onnxruntime_genai as genai

EVENTS = 64
# As many texts at once as the others write, each in a cache that does not grow.
SETTINGS = {"engine": {"static_batching": {"max_batch_size": 8}}, "search": {"past_present_share_buffer": True}}

# The tokens of one text, then None.
Tokens = queue.Queue[int | None]


class Texts(threading.Thread):
    """Has the engine, which runs all texts together, and gives each caller its tokens."""

    def __init__(self, folder: str) -> None:
        super().__init__(daemon=True)
        config = genai.Config(folder)
        config.overlay(json.dumps(SETTINGS))
        self.model = genai.Model(config)
        self.tokenizer = genai.Tokenizer(self.model)
        self.asked: queue.Queue[tuple[str, int, Tokens]] = queue.Queue()

    def write(self, prompt: str, max_tokens: int) -> Iterator[int]:
        """The tokens of one text as they come."""
        tokens: Tokens = queue.Queue()
        self.asked.put((prompt, max_tokens, tokens))
        while (token := tokens.get()) is not None:
            yield token

    def run(self) -> None:
        engine = genai.Engine(self.model)
        events = engine.create_event_buffer(EVENTS)
        running: dict[tuple[int, int], tuple[genai.Request, Tokens]] = {}
        while True:
            while not running or not self.asked.empty():
                prompt, max_tokens, tokens = self.asked.get()
                request = engine.create_request()
                options = genai.TurnOptions(request)
                options.set_do_sample(False)
                options.set_max_generated_tokens(max_tokens)
                turn = request.begin_turn(numpy.array(self.tokenizer.encode(prompt), numpy.int32), options)
                running[turn, id(request)] = request, tokens
            engine.run(events)
            for event in events:
                key = event.turn_id, id(event.request)
                request, tokens = running[key]
                if event.flags & genai.EngineEventFlags.TOKEN:
                    tokens.put(event.token)
                if event.flags & (genai.EngineEventFlags.TURN_FINISHED | genai.EngineEventFlags.FAILED):
                    tokens.put(None)
                    request.close()
                    del running[key]


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        asked = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        tokens = texts.write(asked["prompt"], asked["max_tokens"])
        decoder = texts.tokenizer.create_stream()
        if asked.get("stream"):
            self.begin("text/event-stream")
            for token in tokens:
                self.chunk(f"data: {json.dumps({'choices': [{'text': decoder.decode(token)}]})}\n\n")
            self.chunk("data: [DONE]\n\n")
            self.chunk("")
            return
        written = list(tokens)
        text = "".join(decoder.decode(token) for token in written)
        prompt_tokens = len(texts.tokenizer.encode(asked["prompt"]))
        usage = {"prompt_tokens": prompt_tokens, "completion_tokens": len(written)}
        self.begin("application/json")
        self.chunk(json.dumps({"choices": [{"text": text}], "usage": usage}))
        self.chunk("")

    def begin(self, media: str) -> None:
        self.send_response(200)
        self.send_header("Content-Type", media)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()

    def chunk(self, text: str) -> None:
        data = text.encode()
        self.wfile.write(b"%x\r\n%s\r\n" % (len(data), data))
        self.wfile.flush()

    def log_message(self, *_: object) -> None:
        pass


if __name__ == "__main__":
    texts = Texts(sys.argv[1])
    texts.start()
    http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Handler).serve_forever()
