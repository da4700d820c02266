"""The image under runc. Compose and Helm render their files, and runc runs what they say: no engine or cluster does."""

import contextlib
import functools
import json
import os
import pathlib
import subprocess
import time
from typing import Any

import pytest
import yaml
from engine import Container, Engine, output
from harness import fetch

PACKAGES = pathlib.Path(os.environ["PACKAGES"])
SAMPLES = "/usr/share/lineside/samples"
VERDICT_WITHIN_S = 60
PROBES = ["startupProbe", "livenessProbe", "readinessProbe"]


def package(pattern: str) -> pathlib.Path:
    return next(PACKAGES.glob(pattern))


def compose(**variables: str) -> Any:
    file = package("*.compose.yaml")
    return json.loads(output("docker-compose", "--file", file, "config", "--format=json", env=os.environ | variables))


def chart(*values: str) -> dict[str, Any]:
    """The objects that the chart makes, by their names."""
    rendered = output("helm", "template", "line", package("*.chart.tgz"), *(f"--set={value}" for value in values))
    return {each["metadata"]["name"]: each for each in yaml.safe_load_all(rendered) if each}


def image_name() -> str:
    index = json.loads(output("tar", "--extract", "--to-stdout", "--file", package("*.image.tar"), "index.json"))
    return str(index["manifests"][0]["annotations"]["io.containerd.image.name"])


@pytest.fixture(scope="module")
def engine(tmp_path_factory: pytest.TempPathFactory) -> Engine:
    subnet = compose()["networks"]["line"]["ipam"]["config"][0]["subnet"]
    return Engine(package("*.image.tar"), tmp_path_factory.mktemp("engine"), subnet)


def assert_verdict(container: Container) -> None:
    container.wait_until(lambda: fetch(container.http, "/v2/models/surface-defects/ready"), VERDICT_WITHIN_S)
    assert "verdict: NOK\n" in container.lineside("infer", "surface-defects", f"{SAMPLES}/images/scratch-00.png")


def test_the_image_gives_a_verdict_and_keeps_its_identity(engine: Engine) -> None:
    arguments = [*engine.config["Cmd"], "--models", f"{SAMPLES}/models"]
    began = time.monotonic()
    with Container(engine, "alone", str(engine.subnet[2]), arguments) as alone:
        assert_verdict(alone)
        assert time.monotonic() - began < VERDICT_WITHIN_S
        process = json.loads(output("runc", "state", alone.id))["pid"]
        assert pathlib.Path(f"/proc/{process}").stat().st_uid == 65532

        alone.signal("STOP")
        assert not alone.is_ready()
        alone.signal("CONT")

        identity = alone.lineside("certs", "show")
        assert alone.stop() == 0
        assert alone.start().lineside("certs", "show") == identity


def test_the_health_check_asks_this_member_whatever_its_settings(engine: Engine, tmp_path: pathlib.Path) -> None:
    seed, address = str(engine.subnet[3]), str(engine.subnet[4])
    tmp_path.chmod(0o755)
    tmp_path.joinpath("lineside.toml").write_text(f'member.seeds = ["{seed}"]\ngateway.keys = "required"\n')
    with Container(engine, "seed", seed, ["up"]) as first:
        token = first.lineside("token", "create").split()[-1]
        moved = Container(engine, "moved", address, ["up", f"--join={token}", f"--listen={address}:7500"])
        moved.mounts["/etc/lineside"] = tmp_path
        with moved:
            moved.signal("STOP")
            assert not moved.is_ready(), "the seed must not respond in its place"
            moved.signal("CONT")


def test_the_members_of_the_compose_file_join_and_fail_over(engine: Engine) -> None:
    def service(name: str, **variables: str) -> Container:
        described = compose(**variables)["services"][name]
        assert described["image"] == image_name()
        return Container(engine, described["hostname"], described["networks"]["line"]["ipv4_address"], described["command"])

    with contextlib.ExitStack() as running:
        press = running.enter_context(service("press"))
        tokens = {name: press.lineside("token", "create").split()[-1] for name in ["WELD_TOKEN", "PAINT_TOKEN"]}
        weld, paint = (running.enter_context(service(name, **tokens)) for name in ["weld", "paint"])
        press.wait_until(lambda: press.alive() == {"press", "weld", "paint"})
        press.lineside("models", "push", f"{SAMPLES}/models/surface-defects")
        assert_verdict(paint)

        # A later start has no token.
        weld.stop()
        weld.arguments = compose()["services"]["weld"]["command"]
        weld.start().wait_until(lambda: weld.alive() == {"press", "weld", "paint"})

        press.signal("KILL")
        press.close()
        weld.wait_until(lambda: weld.alive() == {"weld", "paint"})
        assert weld.is_ready(), "another member's failure is not its own"
        assert_verdict(weld)


