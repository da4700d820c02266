"""Settings that are rejected, and changes that a standby misses."""

import shutil

import pytest
from cameras import PASSWORD, USER
from pair import NAME

pytestmark = pytest.mark.full


def assert_rejected(pair, table, *words):
    done = pair.try_push(table)
    assert done.returncode and all(word in done.stderr for word in words), done
    assert not pair.station("press")


def test_what_cannot_fail_over_or_lacks_something_is_rejected_by_name(pair):
    pair.add_web_camera(login="")
    one_address = {"kind": "modbus-server", "listen": "10.0.0.7:5020", "allow": ["10.0.0.9"]}
    overlapping = {"kind": "modbus-client", "address": "10.0.0.9:502", "standby_base": 10}
    cases: list[tuple[dict, str]] = [
        ({"standby": "press"}, "must name another member"),
        ({"standby": "nobody"}, "no member is called nobody"),
        ({"camera": {"url": "/dev/video0"}}, "USB camera"),
        ({"trigger": {"kind": "timer", "interval": "1s"}}, "a timer"),
        ({"trigger": one_address}, "that only one machine has"),
        ({"trigger": overlapping}, "standby_base"),
    ]
    for keys, words in cases:
        assert_rejected(pair, pair.table(**keys), words)

    # Only a member's own file can have a command.
    (file := pair.home / "own.toml").write_text(pair.table({"command": ["true"]}))
    checked = pair.press.run("config", "check", file)
    assert checked.returncode and "standby is set, but a camera_command" in checked.stderr, checked

    with_login = pair.table(pair.camera | {"user": USER, "password_file": "lens"})
    for member in [pair.press, pair.weld]:
        assert_rejected(pair, with_login, member.name, "lens")
        (member.data_dir / "secrets").mkdir(0o700, exist_ok=True)
        (member.data_dir / "secrets/lens").write_text(PASSWORD)

    pair.join("paint", settings={"LINESIDE__NODE__SHARE": "false"})
    pair.wait_until(lambda: all(pair.alive(at) == 3 for at in pair.members))
    assert_rejected(pair, pair.table(standby="paint"), "paint must serve the model reader")

    pair.members["paint"].stop()
    pair.wait_until(lambda: pair.alive("press") == 2)
    pair.push("press", with_login)
    pair.settle()


@pytest.mark.parametrize("change", ["settings", "model"])
def test_a_standby_that_missed_a_change_passes_no_part_until_it_is_confirmed(pair, change):
    def wait_for_the_change():
        pair.wait_until(lambda: pair.conveyor.outcomes[-1].model == "other")

    pair.start_line("modbus")
    pair.press.command("stations", "switch", NAME, "--to", "press")
    with pair.takeover():
        with pair.without_peer("press"):
            pair.wait_until_down("weld")
            if change == "settings":
                pair.push("press", pair.table(trigger=pair.trigger, model="other"))
            else:
                shutil.copytree(pair.home / "models/other/1", pair.home / "models/reader/2")
            wait_for_the_change()
            first = len(pair.conveyor.outcomes)

            pair.press.kill()
            [part] = pair.convey(1)
            assert (part.verdict, part.has_passed, pair.chosen()) == (None, False, "press")
            assert "reader" not in {one.model for one in pair.conveyor.outcomes[first:]}
            assert pair.active("weld") is None

            pair.weld.command("stations", "switch", NAME, "--force")
            assert pair.wait_for_verdict("weld").model == "reader"
        pair.press.start()
        wait_for_the_change()
        pair.settle()
    assert {one.model for one in pair.convey(5)} == {"other"}
    pair.check()


def test_a_change_of_a_model_that_one_member_would_lack_is_rejected(pair):
    pair.start_line("modbus")
    folder = shutil.copytree(pair.home / "models/reader", pair.home / "reader")
    (folder / "model.toml").write_text("copies = 1\n" + (folder / "model.toml").read_text())
    for command in [["push", folder], ["rm", "reader", "--all"]]:
        done = pair.press.run("models", *command)
        assert done.returncode and NAME in done.stderr, done
    pair.convey(5)
    pair.settle()
    pair.check()
