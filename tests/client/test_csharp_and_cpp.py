"""The C# and C++ examples, built by the commands of their guide."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import time
from contextlib import contextmanager

import pytest
from fake import disconnect, forward, hang, respond, trickle
from harness import ROOT
from harness.network import free_port
from PIL import Image

GUIDE = (ROOT / "docs/guides/csharp-and-cpp.md").read_text()
*BUILDS, RUN = re.findall(r"```sh\n(.*?)```", GUIDE, re.S)
GOOD, SCRATCHED = (ROOT / f"models/samples/surface-defects/{name}-00.png" for name in ("ok", "scratch"))
STRICT = {"dotnet": "-warnaserror --disable-build-servers", "mcs": "-warnaserror", "g++": "-Wall -Wextra -Wpedantic -Werror"}
# Only a failing test waits for this deadline.
PATIENT_MS = 30_000
# For a test that waits for half of the deadline.
SHORT_MS = 6000


def dotnet_environment(home):
    programs = subprocess.check_output([ROOT / "tests/scripts/conda", "dotnet", "dotnet-sdk=10"], text=True).strip()
    root = os.path.realpath(f"{programs}/../lib/dotnet")
    return {
        "PATH": f"{root}:{os.environ['PATH']}",
        "DOTNET_CLI_HOME": str(home),
        "DOTNET_CLI_TELEMETRY_OPTOUT": "1",
        "DOTNET_CLI_WORKLOAD_UPDATE_NOTIFY_DISABLE": "1",
        "DOTNET_GENERATE_ASPNET_CERTIFICATE": "false",
        "DOTNET_SYSTEM_GLOBALIZATION_INVARIANT": "1",
        "NuGetAudit": "false",
    }


class Example:
    def __init__(self, compiler, home):
        self.home, self.environment = home, {name: value for name, value in os.environ.items() if name != "LINESIDE_KEY"}
        if compiler == "dotnet":
            self.environment |= dotnet_environment(home)
        for folder in ("client/csharp", "client/cpp"):
            shutil.copytree(ROOT / folder, home / folder, ignore=shutil.ignore_patterns("obj"))
        (home / "models").symlink_to(ROOT / "models")
        ((build, self.assignment),) = [block.splitlines() for block in BUILDS if block.startswith(compiler)]
        done = self.shell(f"{build} {STRICT[compiler]}", timeout=300)
        assert done.returncode == 0, done.stdout + done.stderr

    def shell(self, script, timeout=60, **variables):
        options = {"cwd": self.home, "env": self.environment | variables, "timeout": timeout}
        return subprocess.run(["bash", "-c", script], capture_output=True, text=True, **options)

    def run(self, *arguments, **variables):
        return self.shell(f"{self.assignment}; exec $verdict {shlex.join(map(str, arguments))}", **variables)

    def __call__(self, urls, *images, model="surface-defects", deadline_ms=PATIENT_MS, **variables):
        """The program's output. Its exit code must agree."""
        images = images or (GOOD,)
        done = self.run(",".join(urls), model, deadline_ms, *images, **variables)
        assert (done.returncode, done.stderr) == (0 if done.stdout == "OK\n" * len(images) else 1, ""), done
        return done.stdout


@pytest.fixture(scope="module", params=["g++", "mcs", pytest.param("dotnet", marks=pytest.mark.full)])
def verdict(request, tmp_path_factory):
    return Example(request.param, tmp_path_factory.mktemp("example"))


def url(member):
    return f"http://{member.http}"


def closed_port():
    return f"http://127.0.0.1:{free_port()}"


def timed(step, times):
    return lambda handler: (times.append(time.monotonic()), step(handler))


@contextmanager
def frozen(member):
    member.popen.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        member.popen.send_signal(signal.SIGCONT)


