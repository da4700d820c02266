"""A station that calls trigger, where no PLC chooses the active member."""

import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest
from cameras import PASSWORD, SECRET, USER
from harness import TIMEOUT_S
from harness.engineer import Engineer
from line import serves, verdict
from pair import MEMBERS, NAME, metric, other
from parts import RECIPES, Part
from records import Records

pytestmark = pytest.mark.full

TRIGGER = f"/v1/stations/{NAME}/trigger"


def start(pair, **keys):
    """Returns the active member and the standby."""
    pair.add_web_camera()
    pair.push("press", pair.table(**{"deadline": "20s", **keys}))
    active = pair.settle()
    return pair.members[active], pair.members[other(active)]


def triggers(pair, at):
    return pair.station(at).get("counts", {}).get("triggers")


def can_inspect(pair, name, model):
    """A probe. It says nothing about whether the member may."""
    row = pair.station(name)
    return serves(pair.members[name], name, [model]) and row.get("model") == model and row.get("camera", {}).get("up")


def inspect(pair, gateway, number, recipe=1, headers=None):
    """One call, which has to give the right verdict."""
    part = Part(number, is_bad=number % 2 == 1)
    pair.show(part)
    response = gateway.post(TRIGGER, {"part": number}, headers)
    assert response.status == 200, response
    assert verdict(response.json()) == part.verdict_by(recipe)


def test_calls_during_a_switch_all_get_their_verdicts_and_are_one_list_of_parts(pair):
    active, standby = start(pair, record=True)
    inspect(pair, standby, 0)
    count = 1
    with ThreadPoolExecutor(1) as threads:
        switched = threads.submit(pair.switch, active.name)
        while not switched.done():
            inspect(pair, [active, standby][count % 2], count)
            count += 1
        switched.result()
    inspect(pair, active, count)

    pair.wait_until(lambda: [triggers(pair, at) for at in MEMBERS] == [count + 1] * 2)
    with pair.lan.inside("press"):
        records = Records.with_new_key(pair.press).wait_for(count + 1, station=NAME)
    members = {int(record["part"]): record["member"] for record in records}
    assert (len(members), members[0], members[count]) == (count + 1, active.name, standby.name)
    assert f"switched to {standby.name}" in active.run("certs", "audit").stdout
    pair.wait_until(lambda: f"took over, since {active.name} handed over" in standby.run("certs", "audit").stdout)


def test_a_call_that_may_have_run_is_not_repeated_at_the_standby(pair):
    active, standby = start(pair, camera_delay="15s", deadline="30s")
    with ThreadPoolExecutor(1) as threads:
        response = threads.submit(standby.post, TRIGGER, {})
        pair.wait_until(lambda: triggers(pair, active.name))
        active.kill()
        assert response.result().status == 502
    pair.wait_until(lambda: pair.active(standby.name) == standby.name)


def test_a_standby_that_was_not_in_contact_until_the_failure_waits_for_a_confirmation(pair):
    active, standby = start(pair, deadline="4s")
    standby.kill()
    active.kill()
    standby.start()
    pair.wait_until(lambda: can_inspect(pair, standby.name, "reader"))
    assert standby.post(TRIGGER, {}).status == 503
    assert pair.active(standby.name) is None
    assert "--force" in standby.run("stations").stdout
    assert standby.run("stations", "switch", NAME, "--to", standby.name).returncode == 1

    standby.command("stations", "switch", NAME, "--force")
    inspect(pair, standby, 1)


def test_a_change_needs_both_members_or_a_confirmation(pair):
    start(pair)
    pair.press.command("models", "push", pair.home / "models/other", "--name", "reader", "--canary", "50")
    pair.settle()
    with pair.without_peer("press"):
        pair.wait_until_down("weld")
        rejected = pair.press.run("rollout", "abort", "reader")
        assert rejected.returncode and "weld does not respond" in rejected.stderr, rejected
    pair.settle()
    pair.press.command("rollout", "abort", "reader")
    pair.settle()
    with pair.killed("weld"):
        pair.wait_until_down("weld")
        rejected = pair.try_push(pair.table(model="other"))
        assert rejected.returncode and "weld does not respond" in rejected.stderr, rejected
        inspect(pair, pair.press, 1)

        pair.press.command("stations", "switch", NAME, "--force")
        pair.push("press", pair.table(model="other"))
        pair.wait_until(lambda: can_inspect(pair, "press", "other"))
        inspect(pair, pair.press, 2, recipe=2)
    assert pair.settle() == "press"
    pair.switch("press")
    inspect(pair, pair.weld, 3, recipe=2)


def test_the_standby_has_the_camera_s_password_and_needs_no_ca_host(pair):
    pair.add_web_camera(login="")
    settings = {"name": NAME, "member": "press", "standby": "weld", "model": "reader", "deadline": "20s"}
    with pair.lan.inside("press"):
        Engineer(pair.press).apply(
            settings | {"camera": pair.camera["url"], "camera_user": USER, "camera_delay": "0s"}, password=PASSWORD
        )
    pair.settle()
    pair.press.kill()
    pair.wait_until(lambda: pair.active("weld") == "weld")
    inspect(pair, pair.weld, 1)
    assert all(SECRET not in member.log_file.read_text() for member in [pair.press, pair.weld])


