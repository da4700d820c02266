"""Rights that no wildcard gives, and keys that create and revoke keys."""

import pytest
from users import User

NAMED = {"records", "records.correct", "keys.manage", "jobs.all", "logs.read"}


def test_neither_a_wildcard_nor_loopback_gives_an_operator_s_rights(press, with_key, operator):
    assert set(operator.call("auth.whoami")["may"]) >= NAMED
    for user in (User(press), with_key("wild", "--method", "*"), with_key("near", "--method", "*s")):
        assert not NAMED & set(user.call("auth.whoami")["may"])
        assert user.send("GET", "/v1/records").status == 403
        for method in ("records.search", "records.correct", "keys.list", "keys.create", "samples.install", "models.rollback"):
            user.error(method)
    assert User(press).call("auth.whoami")["logged_in"] is False
    assert operator.call("records.search")["records"] == []
    with_key("reader", "--method", "records").error("records.correct")


def test_a_key_is_created_listed_and_revoked_at_the_ca_host(cluster, press, gate, operator):
    for method, params in [("keys.list", {}), ("keys.create", {"name": "x"}), ("keys.revoke", {"id": "0" * 16})]:
        assert f"press at {press.http}" in operator.at(gate).error(method, **params)
    made = operator.call("keys.create", name="press-7", models=["surface-*"])
    camera = User(press, made["key"])
    assert camera.call("auth.whoami")["may"] == ["infer", "models.list", "models.get"]
    cluster.wait_until(camera.at(gate).is_known)
    listed = next(key for key in operator.call("keys.list")["keys"] if key["id"] == made["id"])
    assert [listed.pop(field) for field in ["role", "revocable", "why_not_revocable"]] == ["client", True, None]
    assert [listed.pop(field) for field in ["updatable", "why_not_updatable"]] == [True, None]
    assert listed in press.command("keys", "list")
    assert listed["expires"] == made["expires"] == operator.call("auth.whoami")["expires"]
    operator.call("keys.revoke", id=made["id"])
    assert not camera.is_known()
    cluster.wait_until(lambda: not camera.at(gate).is_known())
    audit = [line for line in (press.data_dir / "ca/audit.jsonl").read_text().splitlines() if made["id"] in line]
    assert len(audit) == 2 and all("API key anna" in line for line in audit)


@pytest.fixture(scope="module")
def narrow(with_key):
    return with_key("ben", "--role", "operator", "--model", "weld-*", "--rate", "500", "--local-only", "--expires", "1h")


@pytest.mark.parametrize(
    "params,reason",
    [
        ({"methods": ["tokens.create"]}, "may not call"),
        ({"methods": ["*"]}, "may not call"),
        ({"models": ["*"]}, "may not use"),
        ({"models": ["weld-1", "weld*"]}, "may not use"),
        ({"local_only": False}, "local-only"),
        ({"priority": "high"}, "priority"),
        ({"rate": 501}, "rate of 500"),
        ({"burst": 501}, "burst of 500"),
        ({"expires_in_s": 3601}, "must expire"),
        ({"expires_in_s": 2**64 - 1}, "must expire"),
    ],
)
def test_a_key_creates_none_that_can_do_more(narrow, params, reason):
    assert reason in narrow.error("keys.create", name="more", **params)


@pytest.mark.parametrize(
    "params", [{"model": ["weld-1"]}, {"role": "admin"}, {"role": "client", "methods": ["infer"]}, {"models": []}, {"rate": 0}]
)
def test_a_request_that_is_not_understood_creates_no_key(narrow, params):
    narrow.error("keys.create", "INVALID_PARAMS", name="odd", **params)


def test_a_new_key_inherits_the_bounds_and_stronger_keys_are_safe(press, narrow, operator):
    made = narrow.call("keys.create", name="deputy", role="operator")
    row = next(key for key in press.command("keys", "list") if key["id"] == made["id"])
    ends = narrow.call("auth.whoami")["expires"]
    assert (row["models"], row["rate"], row["local_only"], row["expires"]) == (["weld-*"], 500, True, ends)
    stronger = {
        "remote": ["--rate=1", "--expires=1m"],
        "fast": ["--local-only", "--expires=1m"],
        "lasting": ["--local-only", "--rate=1"],
        "urgent": ["--local-only", "--rate=1", "--expires=1m", "--priority=high"],
    }
    for name, flags in stronger.items():
        narrow.error("keys.revoke", id=press.command("keys", "create", "--name", name, "--model", "weld-1", *flags)["id"])
    narrow.error("keys.revoke", "INVALID_PARAMS", id=operator.call("auth.whoami")["id"])
    keys = narrow.call("keys.list")["keys"]
    assert {key["name"]: key["revocable"] for key in keys} == {"ben": True, "deputy": True} | dict.fromkeys(stronger, False)


def test_an_operator_sees_all_jobs_at_every_gateway(press, gate, operator, with_key, samples):
    def submit(user):
        return user.call("jobs.submit", model="surface-defects", input={})["id"]

    def seen(user):
        return {job["id"] for job in user.call("jobs.list")["results"]}

    client, scoped = with_key("mes"), with_key("cleo", "--role", "operator", "--model", "part-*")
    anonymous, own = submit(User(press)), submit(client.at(gate))
    assert seen(operator) == seen(operator.at(gate)) == {anonymous, own}
    assert operator.call("jobs.get", id=own)["id"] == own
    assert (seen(client), seen(scoped)) == ({own}, set())
    assert "jobs.all" not in scoped.call("auth.whoami")["may"]
