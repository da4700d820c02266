"""The Rust programs of README and the guide, built outside the workspace from the git URL of this repository's HEAD."""

import json
import os
import re
import shutil
import subprocess
import threading
import tomllib
from contextlib import ExitStack, contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import numpy as np
import pytest
from harness import ROOT, Cluster
from harness.scripted import CHATML, scripted_gguf
from PIL import Image

pytestmark = pytest.mark.full

GUIDE = (ROOT / "docs/guides/rust.md").read_text()
README = (ROOT / "README.md").read_text()
MODELS = ["add", "anomaly", "embed", "reranker", "surface-defects", "table-classes", "talk", "text-labels"]
TOOL_CALL = """
let tools = lineside_client::serde_json::json!([{"type": "function", "function": {"name": "stop"}}]);
let request = client.generate("clerk").ask("hi").option("tools", tools);
let completion = request.clone().complete().await?;
println!("{} {}", completion.reasoning, completion.tool_calls[0].name);
let text = request.send().await?.text;
assert!(text.contains("hm") && text.contains("stop"), "{text}");
"""
TRANSPOSED = """
let rows = lineside_client::ndarray::array![[1.0_f32, 2.0], [3.0, 4.0]];
let response = client.infer("add").input_array("a", &rows.column(1)).input_array("b", &rows.t().row(0)).send().await?;
println!("{}", response.output("sum")?.to_array::<f32>()?);
"""
GUIDE_EXAMPLES = re.findall(r"```rust\n(.*?)```\n\n```text\n(.*?)```", GUIDE, re.S)
README_EXAMPLES = re.findall(r"```rust\n(.*?// (\w+)\n)```", README, re.S)
EXAMPLES = [*GUIDE_EXAMPLES, *README_EXAMPLES, (TOOL_CALL, "hm stop"), (TRANSPOSED, "[3, 7]")]


def whole_program(code):
    """A short example continues the `main` of the guide's first program."""
    if "fn main" in code:
        return code
    head = EXAMPLES[0][0].partition("    let client" if "let client" in code else "    let image")[0]
    return f"#![allow(unused_imports)]\n{head}{code}Ok(())\n}}\n"


@pytest.fixture(scope="module")
def programs(tmp_path_factory):
    project = tmp_path_factory.mktemp("project")
    dependencies = re.findall(r"```toml\n(.*?)```", GUIDE, re.S)[0].replace("URL", ROOT.as_uri())
    (project / "Cargo.toml").write_text(f'[package]\nname = "program"\nedition = "2024"\n\n{dependencies}')
    sources = shutil.copytree(ROOT / "tests/client/programs", project / "src/bin")
    for number, (code, _) in enumerate(EXAMPLES):
        (sources / f"example{number}.rs").write_text(whole_program(code))
    # Versions of the JPEG decoder round differently, and a new project would get a later one than the server has.
    (decoder,) = [crate for crate in tomllib.loads((ROOT / "Cargo.lock").read_text())["package"] if crate["name"] == "zune-jpeg"]
    subprocess.run(["cargo", "update", decoder["name"], "--precise", decoder["version"]], cwd=project, check=True)
    target = ROOT / "target/rust-guide"
    subprocess.run(["cargo", "build", "--target-dir", target, "--config", "profile.dev.debug=false"], cwd=project, check=True)
    return target / "debug"


@pytest.fixture
def plant(programs, tmp_path):
    (tmp_path / "work").mkdir()
    (tmp_path / "work/models").symlink_to(ROOT / "models")
    with Cluster(tmp_path, MODELS, detecting=True) as plant:
        script = ["<think>", "hm", "</think>", "<tool_call>", '{"name": "stop", "arguments": {}}', "</tool_call>"]
        template = "{{ tools | tojson if tools }}<tool_call></tool_call><think></think>" + CHATML
        scripted_gguf(plant.models / "clerk.gguf", script, template)
        for name, role in [("press", "up"), ("weld", "up"), ("paint", "node")]:
            plant.add(name, role)
        plant.wait_until(lambda: all(len(plant.serving(model)) == 3 for model in [*MODELS, "clerk"]))
        yield plant


