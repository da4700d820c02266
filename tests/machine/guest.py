"""A whole machine in QEMU, with its own kernel, page cache and disks.

Commands reach it through QEMU's guest agent on a serial port, which no firewall of the guest stops.
"""

import base64
import contextlib
import json
import os
import secrets
import shlex
import socket
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from harness import Process, wait_until

# Emulation is slow, and only a failing test waits this long.
PATIENCE_S = 600
PACKAGES = Path(os.environ["PACKAGES"])
(PACKAGE,), (RELEASED_PACKAGE,) = PACKAGES.glob("*.deb"), PACKAGES.glob("released/*.deb")
DISK_BYTES = 4 << 30
SHELL_PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class Agent:
    """A connection to the guest agent. Its calls raise OSError once the guest has lost its power."""

    def __init__(self, path: Path) -> None:
        self.lock = threading.Lock()
        self.socket = socket.socket(socket.AF_UNIX)
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(self.socket.close)
            self.socket.settimeout(5)
            self.socket.connect(str(path))
            # 0xff makes the agent drop half a request, and it begins the response: what is before it is of earlier connections.
            number = secrets.randbits(31)
            request = {"execute": "guest-sync-delimited", "arguments": {"id": number}}
            self.socket.sendall(b"\xff" + json.dumps(request).encode())
            self.lines = on_failure.enter_context(self.socket.makefile("rb"))
            while not self.line().endswith(b'\xff{"return": %d}\n' % number):
                pass
            self.socket.settimeout(PATIENCE_S)
            self.close = on_failure.pop_all().close

    def line(self) -> bytes:
        line = self.lines.readline()
        if not line.endswith(b"\n"):
            raise ConnectionResetError("the guest is off")
        return line

    def call(self, method: str, arguments: dict[str, Any]) -> Any:
        with self.lock:
            self.socket.sendall(json.dumps({"execute": method, "arguments": arguments}).encode())
            response = json.loads(self.line())
        assert "return" in response, f"{method}: {response}"
        return response["return"]