def test_an_apply_that_fails_leaves_the_password_as_it_was(pair):
    def secrets():
        return {file.name: file.read_bytes() for file in (pair.press.data_dir / "secrets").iterdir()}

    pair.add_web_camera(login="")
    settings = {"name": NAME, "member": "press", "standby": "weld", "model": "reader", "deadline": "20s"}
    settings |= {"camera": pair.camera["url"], "camera_user": USER, "camera_delay": "0s"}
    with pair.lan.inside("press"):
        engineer = Engineer(pair.press)
        engineer.apply(settings, password=PASSWORD)
        pair.settle()
        before, revision = secrets(), engineer.call("stations.settings", station=NAME)["revision"]
        # It takes no file, which shows only after press has got its own.
        (folder := pair.weld.data_dir / "secrets").rename(aside := folder.with_name("aside"))
        folder.touch()
        change = {"settings": settings | {"camera_user": "other"}, "revision": revision, "password": "another"}
        assert "cannot be written" in engineer.error("stations.apply", **change)
        folder.unlink()
        aside.rename(folder)
    assert secrets() == before
    inspect(pair, pair.members[pair.settle()], 1)


def test_the_loss_of_the_first_machine_during_an_apply_leaves_one_recipe_on_both(pair):
    pair.add_web_camera(login="")
    pair.press.command("certs", "add-host", "weld")
    key = pair.press.command("keys", "create", "--name", "anna", "--role", "engineer")["key"]
    settings = {"name": NAME, "member": "press", "standby": "weld", "model": "reader", "deadline": "20s"}
    settings |= {"camera": pair.camera["url"], "camera_user": USER, "camera_delay": "0s"}
    with pair.lan.inside("weld"), ThreadPoolExecutor(1) as threads:
        engineer = Engineer(pair.weld, key)
        engineer.apply(settings, password=PASSWORD)
        pair.settle()
        pair.press.command("stations", "switch", NAME, "--to", "press")
        revision = engineer.call("stations.settings", station=NAME)["revision"]
        change = {"settings": settings | {"model": "other"}, "revision": revision, "accept": True}
        pair.wait_until(lambda: not engineer.call("stations.review", **change)["running"])

        applied = threads.submit(engineer.rpc, "stations.apply", **change)
        pair.wait_until(lambda: applied.done() or pair.station("press").get("model") == "other")
        with pair.killed("press"):
            response = applied.result()

    [model] = pair.wait_until(lambda: len(models := {pair.station(at).get("model") for at in MEMBERS}) == 1 and models)
    assert model == "other" or "error" in response, response
    for number in range(2):
        pair.wait_until(lambda: can_inspect(pair, pair.settle(), model))
        active = pair.members[pair.settle()]
        inspect(pair, active, number, recipe=2 if model == "other" else 1)
        pair.switch(active.name)


def test_an_undone_change_stays_undone_after_a_takeover_with_required_keys_and_rate_limits(pair):
    press, weld, numbers, burst = pair.press, pair.weld, itertools.count(), 20
    line, stranger = {"X-Api-Key": press.command("keys", "create", "--name", "line")["key"]}, {"X-Api-Key": "none"}
    # The probes have a rate of their own.
    operator = press.command("keys", "create", "--name", "bert", "--role", "operator", "--rate", "1000")
    press.api_key = weld.api_key = operator["key"]
    # No quota refills during the test. The model's would allow one part, if it applied to a station.
    pair.push("press", f'[gateway]\nkeys = "required"\nburst = {burst}\nrate_per_second = 0.001\nmodel_rate_per_second = 0.001')
    pair.wait_until(lambda: all(gateway.post(TRIGGER, {}, stranger).status == 401 for gateway in [press, weld]))
    start(pair)
    press.command("stations", "switch", NAME, "--to", "press")

    def inspect_at_both(recipe):
        pair.wait_until(lambda: can_inspect(pair, "press", RECIPES[recipe]))
        assert pair.settle() == "press"
        # The list has the active member's view. The standby must have heard of the change, too.
        pair.wait_until(lambda: metric(weld, "standby_ready") == [1])
        for gateway in [press, press, weld, weld]:
            inspect(pair, gateway, next(numbers), recipe, line)

    inspect_at_both(1)
    pair.push("press", pair.table(deadline="20s", model="other"))
    inspect_at_both(2)
    press.command("config", "undo", timeout=3 * TIMEOUT_S)
    inspect_at_both(1)

    # It is the CA host, too. The first call waits for the takeover.
    pair.lan.plug("press", False)
    press.kill()
    # Only the six calls at weld have used its quota, and no push has refilled it.
    for _ in range(burst - 6):
        inspect(pair, weld, next(numbers), 1, line)
    assert [weld.post(TRIGGER, {}, key).status for key in [line, stranger]] == [429, 401]
    inspect(pair, weld, next(numbers))
    pair.wait_until(lambda: pair.active("weld") == "weld")
