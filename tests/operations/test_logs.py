"""`lineside logs` and the method `logs.read`."""

import json
import subprocess

from harness import BINARY, Cluster
from harness.member import environment


def lines(member, *arguments):
    done = member.run("logs", *arguments, "-o", "json")
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


def test_the_log_of_a_killed_node_is_read_and_followed_from_another_machine(tmp_path):
    with Cluster(tmp_path, ["add", "broken"]) as cluster:
        press, weld = cluster.add("press", "gateway"), cluster.add("weld", "node")
        cluster.wait_until(lambda: cluster.serving("add") == {"weld"})
        warnings = cluster.wait_until(lambda: [it for it in lines(press, "weld", "--level", "warn") if "broken" in it["message"]])
        before = lines(press, "weld")
        assert {line["level"] for line in lines(press, "weld", "--level", "warn")} <= {"warn", "error"} and warnings[0] in before
        assert len(lines(press, "weld", "--tail", "2")) == 2 and not lines(press, "weld", "--since", "2100-01-01")

        followed = tmp_path / "followed"
        command = [str(BINARY), "logs", "weld", "--follow", "--data-dir", str(press.data_dir)]
        with followed.open("w") as file, subprocess.Popen(command, env=environment(None), stdout=file) as follower:
            try:
                cluster.wait_until(followed.read_text)
                weld.kill()
                assert lines(weld)[: len(before)] == before
                weld.start()
                cluster.wait_until(lambda: "ended abruptly" in followed.read_text())
            finally:
                follower.kill()
        assert followed.read_text().count(f"{before[0]['time']} INFO  {before[0]['message']}") == 1

        weld.stop()
        (tmp_path / "wrong.toml").write_text("node.slotz = 3\n")
        assert weld.run("node", "--config", tmp_path / "wrong.toml").returncode == 78
        assert "node.slotz" in lines(weld, "--config", tmp_path / "wrong.toml")[-1]["message"]


def test_only_the_right_itself_reads_the_log_which_has_no_secret(press):
    def read(*flags):
        key = press.command("keys", "create", "--name", f"key-{len(secrets)}", *flags)["key"] if flags else ""
        secrets.extend([key] if key else [])
        call = {"jsonrpc": "2.0", "id": 1, "method": "logs.read", "params": {"node": press.address["node"]}}
        return press.post("/rpc", call, {"X-Api-Key": key} if key else {}).json()

    secrets = [press.command("token", "create")["token"]]
    press.command("config", "set", "log.level=debug")
    for flags in [], ["--role", "viewer"], ["--method", "*"], ["--role", "operator", "--model", "add"]:
        assert read(*flags)["error"]["data"]["name"] == "PERMISSION_DENIED", flags
    assert read("--method", "logs.read")["result"]["lines"]

    press.post(f"/v2/models/x/infer?api_key={secrets[-1]}", {}, {"X-Api-Key": secrets[-1], "X-Request-Id": secrets[-1]})
    press.post("/rpc", {"jsonrpc": "2.0", "id": 1, "method": "\x1b[2J\nforged"})
    text = press.run("logs", "press").stdout + (press.data_dir / "log/member.jsonl").read_text()
    assert "DEBUG" in text and "\x1b" not in text and "\nforged" not in text
    assert not any(secret[-20:] in text for secret in secrets)
