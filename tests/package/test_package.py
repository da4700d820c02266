"""What a person does with the packages, on machines with a real systemd, real users and a real dpkg."""

import os
import pathlib
import subprocess
from collections.abc import Iterator

import pytest
from harness import request, wait_until
from machine import ARCHIVE, DEBIAN, HERE, PACKAGES, SAMPLES, Machine, Network, told

OLD = os.environ["OLD"]
NEW = os.environ["NEW"]
# The packages of 0.7.0's binary.
RELEASED = os.environ["RELEASED"]
# In tenths, as the tool takes it.
EXPOSURE_MAX = 15
STEP = "lineside config set gateway.keys=optional"
DROP_IN = "/etc/systemd/system/lineside.service.d/own.conf"


@pytest.fixture(scope="session")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    yield Network(tmp_path_factory.mktemp("machines"))


def test_an_archive_is_installed_used_upgraded_and_removed(network: Network) -> None:
    press = network.machine("press")
    words = press.run(f"{press.unpack(OLD)}/install.sh --first")
    assert f"Lineside {OLD} is installed" in words and "is healthy" in words
    press.give("add")
    assert press.add() == [4, 6]
    assert request(f"{press.address}:8080", "GET", "/v1/models").status == 401

    press.run("echo '# Ours.' >>/etc/lineside/lineside.toml")
    identity, process = press.run("lineside certs show"), press.process()
    new = press.unpack(NEW)
    press.run(f"{new}/install.sh")
    assert press.process() != process
    assert press.run("lineside certs show") == identity
    assert press.run("tail -n 1 /etc/lineside/lineside.toml") == "# Ours.\n"
    assert press.add() == [4, 6]

    process = press.process()
    assert "Nothing differs" in press.run(f"{new}/install.sh")
    assert press.process() == process
    # As an upgrade leaves it that was cut off before the restart.
    press.run(f"cp --remove-destination {new}/lineside /usr/local/lib/lineside")
    press.run(f"{new}/install.sh")
    assert press.process() != process

    press.run("/usr/local/lib/lineside/install.sh --uninstall")
    assert press.tries("command -v lineside || systemctl cat lineside") is None
    press.run(f"{new}/install.sh --first")
    assert press.run("lineside certs show") == identity
    assert press.add() == [4, 6]

    press.run("/usr/local/lib/lineside/install.sh --purge")
    assert press.left_behind() == set()


def test_a_package_of_debian_is_installed_used_upgraded_and_purged(network: Network) -> None:
    weld = network.machine("weld")
    weld.run(f"dpkg --install {weld.copy(DEBIAN, OLD)}")
    weld.run("lineside-setup --first")
    weld.give("add")
    assert weld.add() == [4, 6]

    identity, process = weld.run("lineside certs show"), weld.process()
    weld.run(f"dpkg --install {weld.copy(DEBIAN, NEW)}")
    assert weld.process() != process
    assert weld.run("lineside certs show") == identity
    assert weld.add() == [4, 6]

    weld.run("dpkg --remove lineside")
    assert weld.tries("test -e /var/lib/lineside/identity && test -e /etc/lineside/lineside.toml")
    weld.run("dpkg --purge lineside")
    assert weld.left_behind() == set()


def installed_state(machine: Machine) -> tuple[set[str], str, str]:
    """What an installer could change. The running member writes its own directories, but never as root."""
    own = ("/var/lib/lineside", "/var/cache/lineside")
    files = {path for path in machine.left_behind() if not path.startswith(own)}
    listing = machine.run(f"stat --format='%n %i %z' {' '.join(sorted(files))} && find {' '.join(own)} -user root")
    return files, listing, machine.process()