class Guest(Process):
    """Debian on the bridge `switch`, whose host is at .254 of the guest's subnet. A restart keeps its disks.

    Each name in `disks` is a further, empty disk: /dev/vdb and so on.
    """

    def __init__(
        self,
        home: Path,
        name: str,
        address: str,
        switch: str,
        *,
        cores: int = 1,
        memory_mb: int = 1024,
        disks: Sequence[str] = (),
    ) -> None:
        super().__init__(home / f"guest-{name}/console.log")
        self.home, self.name, self.address, self.memory_mb = self.log_file.parent, name, address, memory_mb
        self.cores = cores
        self.host = f"{address.rpartition('.')[0]}.254"
        self.image, self.tap = Path(os.environ["IMAGE"]), f"{switch}-{name}"
        self.disks = [self.home / f"{disk}.disk" for disk in ["root", *disks]]
        self.agent: Agent | None = None
        subprocess.run(["cp", "--sparse=always", self.image / "disk", self.disks[0]], check=True)
        for disk in self.disks[1:]:
            disk.touch()
            os.truncate(disk, DISK_BYTES)
        subprocess.run(["ip", "tuntap", "add", self.tap, "mode", "tap"], check=True)
        subprocess.run(["ip", "link", "set", self.tap, "master", switch, "up"], check=True)

    def command_line(self) -> list[str | Path]:
        # Killing QEMU loses the guest's page cache. On a raw disk it loses no write that the guest saw completed, in any
        # cache mode, since the host has it. So `unsafe` only spares the host its syncs, and no drive's own cache is simulated.
        drives = [word for disk in self.disks for word in ["-drive", f"file={disk},format=raw,if=virtio,cache=unsafe"]]
        options = f"root=/dev/vda console=ttyS0 quiet net.ifnames=0 mitigations=off fsck.repair=yes systemd.hostname={self.name}"
        return [
            "qemu-system-x86_64", "-nodefaults", "-display", "none", "-serial", "file:/dev/stdout",
            "-accel", "tcg", "-cpu", "Westmere", "-smp", str(self.cores), "-m", str(self.memory_mb),
            "-kernel", self.image / "kernel", "-initrd", self.image / "initrd", "-append", options, *drives,
            "-netdev", f"tap,id=lan,ifname={self.tap},script=no,downscript=no",
            "-device", f"virtio-net-pci,netdev=lan,romfile=,mac=52:54:00:00:00:{int(self.address.rpartition('.')[2]):02x}",
            "-device", "virtio-rng-pci", "-device", "virtio-serial-pci",
            "-chardev", f"socket,id=agent,path={self.home}/agent,server=on,wait=off",
            "-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0",
            "-monitor", f"unix:{self.home}/monitor,server=on,wait=off",
            # It ends at a reboot, too: `reboot` starts it again.
            "-no-reboot",
        ]  # fmt: skip

    def is_ready(self) -> object:
        with contextlib.suppress(OSError):
            self.agent = self.agent or Agent(self.home / "agent")
        return self.agent

    def boot(self) -> None:
        if self.agent:
            self.agent.close()
            self.agent = None
        self.spawn().wait_until(self.is_ready, PATIENCE_S)

    def __enter__(self) -> "Guest":
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(self.close)
            self.boot()
            # Each boot would wait 12 s for an IPv6 router.
            network = f"[Match]\nName=eth0\n[Network]\nAddress={self.address}/24\nIPv6AcceptRA=no\n"
            self.write("/etc/systemd/network/lan.network", network)
            self.run("systemctl restart systemd-networkd && /lib/systemd/systemd-networkd-wait-online --ipv4 && sync")
            on_failure.pop_all()
        return self

    def reboot(self) -> None:
        """Shuts down in order, and boots. Every service must start."""
        popen = self.popen
        assert popen
        self.run("systemd-run --on-active=1 --timer-property=AccuracySec=1ms systemctl reboot")
        wait_until(lambda: popen.poll() is not None, self.logs, PATIENCE_S)
        self.boot()
        self.run("systemctl is-system-running --wait")

    def plug(self, is_plugged: bool) -> None:
        """Puts its cable in, or pulls it. Its kernel sees the carrier change."""
        with socket.socket(socket.AF_UNIX) as monitor:
            monitor.connect(str(self.home / "monitor"))
            monitor.sendall(f"set_link lan {'on' if is_plugged else 'off'}\n".encode())
            wait_until(lambda: self.run("cat /sys/class/net/eth0/carrier") == f"{is_plugged:d}\n", self.logs, PATIENCE_S)

    def close(self) -> None:
        self.kill()
        if self.agent:
            self.agent.close()
        # pytest keeps the directories of its last runs.
        for disk in self.disks:
            disk.unlink()
        subprocess.run(["ip", "link", "delete", self.tap], check=True)

    def told(self, command: str, stdin: bytes = b"") -> subprocess.CompletedProcess[str]:
        """Runs a shell command as root, which may fail."""
        # Another thread may cut the power meanwhile, and the next boot has another agent.
        agent = self.agent
        assert agent
        request = {"path": "/bin/bash", "arg": ["-ec", command], "env": [f"PATH={SHELL_PATH}", "HOME=/root"]}
        started = agent.call("guest-exec", request | {"capture-output": True, "input-data": base64.b64encode(stdin).decode()})
        began = time.monotonic()
        while not (status := agent.call("guest-exec-status", started))["exited"]:
            elapsed = time.monotonic() - began
            assert elapsed < PATIENCE_S, f"{self.name}: {command} has not ended after {PATIENCE_S} s"
            # A power cut is to follow the end of a command closely. But each call costs the guest CPU time, and steady
            # polling would slow a backup, which has a low priority.
            time.sleep(min(0.1 + elapsed / 10, 3))
        stdout, stderr = (base64.b64decode(status.get(name, "")).decode(errors="replace") for name in ["out-data", "err-data"])
        return subprocess.CompletedProcess(command, status.get("exitcode", -status.get("signal", 0)), stdout, stderr)

    def run(self, command: str, stdin: bytes = b"") -> str:
        """The output of a command that must succeed."""
        done = self.told(command, stdin)
        assert done.returncode == 0, f"{self.name}: {command}\n{done.stdout}{done.stderr}{self.journal()}"
        return done.stdout

    def journal(self) -> str:
        return self.told("journalctl --boot --no-pager | grep -v qemu-ga | tail -n 40 | cut -c -400").stdout

    def write(self, path: str, text: str) -> None:
        self.run(f"install -D -m 644 /dev/stdin {shlex.quote(path)}", text.encode())

    def upload(self, file: Path, directory: str) -> None:
        """Copies a file of any size, which the guest fetches over the network."""
        with served(file.parent, self.host) as port:
            self.run(f"curl -fsS --remote-name --output-dir {directory} http://{self.host}:{port}/{file.name}")


@contextlib.contextmanager
def served(directory: Path, address: str) -> Iterator[int]:
    """Serves a directory by HTTP, and yields the port."""
    with ThreadingHTTPServer((address, 0), partial(SimpleHTTPRequestHandler, directory=directory)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
