"""What a machine's loss would cost, and what is said once it is lost."""

import contextlib
import json
import shutil

from harness import Member, free_port
from line import PROGRAM, station

RECORDING = {"LINESIDE__RECORDS__MODELS": "reader"}


def member(home, name, founder=None, settings=RECORDING, **options):
    role = "gateway" if founder else "up"
    settings = {"LINESIDE__MEMBER__PRESET": "fast", **settings}
    new = Member(home, name, role=role, binary=PROGRAM, settings=settings, detecting=True, **options)
    new.join_token = founder and founder.command("token", "create", "--role", role)["token"]
    return new


def status(at, *flags):
    return json.loads(at.run("status", "--json", *flags).stdout or "{}")


def messages(at, about):
    return [one["message"] for one in status(at).get("diagnostics", []) if one["about"] == about]


def is_complete(at):
    return at.run("records").returncode == 0


def wait_until_noted(at, name):
    file = at.data_dir / "state/record-gateways.json"
    at.wait_until(lambda: file.exists() and name in file.read_text())


def test_a_station_is_named_before_it_is_taken_away(models, tmp_path):
    def kinds():
        machines = status(press, "--redundancy").get("redundancy", [])
        return {one["name"]: {loss["kind"] for loss in one["losses"]} for one in machines}

    def push(text, *flags):
        (tmp_path / "pushed.toml").write_text(text)
        done = press.run("config", "push", tmp_path / "pushed.toml", *flags)
        assert done.returncode == 0, done.stderr
        return done.stderr

    with member(tmp_path, "press", settings={}, models=models) as press:
        press.wait_until(lambda: kinds() == {"press": {"model", "gateway", "authority"}})
        press.wait_until(lambda: press.run("status", "--redundancy").returncode == 0)
        with member(tmp_path, "line", press, settings={}):
            press.wait_until(lambda: kinds().get("line") == set())
            assert "eye" not in push(station("eye", f"http://127.0.0.1:{free_port()}/", record=True))
            press.wait_until(lambda: kinds() == {"press": {"model", "authority"}, "line": {"station", "records"}})
            press.wait_until(lambda: "station eye" in push('[[stations]]\nname = "eye"\nremove = true\n', "--check"))
            drained = press.run("drain", "line")
            assert drained.returncode == 0 and "without line, the cluster lacks station eye" in drained.stderr


def test_lost_records_are_missed_everywhere_until_the_loss_is_accepted(tmp_path):
    with contextlib.ExitStack() as stack:
        # It records nothing itself, and knows of the keeper all the same.
        press = stack.enter_context(member(tmp_path, "press", settings={}))
        with member(tmp_path, "weld", press) as weld:
            wait_until_noted(press, "weld")
            assert press.run("records", "accept-loss", "weld").returncode == 1
            weld.kill()
        press.wait_until(lambda: any("is down" in message for message in messages(press, "machine")))
        paint = stack.enter_context(member(tmp_path, "paint", press))
        paint.wait_until(lambda: any("weld" in message for message in messages(paint, "machine")))
        press.command("certs", "revoke", "weld")
        press.stop()
        press.start()
        for one in [press, paint]:
            one.wait_until(lambda one=one: str(messages(one, "missing_records")).count("the records of weld") == 1)
            one.wait_until(lambda one=one: one.run("records", "export", "csv").returncode == 3)
        paint.command("records", "accept-loss", "weld")
        press.wait_until(lambda: is_complete(press) and is_complete(paint) and not messages(press, "missing_records"))


def test_only_the_records_themselves_close_the_gap(tmp_path):
    with member(tmp_path, "press") as press:
        with member(tmp_path, "weld", press) as old:
            wait_until_noted(press, "weld")
            assert "without weld, the cluster lacks its records" in press.run("certs", "revoke", "weld").stderr
            old.kill()
        kept = shutil.move(old.data_dir / "records", tmp_path / "kept")
        shutil.rmtree(old.data_dir)
        with member(tmp_path, "weld", press) as new:
            new.wait_until(lambda: messages(new, "missing_records") and new.run("records").returncode == 3)
            new.stop()
            shutil.rmtree(new.data_dir / "records")
            shutil.move(kept, new.data_dir / "records")
            new.start()
            press.wait_until(lambda: is_complete(press) and not messages(press, "missing_records"))


def test_two_members_that_exchange_their_addresses_meet_again(tmp_path):
    def are_together():
        return all(one.rpc("cluster.status").get("alive") == 2 for one in both)

    with member(tmp_path, "press", settings={}) as press, member(tmp_path, "weld", press, settings={}) as weld:
        both = [press, weld]
        press.wait_until(are_together)
        for one in both:
            one.stop()
        at = press.arguments.index("--listen") + 1
        press.arguments[at], weld.arguments[at] = weld.arguments[at], press.arguments[at]
        for one in both:
            one.start()
        press.wait_until(are_together)
