"""The manual's checklist for production, with `press` as a whole machine of 1 GB behind ufw."""

import json
import re
import shutil

import pytest
from checklist import ADDRESSES, HOME, MEMBERS, PAGE, camera, follow
from guest import PACKAGE, RELEASED_PACKAGE, Guest

(UFW_RULES,) = re.findall(r"^```sh\n(ufw .*?)^```$", PAGE.read_text(), re.M | re.S)
# An emulated core can need over a second to start curl. keepalived 2.2.7 then overlaps its checks, until all time out.
SLOW_CHECKS = """[Service]
ExecStartPre=sed -i -e "s/interval 1/interval 5/" -e "s/timeout 3/timeout 5/" /etc/keepalived/keepalived.conf
"""
BACKUP_BESIDE_A_BUSY_LOOP = """
sh -c 'while :; do :; done' >/dev/null 2>&1 &
trap "kill $!" EXIT
lineside backup /mnt/nas/press --full --passphrase-file /etc/lineside/passphrase
"""
# All that the checklist has set up still works. The last command needs the key, the CA, the address and the camera.
IS_IN_PRODUCTION = """
```console
press$ lineside status
```

```text
press-1: … is active, its standby … is ready
```

```console
hq$ curl -fsS -m 10 --cacert ca.pem -H "X-Api-Key: $(cat mes.key)" https://10.0.0.7:8080/v1/models
hq$ curl -s -m 10 --cacert ca.pem -H "X-Api-Key: $(cat mes.key)" -d '{}' https://10.0.0.100:8080/v1/stations/press-1/trigger
```

```json
{"result": "OK"}
```
"""


def copy_package(package, press, weld):
    for machine in [press, weld]:
        machine.run(f"rm -f {HOME}/lineside_*.deb")
    press.upload(package, HOME)
    shutil.copy(package, weld.file(HOME))


def identities(machine):
    members = json.loads(machine.run("lineside members --json"))["members"]
    return {member["name"]: member["node"] for member in members if member["state"] == "alive"}


@pytest.mark.parametrize("package", [PACKAGE, RELEASED_PACKAGE], ids=["current", "upgraded"])
def test_the_line_survives_a_pulled_plug_and_a_reboot(package, network, tmp_path):
    with Guest(tmp_path, "press", f"10.0.0.{ADDRESSES['press']}", network.switch) as press, camera(network.switch):
        machines = {"press": press} | {name: network.machine(name, ADDRESSES[name]) for name in ["weld", "hq"]}
        press.run(f"ufw --force enable\n{UFW_RULES}")
        press.write("/etc/systemd/system/keepalived.service.d/slow.conf", SLOW_CHECKS)
        copy_package(package, press, machines["weld"])
        follow(PAGE.read_text(), machines)
        press.run(BACKUP_BESIDE_A_BUSY_LOOP)
        before = identities(press)
        assert sorted(before) == MEMBERS

        press.reboot()
        assert "Default: deny (incoming)" in press.run("ufw status verbose")
        follow(IS_IN_PRODUCTION, machines)
        if package != PACKAGE:
            copy_package(PACKAGE, press, machines["weld"])
            for name in MEMBERS:
                follow(f"```console\n{name}$ dpkg --install lineside_*.deb\n```\n{IS_IN_PRODUCTION}", machines)

        assert identities(press) == before
        # Without the rule for VRRP, `press` would not hear the holder.
        assert sum("10.0.0.100" in machines[name].run("hostname -I") for name in MEMBERS) == 1
        running = "/proc/$(systemctl show --property=MainPID --value lineside)/exe"
        assert press.run(f"{running} --version").split()[1] == PACKAGE.name.split("_")[1]
        # Until the next release, both binaries report the same version.
        assert "(deleted)" not in press.run(f"readlink {running}")
        assert press.run("systemctl show --property=NRestarts --value lineside") == "0\n"