def test_helm_accepts_the_chart_and_rejects_an_unknown_value() -> None:
    for values in [[], ["--set=caHost=north"]]:
        output("helm", "lint", "--strict", package("*.chart.tgz"), *values)
    wrong = subprocess.run(["helm", "template", package("*.chart.tgz"), "--set=caHots=north"], capture_output=True, text=True)
    assert wrong.returncode != 0 and "caHots" in wrong.stderr


def test_the_ca_host_runs_one_member_and_only_it_may_create_a_cluster() -> None:
    assert set(chart()) == {"line", "line-member"}
    objects = chart("caHost=north", "nodeSelector.line=four")
    for name, operator in [("line-ca-host", "In"), ("line-member", "NotIn")]:
        spec = objects[name]["spec"]["template"]["spec"]
        assert objects[name]["kind"] == "DaemonSet" and spec["hostNetwork"]
        assert spec["nodeSelector"] == {"lineside": "member", "line": "four"}
        (term,) = spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"]
        assert term == {"matchFields": [{"key": "metadata.name", "operator": operator, "values": ["north"]}]}


def test_a_member_has_the_name_of_its_node_unless_that_is_turned_off() -> None:
    for values, is_named in [([], True), (["nameFromNode=false"], False)]:
        (container,) = chart(*values)["line-member"]["spec"]["template"]["spec"]["containers"]
        assert ("--name=$(NODE_NAME)" in container["args"]) == is_named


@pytest.mark.parametrize(
    ("value", "scheme"),
    [
        ("settings=[gateway]\ntls_only = true", "HTTPS"),
        ("settings=gateway.tls_only=true", "HTTPS"),
        ("settings=[gateway]\n#tls_only = true\ntls_only = false", "HTTP"),
        ("probeScheme=HTTPS", "HTTPS"),
    ],
)
def test_the_probes_use_https_where_gateways_reject_http(value: str, scheme: str) -> None:
    (described,) = chart(value)["line-member"]["spec"]["template"]["spec"]["containers"]
    assert [described[probe]["httpGet"]["scheme"] for probe in PROBES] == [scheme] * 3


@pytest.mark.parametrize(("port", "capabilities"), [(502, ["NET_BIND_SERVICE"]), (5020, [])])
def test_only_a_privileged_modbus_port_adds_a_capability(port: int, capabilities: list[str]) -> None:
    (described,) = chart(f"modbusPorts={{{port}}}")["line-member"]["spec"]["template"]["spec"]["containers"]
    assert described["ports"][-1] == {"name": f"modbus-{port}", "containerPort": port}
    assert described["securityContext"]["capabilities"] == {"drop": ["ALL"], "add": capabilities}


def pod(engine: Engine, spec: Any, node: str, address: str, volumes: dict[str, pathlib.Path]) -> Container:
    """What a kubelet makes of a pod's arguments, variables and mounts."""
    (described,) = spec["containers"]
    assert described["image"] == image_name()
    container = Container(engine, node, address, [word.replace("$(NODE_NAME)", node) for word in described["args"]])
    fields = {"spec.nodeName": node, "status.hostIP": address}
    container.variables = [f"{each['name']}={fields[each['valueFrom']['fieldRef']['fieldPath']]}" for each in described["env"]]
    paths = {each["name"]: each["mountPath"] for each in described["volumeMounts"]}
    container.mounts |= {paths[name]: directory for name, directory in volumes.items()}
    return container


def test_the_pods_of_the_chart_join_with_tokens_from_the_secret(engine: Engine, tmp_path: pathlib.Path) -> None:
    objects = chart("caHost=north", 'settings=gateway.deadline = "17s"')
    volumes = {name: tmp_path / name for name in ["settings", "tokens"]}
    for directory in volumes.values():
        directory.mkdir()
    for name, text in objects["line"]["data"].items():
        volumes["settings"].joinpath(name).write_text(text)
    ca_host, member = (objects[name]["spec"]["template"]["spec"] for name in ["line-ca-host", "line-member"])

    with pod(engine, ca_host, "north", str(engine.subnet[21]), volumes) as north:
        assert '"17s"' in north.lineside("config", "show")
        # With caHost emptied, it starts like the others, without a token, and stays the CA host.
        north.stop()
        (described,) = chart("caHost=")["line-member"]["spec"]["template"]["spec"]["containers"]
        north.arguments = [word.replace("$(NODE_NAME)", "north") for word in described["args"]]
        north.start()

        south = pod(engine, member, "south", str(engine.subnet[22]), volumes)
        # Without its token, it must not create a second cluster.
        assert subprocess.run(south.command_line(), capture_output=True, timeout=60).returncode == 78

        token = volumes["tokens"] / "south"
        token.write_text(north.lineside("token", "create"))
        with south:
            north.wait_until(lambda: north.alive() == {"north", "south"})
            south.stop()
            token.unlink()
            south.start().wait_until(lambda: south.alive() == {"north", "south"})
            for probe in PROBES:
                path = member["containers"][0][probe]["httpGet"]["path"]
                south.wait_until(functools.partial(fetch, south.http, path))
