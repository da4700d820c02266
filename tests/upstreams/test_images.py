"""An image in a chat reaches the route's upstream, or its request is rejected. A file that is cut off goes nowhere."""

import base64
import json

import pytest
from servers import Mock
from sites import SURE, route, upstream

IMAGE = base64.b64encode(SURE).decode()
URI = f"data:image/png;base64,{IMAGE}"
QUESTION = {"role": "user", "content": "Colour?"}
DELIVERED: dict[str, dict] = {
    "/v1/chat/completions": {"messages": [QUESTION | {"content": [{"type": "image_url", "image_url": {"url": URI}}]}]},
    "/v1/responses": {"input": [QUESTION | {"content": [{"type": "input_image", "image_url": URI}]}]},
    "/api/chat": {"messages": [QUESTION | {"images": [IMAGE]}], "stream": False},
    "/api/generate": {"prompt": "Colour?", "images": [IMAGE], "stream": False},
}
REJECTED: dict[str, dict] = {
    "/v1/chat/completions": {"messages": [QUESTION | {"image": IMAGE}]},
    "/v1/completions": {"prompt": "[img-1] Colour?", "image_data": [{"id": 1, "data": IMAGE}]},
    "/v2/models/talk-short/generate": {"text_input": "Colour?", "image": IMAGE},
}


def say_red(exchange):
    chunk = {"choices": [{"index": 0, "delta": {"content": "red"}, "finish_reason": "stop"}]}
    exchange.respond(200, f"data: {json.dumps(chunk)}\n\ndata: [DONE]\n\n".encode(), {"content-type": "text/event-stream"})


@pytest.fixture
def eyes(edge, hq):
    """The upstream of `see`, which the edge lacks, and of `talk-short`, which takes only text there."""
    with Mock(hq.http, say_red) as eyes:
        routes = [route("see", "missing", model="talk"), route("talk-short", "failed", model="talk")]
        edge.configure([upstream("hq", eyes.http, "openai", key_file=edge.secret("hq.key", hq.api_key))], routes)
        yield eyes


@pytest.mark.parametrize("model", ["see", "talk-short"])
@pytest.mark.parametrize("path", DELIVERED)
def test_an_image_is_delivered(edge, eyes, path, model):
    response = edge.post(path, {"model": model, **DELIVERED[path]})
    assert response.status == 200 and b"red" in response.body, response
    assert sum(URI.encode() in body for _, body in eyes.requests) == 1
    assert edge.post(path, {"model": model, "local_only": True, **DELIVERED[path]}).status >= 400
    assert eyes.inferences == 1


@pytest.mark.parametrize("path", REJECTED)
def test_an_image_that_cannot_be_delivered_is_rejected(edge, eyes, path):
    response = edge.post(path, REJECTED[path] | ({} if "/models/" in path else {"model": "talk-short"}))
    assert (response.status, eyes.inferences) == (400, 0) and b"image" in response.body, response


def test_a_file_that_is_cut_off_uses_no_budget(edge, hq, to_hq):
    to_hq(route("colors", "missing", model="color"))
    before = hq.received()
    assert edge.predict("colors", SURE[:-20]).status == 400
    assert hq.received() == before
    assert edge.predict("colors", SURE).status == 200
