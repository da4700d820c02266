"""Two CA hosts that are administered apart."""

import pytest
from harness import Member
from test_backup import secret

KEYS = ["burst", "recent", "attempts_max"]


def push(member, file, settings):
    file.write_text("[gateway]\n" + "".join(f"{key} = {value}\n" for key, value in settings.items()))
    member.command("config", "push", file, timeout=120)


def settings(member):
    shown = member.command("config", "show")["gateway"]
    return {key: shown[key]["value"] for key in KEYS}


def accepted(member, keys):
    return [key for key in keys if member.fetch("/v2", headers={"X-Api-Key": key["key"]})]


@pytest.mark.full
def test_changes_on_both_sides_of_a_partition_converge(tmp_path):
    press, weld = Member(tmp_path), Member(tmp_path, "weld")
    # Each runs while the other is off, so neither hears of the other's changes.
    with press:
        weld.join_token = press.command("token", "create")["token"]
        weld.arguments += ["--seed", press.address["members"]]
        with weld:
            anna, bert = (press.command("keys", "create", "--name", name) for name in ["anna", "bert"])
            weld.wait_until(lambda: accepted(weld, [bert]))
            press.wait_until(lambda: press.run("certs", "add-host", "weld").returncode == 0)
        push(press, tmp_path / "press.toml", {"burst": 701, "recent": 7})
        press.command("keys", "revoke", "anna")
    with weld:
        push(weld, tmp_path / "weld.toml", {"burst": 702, "attempts_max": 5})
        weld.command("keys", "revoke", "bert")
        carl = weld.command("keys", "create", "--name", "carl")
        with press:
            merged = [{"burst": burst, "recent": 7, "attempts_max": 5} for burst in [701, 702]]
            press.wait_until(lambda: settings(press) == settings(weld) in merged)
            press.wait_until(lambda: all(accepted(member, [anna, bert, carl]) == [carl] for member in [press, weld]))
            # Each host has its own copy of the key.
            encrypted = press.run("certs", "passphrase", "--passphrase-file", secret(tmp_path / "ca", "seven blue trays"))
            assert "The key on weld is unchanged" in encrypted.stderr, encrypted
            assert "press was a CA host" in weld.run("certs", "revoke", "press").stderr