def test_the_guide_s_command_prints_what_is_below_it(verdict, cluster, press):
    assert len(BUILDS) == len(STRICT)
    command = RUN.replace("https://10.0.0.7:8080", f"http://{press.http}")
    command = command.replace("https://10.0.0.8:8080", f"http://{cluster['weld'].http}")
    done = verdict.shell(f"{verdict.assignment}\n{command}")
    assert (done.returncode, [done.stdout]) == (1, re.findall(r"```text\n(.*?)```", GUIDE, re.S)), done.stderr


def test_the_image_the_key_and_the_timeout_arrive_and_no_proxy_sees_them(verdict, fake, press, create_key):
    key, gateway, proxy = create_key(verdict.home.name), fake(forward(press)), fake(disconnect)
    assert verdict([gateway.url], LINESIDE_KEY=key, http_proxy=proxy.url, no_proxy="", NO_PROXY="") == "OK\n"
    (request,) = gateway.requests
    assert (request.body, request.headers["X-Api-Key"], proxy.requests) == (GOOD.read_bytes(), key, [])
    assert 0 < int(request.headers["X-Request-Timeout-Ms"]) <= PATIENT_MS / 2


def test_an_image_of_megabytes_gets_its_model_s_verdict(verdict, press, tmp_path):
    Image.open(SCRATCHED).convert("RGB").resize((1024, 1024)).save(large := tmp_path / "large.bmp")
    assert press.post("/v2/models/surface-defects/predict?verdict", large.read_bytes()).body == b"NOK\n"
    assert verdict([url(press)], large, GOOD) == "not OK: NOK\nOK\n"


@pytest.mark.parametrize(
    "options,shown",
    [
        ({"LINESIDE_KEY": "lsk_wrong"}, "status 401: .*UNAUTHENTICATED"),
        ({"model": "nope"}, "status 404: .*MODEL_NOT_FOUND"),
        ({"model": "part-finder"}, "status 400: .*gives no verdict"),
    ],
)
def test_a_rejection_is_shown_and_not_retried(verdict, fake, press, options, shown):
    second = fake(respond(200, b"OK\n"))
    assert re.match(f"not OK: .*{shown}", verdict([url(press), second.url], **options))
    assert second.requests == []


def test_an_unusable_file_is_not_ok_and_the_next_one_is_sent(verdict, press, tmp_path):
    Image.new("L", (64, 64), 255).save(tmp_path / "white.png")
    (tmp_path / "empty.png").touch()
    files = [tmp_path / f"{name}.png" for name in ("white", "empty", "missing")]
    shown = verdict([url(press)], *files, GOOD)
    assert re.fullmatch("not OK: .*IMAGE_CHECK_FAILED.*\nnot OK: .*status 4.*\nnot OK: .*missing.png.*\nOK\n", shown), shown


def test_only_the_word_ok_with_status_200_passes(verdict, fake):
    bodies = [b"", b"ok\n", b"OKAY\n", b"OK\0", b"OK\nNOK\n", b"<html>OK</html>", {"model_name": "OK"}]
    steps = [*(respond(200, body) for body in bodies), *(respond(status, b"OK\n") for status in (202, 400, 500))]
    gateway = fake(*steps, respond(200, b"OK\n"))
    shown = verdict([gateway.url], *[GOOD] * (len(steps) + 1))
    assert shown.count("not OK: ") == len(steps) == len(gateway.requests) - 1 and shown.endswith("\nOK\n")


@pytest.mark.full
def test_an_untrusted_certificate_is_not_ok(verdict, press, ca):
    assert re.match("(?i)not OK: .*certificate", verdict([f"https://{press.http}"]))


def test_cpp_takes_a_ca_file(tmp_path, press, ca, create_key):
    assert Example("g++", tmp_path)([f"https://{press.http}"], LINESIDE_CA=str(ca), LINESIDE_KEY=create_key("cpp")) == "OK\n"


def test_a_redirect_is_not_followed(verdict, fake):
    target = fake(respond(200, b"OK\n"))
    assert "status 307" in verdict([fake(respond(307, b"", {"Location": target.url})).url])
    assert target.requests == []


