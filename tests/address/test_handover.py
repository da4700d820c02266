"""The address while all machines are there."""

import json

from harness.lan import ADDRESSES, VIRTUAL_IP
from load import Load


def test_a_drain_or_a_stop_of_the_holder_fails_no_request(site):
    load = Load(site)
    for is_drain in [True, False, False]:
        holder = site.members[site.settled_holder()]
        load.goes_on()
        if is_drain:
            holder.command("drain", "--force")
        assert holder.stop() == 0
        load.goes_on()
        successors = site.holders()
        holder.start()
        assert [site.settled_holder()] == successors != [holder.name], "a machine that returns leaves the address alone"
    assert load.lines("failed") == []

    # Only the process dies, so keepalived learns it from its check.
    site.members[site.settled_holder()].kill()
    load.goes_on()


def test_status_warns_without_keepalived_and_no_member_offers_the_address(site):
    press = site.members["press"]
    site.move_address("press")
    warned = lambda: [one["member"] for one in diagnostics(press) if one["about"] == "virtual_ip"]
    site.wait_until(lambda: warned() == [])
    site.keepaliveds["weld"].stop()
    # That takes longer than press needs to look at its addresses again.
    site.wait_until(lambda: warned() == ["weld"])
    [row] = [one for one in press.command("members")["members"] if one["name"] == "press"]
    for offered in [press.command("token", "create")["token"], json.dumps(row)]:
        assert ADDRESSES["press"] in offered and VIRTUAL_IP not in offered


def diagnostics(member):
    return json.loads(member.run("status", "--json").stdout).get("diagnostics", [])