def with_token(plant):
    token = plant.founder.command("token", "create", "--role", "client")["token"]
    return {"cwd": plant.home / "work", "env": {**os.environ, "LINESIDE_TOKEN": token}, "text": True}


@pytest.fixture
def station(plant):
    handler = partial(SimpleHTTPRequestHandler, directory=ROOT / "models/samples/surface-defects")
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as camera:
        threading.Thread(target=camera.serve_forever, daemon=True).start()
        settings = plant.home / "station.toml"
        table = re.findall(r"```toml\n(\[\[stations.*?)```", README, re.S)[0]
        settings.write_text(table.replace("8090", str(camera.server_port)))
        plant.founder.command("config", "push", settings)
        plant.wait_until(lambda: plant["weld"].run("stations", "trigger", "press-1").returncode == 0)
        yield
        camera.shutdown()


def test_the_examples_print_what_the_pages_show(programs, plant, station):
    assert len(GUIDE_EXAMPLES) == GUIDE.count("```rust") and len(README_EXAMPLES) == README.count("```rust") > 0
    options = with_token(plant)
    for number, (code, shown) in enumerate(EXAMPLES):
        assert subprocess.check_output(programs / f"example{number}", timeout=90, **options).strip() == shown.strip(), code


def test_no_call_fails_while_a_node_and_then_the_machine_of_the_token_are_killed(programs, plant):
    options = {mode: with_token(plant) for mode in ("async", "blocking")}

    @contextmanager
    def callers():
        with ExitStack() as stack:
            running = {}
            for mode in options:
                log = stack.enter_context((plant.home / mode).open("w"))
                process = subprocess.Popen([programs / "failover", mode, mode], stdout=log, **options[mode])
                running[plant.home / mode] = stack.enter_context(process)
                stack.callback(process.kill)
            yield running

    def go_on(running):
        goals = {log: log.read_text().count("\n") + 50 for log in running}

        def have_progressed():
            assert all(process.poll() is None for process in running.values())
            return all(log.read_text().startswith("nok 1\n" * goal) for log, goal in goals.items())

        plant.wait_until(have_progressed)

    with callers() as running:
        go_on(running)
        for name in ("paint", "press"):
            plant[name].kill()
            go_on(running)
    with callers() as restarted:
        go_on(restarted)


def test_decoded_pixels_give_the_result_of_their_file(programs, plant, tmp_path):
    noise = np.random.default_rng(1).integers(0, 1 << 16, (12, 20, 4), dtype="uint16")
    colour = Image.fromarray((noise >> 8).astype("uint8"))
    images = {f"{mode}.png": colour.convert(mode) for mode in ("1", "L", "LA", "P", "RGB", "RGBA")}
    images["palette.bmp"] = colour.convert("RGB").quantize()
    images["16.png"] = images["little.tif"] = Image.fromarray(noise[..., 0])
    images["big.tif"] = Image.frombytes("I;16B", colour.size, noise[..., 0].astype(">u2").tobytes())
    (folder := tmp_path / "images").mkdir()
    for name, image in images.items():
        image.save(folder / name)
    for orientation in range(1, 9):
        exif = Image.Exif()
        exif[0x0112] = orientation
        for kind in ("jpg", "png", "tif"):
            colour.convert("RGB").save(folder / f"orientation-{orientation}.{kind}", exif=exif)

    files = sorted(folder.iterdir())
    lines = subprocess.check_output([programs / "pixels", *files], timeout=90, **with_token(plant)).splitlines()
    assert len(set(lines)) > 8, "the model tells the images apart"
    for file, line in zip(files, lines, strict=True):
        of_file = plant.founder.post("/v2/models/anomaly/predict?heatmap", file.read_bytes()).json()
        assert all(json.loads(line)[field] == of_file[field] for field in ("anomaly", "heatmap")), file.name