@pytest.mark.parametrize("name", ["archive", "debian"])
def test_an_upgrade_of_a_release_that_needed_no_keys_or_delays_stops_until_they_are_set(network: Network, name: str) -> None:
    def installer(version: str) -> str:
        return f"{machine.unpack(version)}/install.sh" if name == "archive" else f"dpkg --install {machine.copy(DEBIAN, version)}"

    machine = network.machine(name)
    machine.run(f"{installer(RELEASED)} && lineside-setup --first && lineside models push {SAMPLES}/add")
    station = f'[[stations]]\nname = "eye"\nmember = "{name}"\nrecord = true\ncamera = "http://127.0.0.1:8090/"\n'
    machine.write("/etc/lineside/eye.toml", station)
    machine.run("lineside config push /etc/lineside/eye.toml")
    upgrade, before = installer(NEW), installed_state(machine)
    stopped = machine.told(upgrade)
    assert stopped.returncode == 1 and STEP in stopped.stderr and '"eye" at' in stopped.stderr, stopped
    assert installed_state(machine) == before
    if name == "debian":
        assert machine.run("dpkg-query --show -f '${Status} ${Version}' lineside") == f"install ok installed {RELEASED}"

    machine.run(STEP)
    assert not machine.tries(upgrade), "the delay is still missing"
    machine.write("/etc/lineside/eye.toml", f'{station}camera_delay = "0s"\n')
    machine.run(f"lineside config push /etc/lineside/eye.toml && {upgrade}")
    assert machine.process() != before[-1]
    assert machine.add(has_key=False) == [4, 6]

    machine.run(f"lineside config unset gateway.keys && {upgrade}")
    assert machine.add() == [4, 6]
    assert request(f"{machine.address}:8080", "GET", "/v1/models").status == 401


def test_keys_count_as_set_wherever_the_service_reads_them(network: Network, tmp_path: pathlib.Path) -> None:
    machine = network.machine("line")
    machine.run(f"{machine.unpack(RELEASED)}/install.sh")
    upgrade = f"{machine.unpack(NEW)}/install.sh --dry-run"
    assert machine.tries(upgrade), "it is no member yet"
    machine.run("lineside-setup --first")

    (tmp_path / "machines.txt").write_text("line\n")
    before = installed_state(machine)
    stopped = network.rollout(next(PACKAGES.glob(ARCHIVE.format(NEW))), tmp_path / "machines.txt")
    assert stopped.returncode == 1 and STEP in stopped.stderr and "stopped at line" in stopped.stderr
    assert installed_state(machine) == before

    machine.write("/etc/lineside/own.toml", 'gateway.keys = "optional"\n')
    machine.write("/etc/lineside/own.env", '# It\'s ours.\nLINESIDE__GATEWAY__KEYS="required"\n')
    for lines, is_set in [
        ('Environment="NOTE=two words" LINESIDE__GATEWAY__KEYS=optional', True),
        ("EnvironmentFile=-/etc/missing\nEnvironmentFile=/etc/lineside/own.env", True),
        ("Environment=LINESIDE_CONFIG=/etc/lineside/own.toml", True),
        ("ExecStart=\nExecStart=/usr/local/bin/lineside up --config /etc/lineside/own.toml --no-init", True),
        ('Environment="NOTE=two words" LINESIDE__GATEWAY__BURST=5\nEnvironmentFile=-/etc/missing', False),
    ]:
        machine.write(DROP_IN, f"[Service]\n{lines}\n")
        assert bool(machine.tries(f"systemctl daemon-reload && {upgrade}")) == is_set, lines
    assert not machine.tries(f"LINESIDE__GATEWAY__KEYS=optional {upgrade}"), "the service does not see this shell's variables"
    machine.run(f"""sed -i '/^.gateway.$/a keys = "optional"' /etc/lineside/lineside.toml && {upgrade}""")


def test_the_drop_in_for_stations_allows_port_502_and_devices(network: Network) -> None:
    belt = network.machine("belt")
    belt.run(f"dpkg --install {belt.copy(DEBIAN, NEW)}")
    with belt.file("/etc/lineside/lineside.toml").open("a") as settings:
        settings.write(
            '\n[[stations]]\nname = "press"\nmember = "belt"\nmodel = "add"\ncamera = "/dev/video9"\n'
            'trigger = { kind = "modbus-server", listen = "127.0.0.1:502", allow = ["127.0.0.1"] }\n'
        )
    # Not a camera, but a device that the service does not see, and that only its group may open.
    belt.run("mknod --mode=660 /dev/video9 c 1 3 && chgrp video /dev/video9 && lineside-setup --first")
    wait_until(lambda: belt.told("lineside stations").stdout.count("station.conf") == 2, belt.log)

    belt.run("install -D -m 644 /usr/share/doc/lineside/examples/station.conf -t /etc/systemd/system/lineside.service.d")
    belt.run("systemctl daemon-reload && systemctl restart lineside")
    words = ["no PLC is connected at 127.0.0.1:502", "ffmpeg"]
    wait_until(lambda: all(word in belt.told("lineside stations").stdout for word in words), belt.log)