def test_an_error_that_is_not_retryable_ends_the_request_whatever_its_status(verdict, fake, press):
    final = press.post("/v2/models/surface-defects/predict", b"no image")
    assert final.json()["retryable"] is False
    gateway = fake(respond(502, final.body), respond(200, b"OK\n"))
    assert "status 502" in verdict([gateway.url]) and len(gateway.requests) == 1


def test_a_killed_gateway_is_replaced_by_the_second(verdict, gate, press):
    urls = [url(gate), url(press)]
    gate.kill()
    assert verdict(urls, GOOD, SCRATCHED) == "OK\nnot OK: NOK\n"


def test_a_frozen_gateway_leaves_time_for_the_second(verdict, gate, press):
    with frozen(gate):
        assert verdict([url(gate), url(press)], deadline_ms=SHORT_MS) == "OK\n"


@pytest.mark.parametrize(
    "step",
    [disconnect, respond(200, b"OK", {"Content-Length": "5"}), *(respond(status, b"<html>") for status in (502, 503, 504))],
    ids=["disconnect", "cut", "502", "503", "504"],
)
def test_a_failed_gateway_is_left_for_later_images_too(verdict, fake, press, step):
    first = fake(step)
    assert verdict([first.url, url(press)], SCRATCHED, GOOD) == "not OK: NOK\nOK\n"
    assert len(first.requests) == 1


def test_attempts_are_limited(verdict, fake):
    gateway = fake(respond(503, b"full"))
    assert verdict([closed_port(), gateway.url]).endswith("status 503: full\n")
    assert len(gateway.requests) == 3


@pytest.mark.parametrize("step", [hang, pytest.param(trickle, marks=pytest.mark.full)])
def test_the_deadline_covers_all_attempts(verdict, fake, step):
    gateway = fake(step)
    # On a busy machine, a short deadline can pass before the program has sent anything.
    for deadline_ms in [SHORT_MS // 2, SHORT_MS * 2, SHORT_MS * 8]:
        shown = verdict([gateway.url], deadline_ms=deadline_ms)
        assert shown.startswith("not OK: ") and shown.endswith("timed out\n")
        if gateway.requests:
            break
    timeouts = [int(request.headers["X-Request-Timeout-Ms"]) for request in gateway.requests]
    assert 0 < sum(timeouts) <= deadline_ms


@pytest.mark.full
def test_a_rate_limit_is_waited_for_at_the_same_gateway(verdict, fake, press, create_key):
    key = create_key(f"limited-{verdict.home.name}", "--rate", "1", "--burst", "1")
    first, second = fake(forward(press)), fake(disconnect)
    # Retries without the wait would use up the attempts before the limit admits a request.
    assert verdict([first.url, second.url], GOOD, GOOD, LINESIDE_KEY=key) == "OK\nOK\n"
    assert second.requests == []


@pytest.mark.parametrize("status", [429, pytest.param(503, marks=pytest.mark.full)])
def test_no_retry_comes_before_retry_after(verdict, fake, press, status):
    times = []
    retry = timed(forward(press), times)
    first, second = fake(timed(respond(status, b"", {"Retry-After": "1"}), times), retry), fake(retry)
    assert verdict([first.url, second.url]) == "OK\n"
    assert len(second.requests) == (0 if status == 429 else 1)
    # .NET's timers count in ticks of some milliseconds.
    assert times[1] - times[0] > 0.95


def test_a_wait_beyond_the_deadline_is_not_begun(verdict, fake):
    gateway = fake(respond(429, b"later", {"Retry-After": "3600"}))
    assert verdict([gateway.url]).endswith("status 429: later\n") and len(gateway.requests) == 1


@pytest.mark.parametrize("rest", [["5000"], ["0", GOOD], ["5s", GOOD]], ids=["no image", "zero", "unit"])
def test_wrong_arguments_show_the_usage(verdict, rest):
    done = verdict.run(closed_port(), "surface-defects", *rest)
    assert (done.returncode, done.stdout) == (2, "") and done.stderr.startswith("usage: ")
