"""The Helm chart on a real API server, and its pods in Podman."""

import contextlib
import json
import ssl
from functools import partial

import pytest
from control_plane import control_plane
from harness import TIMEOUT_S, fetch, request, wait_until
from harness.lan import ADDRESSES, Lan
from nodes import NAMES, Nodes
from podman import IMAGE, PACKAGES, SAMPLES, attempt, blocks, output, released

PREPARE, INSTALL, JOIN, CREATE_KEY, UPGRADE = blocks("K3s with Helm")
CHART = next(PACKAGES.glob("*.chart.tgz"))
# These two need K3s and a kubelet.
STAND_INS = """
k3s() { podman load --input "$4"; }
kubectl() {
    [ "$1" = exec ] || { command kubectl "$@"; return; }
    local name=${2#pod/}-lineside
    nsenter --net --target "$(podman inspect --format={{.State.Pid}} "$name")" podman exec "$name" "${@:4}"
}
"""
EXIT_CONFIGURATION = 78


@pytest.fixture(scope="module", autouse=True)
def kubernetes(tmp_path_factory):
    with control_plane(tmp_path_factory.mktemp("kubernetes")):
        yield


@pytest.fixture
def nodes(shell, tmp_path):
    with contextlib.ExitStack() as cleanup:
        nodes = Nodes(tmp_path, Lan(tmp_path, cleanup))
        nodes.start()
        cleanup.callback(nodes.stop)
        yield nodes


def test_a_cluster_is_installed_joined_and_upgraded_one_member_at_a_time(shell, nodes, tmp_path):
    shell(STAND_INS)
    for name in NAMES:
        shell(released(PREPARE).replace(" /var/", f" {name}/var/"))
    shell(released(INSTALL).replace("--set caHost=press", "--set caHost=press,minReadySeconds=3"))
    # The pod that took the CA host's place waited for its ports.
    assert nodes.events == [("press", "ready"), ("press", 0), ("press", "ready")]

    output("kubectl", "label", "node", "weld", "lineside=member")
    wait_until(lambda: ("weld", EXIT_CONFIGURATION) in nodes.events, lambda: str(nodes.events), 3 * TIMEOUT_S)
    authorities = [path.relative_to(tmp_path).parts[0] for path in tmp_path.glob("*/var/lib/lineside-pod/ca")]
    assert authorities == ["press"], "without a token, it must not create a second cluster"

    shell(f"{JOIN}kubectl rollout status daemonset/line-member")
    press = nodes.members()["press"]
    press.wait_until(lambda: press.alive().keys() == set(NAMES))
    identities = press.alive()
    press.lineside("models", "push", f"{SAMPLES}/models/surface-defects")
    nodes.members()["paint"].wait_for_verdict()

    output("kubectl", "delete", "secret", "lineside-tokens")
    (tmp_path / "plant.toml").write_text('gateway.deadline = "17s"\n')
    nodes.events.clear()
    shell(f"{PREPARE.splitlines()[0]}\n{UPGRADE}kubectl rollout status daemonset/line-member")
    order = [node for node, _ in nodes.events[::2]]
    assert sorted(order) == sorted(NAMES) and nodes.events == [(node, event) for node in order for event in [0, "ready"]]
    for member in nodes.members().values():
        described = member.inspect()
        assert (described["ImageName"], described["EffectiveCaps"] or []) == (IMAGE, [])
        assert described["HostConfig"]["ReadonlyRootfs"]
        assert '"17s"' in member.attempt("config", "show").stdout
        member.wait_until(lambda member=member: member.alive() == identities)
        member.wait_for_verdict()

    shell(CREATE_KEY)
    tls = ssl.create_default_context(cafile=tmp_path / "lineside-ca.pem")
    headers = {"X-Api-Key": (tmp_path / "mes.key").read_text().strip()}
    with nodes.lan.switch.network():
        for address in (f"{ADDRESSES[name]}:8080" for name in NAMES):
            wait_until(partial(fetch, address, "/v1/models", headers=headers, tls=tls))
            assert request(address, "GET", "/v1/models", tls=tls).status == 401


def pods(*values):
    """The pods of the chart's DaemonSets by their names, as the API server accepts them."""
    rendered = output("helm", "template", "other", CHART, *(f"--set={value}" for value in values))
    flags = ["--dry-run=server", "--validate=strict", "--filename=-", "--output=jsonpath={@}{'\\n'}"]
    objects = map(json.loads, output("kubectl", "create", *flags, input=rendered).splitlines())
    return {each["metadata"]["name"]: each["spec"]["template"]["spec"] for each in objects if each["kind"] == "DaemonSet"}


def container(*values):
    (described,) = pods(*values)["other-member"]["containers"]
    return described


def test_helm_accepts_the_chart_and_rejects_an_unknown_value():
    for values in [[], ["--set=caHost=north"]]:
        output("helm", "lint", "--strict", CHART, *values)
    wrong = attempt("helm", "template", CHART, "--set=caHots=north")
    assert wrong.returncode != 0 and "caHots" in wrong.stderr


def test_the_ca_host_runs_one_member_and_only_it_may_create_a_cluster():
    assert set(pods()) == {"other-member"}
    specs = pods("caHost=north", "nodeSelector.line=four")
    for name, operator in [("other-ca-host", "In"), ("other-member", "NotIn")]:
        assert specs[name]["nodeSelector"] == {"lineside": "member", "line": "four"}
        (term,) = specs[name]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"]
        assert term == {"matchFields": [{"key": "metadata.name", "operator": operator, "values": ["north"]}]}


def test_the_name_of_the_node_can_be_turned_off():
    assert not [word for word in container("nameFromNode=false")["args"] if word.startswith("--name")]


@pytest.mark.parametrize(
    ("value", "scheme"),
    [
        ("settings=[gateway]\ntls_only = true", "HTTPS"),
        ("settings=gateway.tls_only=true", "HTTPS"),
        ("settings=[gateway]\n#tls_only = true\ntls_only = false", "HTTP"),
        ("probeScheme=HTTPS", "HTTPS"),
    ],
)
def test_the_probes_use_https_where_gateways_reject_http(value, scheme):
    described = container(value)
    assert {described[f"{kind}Probe"]["httpGet"]["scheme"] for kind in ["startup", "liveness", "readiness"]} == {scheme}


@pytest.mark.parametrize(("port", "added"), [(502, ["NET_BIND_SERVICE"]), (5020, [])])
def test_only_a_privileged_modbus_port_adds_a_capability(port, added):
    described = container(f"modbusPorts={{{port}}}")
    assert (described["ports"][-1]["name"], described["ports"][-1]["containerPort"]) == (f"modbus-{port}", port)
    assert described["securityContext"]["capabilities"].get("add", []) == added
