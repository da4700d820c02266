"""The Windows client against Linux members."""

from contextlib import contextmanager
from itertools import pairwise
from typing import NamedTuple

import pytest
from harness import TIMEOUT_S, Cluster
from wine import BUILD, Program, example, windows_path

MODELS = ["add", "slow-add", "talk"]
# A client renews after 12 to 15 s.
SHORT_LIVED = {"LINESIDE__CERTS__CLIENT_LIFETIME": "30s"}


class Call(NamedTuple):
    """A line of `caller`."""

    sum: str
    node: str
    attempts: str
    expiry: str


@contextmanager
def started(home, names, settings=None):
    with Cluster(home, MODELS, settings) as cluster:
        for name in names:
            cluster.add(name)
        cluster.wait_until(lambda: all(cluster.serving(model) == set(names) for model in MODELS), 3 * TIMEOUT_S)
        yield cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with started(tmp_path_factory.mktemp("cluster"), ["press"]) as cluster:
        yield cluster


@pytest.fixture
def identity(tmp_path):
    # As in ProgramData, what is created here would inherit access for everyone.
    tmp_path.chmod(0o755)
    return tmp_path / "Präge presse/identity"


def create_token(cluster):
    return cluster.founder.command("token", "create", "--role", "client")["token"]


def address(member):
    return dict(pairwise(member.arguments))["--listen"]


def caller(wine, log_file, token, identity):
    return Program(wine, log_file, example("caller"), token, windows_path(identity), "calls")


def calls(program):
    program.assert_no_crash()
    lines = program.lines()
    assert all(line.startswith("3 ") for line in lines), program.logs()
    return [Call(*line.split()) for line in lines]


def wait_for_calls(program):
    goal = len(calls(program)) + 30
    program.wait_until(lambda: len(calls(program)) >= goal)


def wait_for_renewals(program, count):
    program.wait_until(lambda: len({call.expiry for call in calls(program)}) > count, 3 * TIMEOUT_S)
    wait_for_calls(program)


def kill_and_wait_for_failover(member, program):
    before = len(calls(program))
    member.kill()
    program.wait_until(lambda: any(call.attempts != "1" for call in calls(program)[before:]))
    wait_for_calls(program)


def assert_joins(wine, token, identity):
    output = wine.output(example("join"), token, windows_path(identity))
    assert output.endswith("sum = [3.0]\n"), output


def test_examples_work_with_a_kept_identity(wine, cluster, identity):
    token = create_token(cluster)
    assert_joins(wine, token, identity)
    certificate = (identity / "cert.pem").read_bytes()
    assert_joins(wine, token, identity)
    assert (identity / "cert.pem").read_bytes() == certificate

    arguments = [windows_path(identity), address(cluster.founder)]
    for name, expected in [
        ("infer", ["sum = [4.0, 6.0]\n"]),
        ("many_in_flight", ["total = 5050\n", "answered 100\n"]),
        ("deadline_and_cancel", ["late: ", "cancelled\n", "sum = [3.0]\n"]),
        ("members_and_models", ["member press ", "model add 1 READY", "ready true\n"]),
        ("notify", ["sent\ntaken\n"]),
    ]:
        output = wine.output(example(name), *arguments)
        assert all(part in output for part in expected), output


def test_watch_reports_a_change(wine, tmp_path, identity):
    with started(tmp_path, ["press"]) as cluster:
        assert_joins(wine, create_token(cluster), identity)
        # The example ends at the first change of any kind, so this checks only that a second list arrives.
        command = [example("watch_members"), windows_path(identity), address(cluster.founder)]
        watcher = Program(wine, tmp_path / "watch.log", *command).spawn()
        try:
            cluster.wait_until(watcher.lines)
            cluster.add("weld")
            assert watcher.popen and watcher.popen.wait(TIMEOUT_S) == 0, watcher.logs()
        finally:
            watcher.close()
        first, second = watcher.lines()
        assert first == "1 members: press" and " members: " in second and "press" in second


@pytest.mark.parametrize(
    ("mode", "expected"),
    [
        ("large", f"{2 * sum(number % 65536 for number in range(300_000))}\n"),
        ("stream", "~~~~~\nvwxyz\n"),
        ("deadline", "[3.0]\nlate\n[3.0]\n"),
    ],
    ids=["large", "stream", "deadline"],
)
def test_call(wine, cluster, identity, mode, expected):
    assert wine.output(example("caller"), create_token(cluster), windows_path(identity), mode) == expected


def test_key_is_private_and_an_open_one_is_rejected(wine, cluster, identity):
    """Wine stores an ACL as a mode, whose last digit is the access of everyone."""
    token = create_token(cluster)
    assert_joins(wine, token, identity)
    assert [path.stat().st_mode & 0o007 for path in (identity, identity / "key.pem")] == [0, 0]

    (identity / "key.pem").chmod(0o644)
    done = wine.run(example("join"), token, windows_path(identity))
    assert done.returncode != 0 and "SecretReadable" in done.stderr, done.stderr


def test_no_call_fails_while_a_node_and_then_the_member_of_the_token_are_killed(wine, tmp_path, identity):
    with started(tmp_path, ["press", "weld", "paint"]) as cluster:
        token = create_token(cluster)
        with caller(wine, tmp_path / "first.log", token, identity) as program:
            program.wait_until(lambda: len({call.node for call in calls(program)}) == 3)
            for name in ("paint", "press"):
                kill_and_wait_for_failover(cluster[name], program)
        # Only the stored addresses lead to the last member.
        with caller(wine, tmp_path / "second.log", token, identity) as program:
            wait_for_calls(program)


def test_two_programs_share_an_identity_through_renewals(wine, tmp_path, identity):
    with started(tmp_path, ["press"], SHORT_LIVED) as cluster:
        token = create_token(cluster)
        with (
            caller(wine, tmp_path / "first.log", token, identity) as first,
            caller(wine, tmp_path / "second.log", token, identity) as second,
        ):
            certificate = (identity / "cert.pem").read_bytes()
            for program in (first, second):
                wait_for_renewals(program, 2)
            first.wait_until(lambda: (identity / "cert.pem").read_bytes() != certificate)
        assert_joins(wine, token, identity)
        assert (identity / "key.pem").stat().st_mode & 0o007 == 0


def test_renewal_waits_for_a_scanner_that_holds_the_certificate(wine, tmp_path, identity):
    certificate, next_key = identity / "cert.pem", identity / "key.next.pem"
    with started(tmp_path, ["press"], SHORT_LIVED) as cluster:
        token = create_token(cluster)
        with caller(wine, tmp_path / "caller.log", token, identity) as program:
            with wine.popen(BUILD / "scanner.exe", windows_path(certificate)) as scanner:
                assert scanner.stdout.readline() == "held\n"
                old_certificate = certificate.read_bytes()
                # The new certificate is written, and cannot take the place of the old one.
                program.wait_until(lambda: next_key.exists() and list(identity.glob("cert.pem.*.tmp")))
                wait_for_calls(program)
                assert certificate.read_bytes() == old_certificate
            program.wait_until(lambda: certificate.read_bytes() != old_certificate and not next_key.exists())
        assert_joins(wine, token, identity)
