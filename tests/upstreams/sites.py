"""Clusters of one member whose upstreams and routes a test sets, and the requests that tests send."""

import json
import os
import shutil
import signal
from pathlib import Path

import openai
from harness import BINARY, ROOT, Member, copy_models

LINESIDE = Path(os.environ.get("BIN") or BINARY)
# The model `color` is sure of red (0.999), and less so of the marked green part (0.979).
SURE = (ROOT / "models/samples/color/red.png").read_bytes()
UNSURE = (ROOT / "models/samples/color/green-marked.png").read_bytes()
UNSURE_BELOW = 0.99
COLOR = (ROOT / "models/repository/color/model.toml").read_text()
TOKENIZER = json.loads((ROOT / "models/test/talk/tokenizer_config.json").read_text())
# ChatML with tools.
CHAT_TEMPLATE = (
    "{% if tools %}<|im_start|>system\n{% for tool in tools %}{{ tool | tojson }}\n{% endfor %}<|im_end|>\n{% endif %}"
    "{% for message in messages %}<|im_start|>{{ message.role }}\n{{ message.content or '' }}"
    "{% for call in message.tool_calls or [] %}<tool_call>{{ call.function | tojson }}</tool_call>{% endfor %}<|im_end|>\n"
    "{% endfor %}{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"
)
PART = {"type": "object", "properties": {"part": {"enum": ["weld"]}}, "required": ["part"], "additionalProperties": False}
TOOL = {"type": "function", "function": {"name": "look", "description": "Inspects a part", "parameters": PART}}
# Copies of a model, with one file replaced.
VARIANTS = {
    # Twice the logits: sure of both images.
    "color-large": ("color", "model.toml", COLOR.replace("scale = 0.003921569", "scale = 0.008")),
    # Passes red parts, too.
    "color-lenient": ("color", "model.toml", COLOR.replace('["green"]', '["green", "red"]')),
    "color-renamed": ("color", "model.toml", COLOR.replace('"red"', '"rust"')),
    # For any image, its boxes score 0.9, 0.8, 0.7 and less.
    "boxes": ("yolo-boxes", "model.toml", "[predict]\nthreshold = 0.85\n"),
    "boxes-all": ("yolo-boxes", "model.toml", "[predict]\nthreshold = 0.5\n"),
    "talk-short": ("talk", "model.toml", "[generate]\ntokens_max = 64\n"),
    "talk-tools": ("talk", "tokenizer_config.json", json.dumps(TOKENIZER | {"chat_template": CHAT_TEMPLATE})),
    "slow-add-queued": ("slow-add", None, None),
    # Full with one request that runs and one that waits.
    "slow-add": ("slow-add", "model.toml", "[queue]\nmax = 1\n"),
}
RELOADED = "settings reloaded"


