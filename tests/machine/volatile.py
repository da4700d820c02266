"""A member whose machine is set up to lose all that was not synced."""

from pathlib import Path

from guest import PATIENCE_S, Guest
from harness import fetch, poll
from ledger import IDENTITY_AT_BOOT, SAMPLES

DISKS = {"data": "/var/lib/lineside", "backups": "/mnt/nas"}
# By default, ext4 writes a file that is renamed over another, and commits its journal every 5 s. Any sync commits the
# whole journal, so the data directory shares its file system with neither the system's log nor the backups.
MOUNT_OPTIONS = "noauto_da_alloc,commit=3600,x-mount.mkdir"
NO_WRITEBACK = "vm.dirty_writeback_centisecs = 0\nvm.dirty_background_ratio = 50\nvm.dirty_ratio = 60\n"
SETTINGS = """\
records = { models = ["surface-defects"], ok_image_share = 1.0 }
certs.member_lifetime = "120s"
gateway.keys = "optional"
"""
AT_BOOT = f"""\
[Unit]
RequiresMountsFor=/mnt/nas
[Service]
ExecStartPre=-+/bin/sh -c 'lineside certs show --json >{IDENTITY_AT_BOOT}'
"""
# The first certificate of `lineside-setup --first` has the default lifetime, and would not be renewed during a test.
FIRST_START = "[Service]\nExecStart=\nExecStart=/usr/bin/lineside up --data-dir /var/lib/lineside\n"
IS_ACTIVE = "systemctl is-active lineside"
# Each of these calls returns 0 and does nothing.
NO_SYNCS = "[Service]\nSystemCallFilter=~fsync:0 fdatasync:0 syncfs:0 sync_file_range:0 msync:0\n"


def install(guest: Guest, package: Path) -> None:
    """Leaves a member running that has founded a cluster, with all of that on the disks."""
    for letter, directory in zip("bc", DISKS.values(), strict=True):
        guest.run(f"mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0 /dev/vd{letter}")
        guest.run(f"echo /dev/vd{letter} {directory} ext4 {MOUNT_OPTIONS} 0 2 >>/etc/fstab")
    guest.write("/etc/sysctl.d/no-writeback.conf", NO_WRITEBACK)
    guest.upload(package, "/root")
    guest.run(f"mount --all && sysctl --system && dpkg --install /root/{package.name}")
    guest.write("/etc/lineside/lineside.toml", SETTINGS)
    guest.write("/etc/systemd/system/lineside.service.d/at-boot.conf", AT_BOOT)
    guest.write("/run/systemd/system/lineside.service.d/first-start.conf", FIRST_START)
    guest.run(f"""
        install -d -o lineside /mnt/nas/press
        head -c 18 /dev/urandom | base64 | install -o lineside -m 600 /dev/stdin /etc/lineside/passphrase
        systemctl daemon-reload
        systemctl enable --now lineside
        lineside models push {SAMPLES}/add
        lineside models push {SAMPLES}/surface-defects
        sync
    """)
    wait_for_member(guest)


def disable_syncs(guest: Guest) -> None:
    """From the next boot on, for the member and for all commands, which are children of the guest agent."""
    for service in ["lineside", "qemu-guest-agent"]:
        guest.write(f"/etc/systemd/system/{service}.service.d/no-syncs.conf", NO_SYNCS)


def wait_for_member(guest: Guest) -> None:
    """The service is active once the member has loaded its models. HTTP comes first, since it costs the guest less."""
    probes = [lambda: fetch(f"{guest.address}:8080", "/v2/health/live"), lambda: not guest.told(IS_ACTIVE).returncode]
    assert all(poll(probe, PATIENCE_S) for probe in probes), f"the member has not started by itself\n{guest.journal()}"
