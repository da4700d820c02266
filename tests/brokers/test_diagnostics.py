"""What goes wrong around jobs is shown, and a clock that jumps does no harm."""

import http.server
import queue
import threading
from pathlib import Path

import pytest
from member import BrokerMember

FAKETIME = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)


@pytest.fixture
def receiver():
    """A receiver of webhooks whose path is the status that it responds with. Gives its URL and the ids that arrive."""
    ids = queue.Queue()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response(int(self.path[1:]))
            self.end_headers()
            ids.put(self.headers["webhook-id"])

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}", ids
        server.shutdown()


def gateway(home, brokers=()):
    member = BrokerMember(home, brokers, models=["add"])
    member.settings["LINESIDE__JOBS__WEBHOOK_HOSTS"] = "127.0.0.1"
    return member


def submit(member, wait=30, **more):
    job = {"model": "add", "input": {"a": [1], "b": [2]}, "webhook_events_filter": ["completed"], **more}
    return member.post("/v1/predictions", job, {"Prefer": f"wait={wait}"}).json()


def test_skipped_files_and_rejected_webhooks_are_in_the_status_and_in_the_list_of_jobs(tmp_path, receiver):
    (tmp_path / "camera/monday").mkdir(parents=True)
    (tmp_path / "camera/monday/part.json").write_text("{}")
    with gateway(tmp_path, [{"name": "camera", "kind": "folder", "url": str(tmp_path / "camera"), "model": "add"}]) as member:

        def is_shown(text):
            return all(text in member.run(command).stdout for command in ["status", "jobs"])

        submit(member, webhook=f"{receiver[0]}/404")
        member.wait_until(lambda: is_shown("are rejected (it responded with 404"))
        gone = submit(member, webhook=f"{receiver[0]}/410")
        member.wait_until(lambda: is_shown("were given up (it responded with 410"))
        assert gone["id"] in member.log_file.read_text() and gone["id"] not in member.run("status").stdout
        member.wait_until(lambda: is_shown("recursive"))
        assert member.run("status").returncode == 0, "these are warnings"


@pytest.mark.full
def test_a_clock_that_jumps_deletes_nothing_and_stalls_no_webhook_also_across_a_restart(tmp_path, receiver):
    url, ids = receiver
    offset = tmp_path / "offset"

    def jump(to):
        (tmp_path / "next").write_text(to)
        (tmp_path / "next").replace(offset)

    jump("+0")
    member = gateway(tmp_path)
    member.settings |= {
        "LD_PRELOAD": str(FAKETIME),
        "FAKETIME_TIMESTAMP_FILE": str(offset),
        "FAKETIME_NO_CACHE": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }
    with member:
        done = submit(member, webhook=f"{url}/500")
        first = ids.get(timeout=30)
        jump("-2d")
        assert ids.get(timeout=30) == first
        jump("+2d")
        member.stop()
        member.start()
        # The store is tidied before this job starts.
        assert submit(member)["status"] == "succeeded"
        assert member.fetch(done["urls"]["get"]).json()["output"] == done["output"]
