"""What the exporters write serves as it is, and generates what their makers' libraries do."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import huggingface_hub
import onnxruntime_genai
import pytest
from harness import Member

CHAT = "HuggingFaceTB/SmolLM2-135M-Instruct"
# With learnt positions, and without a chat template.
BASE = "distilbert/distilgpt2"
# Of different lengths, and with one likely way to go on: rounding decides nothing.
PROMPTS = ["1, 2, 3, 4, 5, 6,", "January, February, March, April, May,", "a b c d e f g h i j k"]
TOKENS = 8


def published(name):
    return huggingface_hub.snapshot_download(name, allow_patterns=["*.json", "*.txt", "model.safetensors"])


def export(home, module, *arguments):
    """Runs an exporter whose last argument is where it writes to."""
    folder = home / "models/exported"
    subprocess.run([sys.executable, "-m", module, *arguments, folder], cwd=home, check=True)
    return folder


def ask(node, route, **request):
    return node.call(f"/v1/{route}", {"model": "exported", "max_tokens": TOKENS, "temperature": 0} | request)["choices"][0]


def assert_serves(home, expected, chats):
    with Member(home, models=home / "models") as node, ThreadPoolExecutor() as callers:
        node.wait_for_models(["exported"])
        assert list(callers.map(lambda prompt: ask(node, "completions", prompt=prompt)["text"], PROMPTS)) == expected
        if chats:
            question = [{"role": "user", "content": "What is the capital of France?"}]
            assert "Paris" in ask(node, "chat/completions", messages=question, max_tokens=30)["message"]["content"]


@pytest.mark.parametrize("precision", ["int4", "fp32"])
def test_a_folder_of_genais_builder(tmp_path, monkeypatch, precision):
    monkeypatch.setenv("PYTHONPATH", f"{sys.prefix}/transformers5")
    folder = export(tmp_path, "onnxruntime_genai.models.builder", "-i", published(CHAT), "-p", precision, "-e", "cpu", "-o")
    model = onnxruntime_genai.Model(str(folder))
    tokenizer = onnxruntime_genai.Tokenizer(model)

    def text(prompt):
        generator = onnxruntime_genai.Generator(model, onnxruntime_genai.GeneratorParams(model))
        generator.append_tokens(tokenizer.encode(prompt))
        for _ in range(TOKENS):
            generator.generate_next_token()
        return tokenizer.decode(generator.get_sequence(0)[-TOKENS:])

    assert_serves(tmp_path, [text(prompt) for prompt in PROMPTS], chats=True)


@pytest.mark.parametrize("name", [CHAT, BASE])
def test_a_folder_of_optimum(tmp_path, name):
    # It loads PyTorch, which other tests should not wait for.
    import transformers

    source = published(name)
    export(tmp_path, "optimum.commands.optimum_cli", "export", "onnx", "-m", source, "--task", "text-generation-with-past")
    model = transformers.AutoModelForCausalLM.from_pretrained(source)
    tokenizer = transformers.AutoTokenizer.from_pretrained(source)

    def text(prompt):
        tokens = model.generate(**tokenizer(prompt, return_tensors="pt"), max_new_tokens=TOKENS, do_sample=False)
        return tokenizer.decode(tokens[0, -TOKENS:])

    assert_serves(tmp_path, [text(prompt) for prompt in PROMPTS], chats=name == CHAT)