@pytest.mark.parametrize(("kind", "lister"), [(ARCHIVE, ["tar", "--list", "--file"]), (DEBIAN, ["dpkg-deb", "--contents"])])
def test_a_package_has_what_a_plant_without_internet_needs(kind: str, lister: list[str]) -> None:
    names = told([*lister, next(PACKAGES.glob(kind.format(NEW)))]).stdout.split()
    for wanted in ["manual/start/install.md", "surface-defects/1/model.onnx", "scratch-00.png", "alerts.yml", "grafana.json"]:
        assert any(name.endswith(f"/{wanted}") for name in names), wanted


def test_the_package_of_debian_is_as_debian_wants_it() -> None:
    package = next(PACKAGES.glob(DEBIAN.format(NEW)))
    subprocess.run(["lintian", "--allow-root", "--fail-on", "warning", package], check=True)


def test_the_service_may_do_little() -> None:
    unit = HERE.parents[1] / "deploy/config/lineside.service"
    command = ["systemd-analyze", "security", "--offline=true", f"--threshold={EXPOSURE_MAX}", "--no-pager", unit]
    done = told(command)
    assert done.returncode == 0, done.stdout


def test_machines_are_rolled_out_one_after_the_other(network: Network, tmp_path: pathlib.Path) -> None:
    machines = [network.machine(name) for name in ["north", "south", "east"]]
    names = tmp_path / "machines.txt"
    names.write_text("# The line.\nnorth\nsouth\neast\n")
    old, new = (next(PACKAGES.glob(ARCHIVE.format(version))) for version in [OLD, NEW])

    refused = network.rollout(old, names)
    assert refused.returncode == 1 and "stopped at north" in refused.stderr and "--new-cluster" in refused.stderr
    done = network.rollout("--new-cluster", old, names)
    assert done.returncode == 0, done.stdout + done.stderr
    wait_until(lambda: [machine.alive() for machine in machines] == [3, 3, 3])

    # One refuses the new release: those behind it keep the old one, and go on.
    _, south, east = machines
    south.run("echo 'nonsense = 1' >>/etc/lineside/lineside.toml")
    before = [machine.process() for machine in machines]
    stopped = network.rollout(new, names)
    assert stopped.returncode == 1 and "stopped at south, machine 2 of 3" in stopped.stderr
    assert [machine.process() == process for machine, process in zip(machines, before, strict=False)] == [False, True, True]

    south.run("sed -i '$d' /etc/lineside/lineside.toml")
    before = [machine.process() for machine in machines]
    done = network.rollout(new, names)
    assert done.returncode == 0, done.stdout + done.stderr
    assert [machine.process() == process for machine, process in zip(machines, before, strict=False)] == [True, False, False]
    wait_until(lambda: east.alive() == 3)


def test_what_cannot_be_installed_changes_nothing(network: Network) -> None:
    machine = network.machine("island")
    here = machine.unpack(NEW)
    about = machine.run(f"cat {here}/about")

    def refused(packed_for: str) -> str:
        machine.file(f"{here}/about").write_text(packed_for)
        done = machine.told(f"{here}/install.sh --first")
        assert done.returncode == 1
        return done.stderr

    assert "it is for riscv64" in refused("version=9\nmachine=riscv64\nglibc=2.28\n")
    assert "it needs glibc 9.9" in refused(f"version=9\nmachine={os.uname().machine}\nglibc=9.9\n")
    machine.file(f"{here}/about").write_text(about)
    assert "needs root" in machine.told(f"setpriv --reuid=nobody {here}/install.sh").stderr
    assert machine.told(f"{here}/install.sh --join").returncode == 2
    assert machine.left_behind() == set()


def test_without_systemd_it_says_how_to_start_the_member(network: Network) -> None:
    machine = network.machine("board")
    here = machine.unpack(NEW)
    words = machine.run(f"unshare --mount sh -c 'mount -t tmpfs none /run/systemd && {here}/install.sh --first'")
    start = next(line for line in words.splitlines() if line.startswith("  setpriv"))
    machine.give("add")
    machine.run(f"{start} >/tmp/log 2>&1 &")
    assert machine.add() == [4, 6]
