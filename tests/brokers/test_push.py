"""A push of a broker waits for its first connection, and its files are those that the member allows."""

import socket
import subprocess

from member import BrokerMember, table


def broker(home, port, **more):
    settings = {"name": "line-4", "kind": "mqtt", "url": f"mqtt://plant@127.0.0.1:{port}", "model": "add"}
    (home / "push.toml").write_text(table(settings | more))
    return home / "push.toml"


def test_a_push_says_that_it_waits_for_a_silent_broker(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as silent, BrokerMember(tmp_path, []) as press:
        arguments = [press.binary, "config", "push", broker(tmp_path, silent.getsockname()[1]), "--data-dir", press.data_dir]
        with (tmp_path / "push.log").open("w") as log, subprocess.Popen(arguments, stdout=log, stderr=log) as push:
            try:
                press.wait_until(lambda: push.poll() is not None or "line-4" in (tmp_path / "push.log").read_text())
                assert push.poll() is None and "waiting for press" in (tmp_path / "push.log").read_text()
            finally:
                push.kill()


def test_a_push_cannot_name_any_file(tmp_path):
    (tmp_path / "private").write_text("dummy")
    with socket.create_server(("127.0.0.1", 0)) as silent, BrokerMember(tmp_path, []) as press:
        done = press.run("config", "push", broker(tmp_path, silent.getsockname()[1], password_file=str(tmp_path / "private")))
        assert done.returncode != 0 and "member.secret_dirs" in done.stderr, done.stderr


def test_an_empty_password_file_is_named(tmp_path):
    (tmp_path / "password").write_bytes(b"\xef\xbb\xbf\r\n")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"mqtt://plant@127.0.0.1:{silent.getsockname()[1]}"
        settings = {"name": "line-4", "kind": "mqtt", "url": url, "model": "add", "password_file": str(tmp_path / "password")}
        with BrokerMember(tmp_path, [settings]) as press:
            press.wait_until(lambda: f"{tmp_path}/password is empty" in " ".join(press.run("status").stdout.split()))