class Site(Member):
    """A cluster of its own, with one session per model."""

    def __init__(self, home, name, models, detecting=False, **gateway):
        self.models, self.settings_file = models, home / f"{name}.toml"
        self.repository = home / f"{name}-models"
        self.repository.mkdir()
        for model in models:
            original, file, text = VARIANTS.get(model, (model, None, None))
            shutil.move(copy_models(home / "copy", [original]) / original, self.repository / model)
            if file:
                (self.repository / model / file).write_text(text)
        self.settings_file.write_text("")
        environment = {f"LINESIDE__GATEWAY__{key.upper()}": value for key, value in gateway.items()}
        environment |= {
            "LINESIDE_CONFIG": str(self.settings_file),
            "LINESIDE__NODE__SESSIONS": "1",
            "LINESIDE__NODE__TRIAL": "false",
            # The most that a log can reveal of a key.
            "LINESIDE__LOG__LEVEL": "info,lineside_gateway=trace,lineside_http=trace",
        }
        super().__init__(home, name, models=self.repository, settings=environment, binary=LINESIDE, detecting=detecting)

    def start(self):
        super().start()
        # By name: the list also has the models of routes.
        self.wait_until(lambda: {row["name"] for row in self.command("models") if row["state"] == "READY"} >= set(self.models))
        return self

    def close(self):
        self.kill()

    def configure(self, upstreams=(), routes=()):
        """Replaces the upstreams and routes by a reload."""
        self.settings_file.write_text(toml(upstreams, routes))
        checked = self.run("config", "check", self.settings_file)
        assert checked.returncode == 0, checked.stderr
        assert self.popen
        before = self.log_file.read_text().count(RELOADED)
        self.popen.send_signal(signal.SIGHUP)
        self.wait_until(lambda: self.log_file.read_text().count(RELOADED) > before)

    def secret(self, name, text):
        """Writes a file that settings can name, and returns that name."""
        (self.data_dir / "secrets").mkdir(mode=0o700, exist_ok=True)
        (self.data_dir / "secrets" / name).touch(mode=0o600)
        (self.data_dir / "secrets" / name).write_text(text)
        return name

    def key(self, name, *flags):
        """A new API key that the gateway knows already."""
        key = self.command("keys", "create", "--name", name, *flags)["key"]
        self.wait_until(lambda: self.fetch("/v2", headers={"X-Api-Key": key}))
        return key

    def get(self, path):
        return self.wait_until(lambda: self.fetch(path))

    def metric(self, name, **labels):
        """The sum of the series that have these labels."""
        lines = [line for line in self.get("/metrics").body.decode().splitlines() if line.startswith((name + "{", name + " "))]
        return sum(float(line.split()[-1]) for line in lines if all(f'{key}="{value}"' in line for key, value in labels.items()))

    def received(self):
        """How many requests for a model have arrived, whatever their result."""
        return self.metric("lineside_model_requests_total")

    def infer(self, model, body=None, headers=None):
        return self.post(f"/v2/models/{model}/infer", body or addends(), headers)

    def predict(self, model, image, headers=None):
        return self.post(f"/v2/models/{model}/predict", image, headers)

    def result(self, method, **params):
        """The result of a JSON-RPC call that must succeed."""
        response = self.call("/rpc", {"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        assert "result" in response, response
        return response["result"]

    def job(self, job_id):
        return self.get(f"/v1/predictions/{job_id}").json()

    def finished(self, job_id):
        """Waits for a job to end, and returns it."""
        return self.wait_until(lambda: (job := self.job(job_id))["status"] not in ("starting", "processing") and job)


def toml(upstreams, routes):
    pairs = lambda table: "".join(f"{key} = {json.dumps(value)}\n" for key, value in table.items())
    text = "".join(f"[[upstreams]]\n{pairs(upstream)}" for upstream in upstreams)
    for model, targets in routes:
        text += f'[[routes]]\nmodel = "{model}"\n' + "".join(f"[[routes.targets]]\n{pairs(target)}" for target in targets)
    return text


def upstream(name, address, protocol="lineside", **settings):
    """An upstream with plain HTTP."""
    return {"name": name, "urls": [f"http://{address}"], "protocol": protocol, **settings}


def target(when, upstream="hq", **settings):
    """A target for the reasons in `when`, which spaces separate. Without an upstream it is local."""
    rule = {"unsure_below": UNSURE_BELOW} if "unsure" in when and "unsure_band" not in settings else {}
    return {**({"upstream": upstream} if upstream else {}), "when": when.split(), **rule, **settings}


def route(name, when, upstream="hq", **settings):
    """A route with one target."""
    return name, [target(when, upstream, **settings)]


def client_of(server, key="none"):
    return openai.OpenAI(base_url=f"http://{server.http}/v1", api_key=key, max_retries=0)


def tensor(name, value, datatype="FP32"):
    return {"name": name, "datatype": datatype, "shape": [1], "data": [value]}


def addends(a=2.0, b=3.0, **parameters):
    """A request for `add`. With the default sum, `add-fails` fails."""
    return {"inputs": [tensor("a", a), tensor("b", b)], "parameters": parameters}


def total(response):
    assert response.status == 200, response
    return response.json()["outputs"][0]["data"][0]


def source(response):
    """Who gave a successful response, and why."""
    assert response.status == 200, response
    return response.headers.get("x-lineside-source"), response.headers.get("x-lineside-reason")
