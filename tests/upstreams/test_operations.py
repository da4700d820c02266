"""Changing routes, budgets, store and forward, and what the commands show."""

from concurrent.futures import ThreadPoolExecutor

from harness import free_port
from sites import Site, addends, route, source, toml, total, upstream

REMOTE = route("remote", "missing", model="add")


def test_a_reload_adds_changes_and_removes_a_route(edge, to_hq):
    assert edge.infer("remote").status == 404
    to_hq(REMOTE)
    assert source(edge.infer("remote"))[0] == "hq/add"
    to_hq(route("remote", "missing", None, model="add"))
    assert source(edge.infer("remote"))[0] == "add"
    to_hq()
    assert edge.infer("remote").status == 404
    assert b"remote" not in edge.get("/v2/models").body


def test_pushed_routes(hq, tmp_path):
    with Site(tmp_path, "pushed", ["color"]) as site:
        file, good = tmp_path / "plant.toml", hq.upstream_of(site)
        (site.data_dir / "outside.key").write_text(hq.api_key)
        for outside in (str(site.data_dir / "outside.key"), "../outside.key"):
            file.write_text(toml([good | {"key_file": outside}], [REMOTE]))
            pushed = site.run("config", "push", file)
            assert pushed.returncode != 0 and "secrets" in pushed.stdout + pushed.stderr, pushed
            assert site.infer("remote").status == 404

        file.write_text(toml([good], [REMOTE]))
        pushed = site.run("config", "push", file)
        assert pushed.returncode == 0, pushed
        assert total(site.infer("remote")) == 5
        site.kill()
        site.start()
        assert total(site.infer("remote")) == 5


def test_a_budget_holds_for_concurrent_requests_and_after_a_crash(hq, tmp_path):
    with Site(tmp_path, "thrifty", ["add"]) as site:
        site.configure([hq.upstream_of(site, requests_per_day=5, budget_holders=["thrifty"])], [REMOTE])
        before = hq.received()
        with ThreadPoolExecutor(12) as threads:
            rejected = [response for response in threads.map(site.infer, ["remote"] * 12) if response.status != 200]
        assert (len(rejected), hq.received() - before) == (7, 5)
        assert all(b"requests_per_day" in response.body and response.headers["retry-after"] for response in rejected)
        site.wait_until(lambda: "requests_per_day" in site.run("status").stdout)
        site.kill()
        site.start()
        assert b"requests_per_day" in site.infer("remote").body
        assert (total(site.infer("add")), hq.received() - before) == (5, 5)


def test_a_byte_budget_rejects_only_what_does_not_fit(edge, hq):
    settings = hq.upstream_of(edge, name="metered", bytes_per_day="64KiB", budget_holders=["edge"])
    edge.configure([settings], [route("remote", "missing", "metered", model="add")])
    large = {"inputs": [{"name": name, "datatype": "FP32", "shape": [10_000], "data": [1] * 10_000} for name in "ab"]}
    rejected = edge.infer("remote", large)
    assert b"bytes_per_day" in rejected.body and b"LIMIT_EXCEEDED" in rejected.body
    assert total(edge.infer("remote")) == 5


def test_jobs_wait_for_a_stopped_upstream_without_using_attempts(edge, tmp_path):
    with Site(tmp_path, "other", ["add"]) as other:
        edge.configure([upstream("hq", other.http)], [REMOTE])
        assert total(edge.infer("remote")) == 5
        other.kill()
        edge.wait_until(lambda: edge.infer("remote").status == 503)
        jobs = [edge.infer("remote", addends(float(number)), {"Prefer": "respond-async"}).json()["id"] for number in range(10)]
        # Jobs of local models pass them.
        local = edge.infer("add", headers={"Prefer": "respond-async"}).json()
        assert edge.finished(local["id"])["status"] == "succeeded"
        edge.wait_until(lambda: "hq" in edge.run("status").stdout)
        assert {edge.job(job)["completed_at"] for job in jobs} == {None}
        assert "a target of its route" in edge.command("jobs", jobs[0])["error"]
        assert "hq/add does not answer" in edge.run("models", "remote").stdout

        other.start()
        for number, job in enumerate(map(edge.finished, jobs)):
            assert (job["status"], job["attempts"], job["failures"]) == ("succeeded", 1, []), job
            assert total(edge.get(job["urls"]["output"])) == number + 3
        edge.wait_until(lambda: "hq" not in edge.run("status").stdout)


def test_the_commands_show_a_working_upstream(edge, hq, to_hq):
    to_hq(REMOTE, route("add-fails", "failed", model="add"))
    assert total(edge.infer("remote")) == 5
    listed = edge.run("upstreams")
    assert listed.returncode == 0 and all(word in listed.stdout for word in ("hq", "remote", "hq/add")), listed
    assert [row["name"] for row in edge.command("upstreams")["upstreams"]] == ["hq"]
    before, checked = hq.received(), edge.run("upstreams", "--check")
    assert (checked.returncode, hq.received() - before) == (0, 2), checked
    edge.wait_until(lambda: edge.run("status").returncode == 0)


def test_status_names_a_route_that_no_request_can_reach(edge):
    edge.configure([], [route("colour", "full", None, model="color")])
    edge.wait_until(lambda: "no node has the route's model" in edge.run("status").stdout)
    edge.configure([], [route("colour", "full missing", None, model="color")])
    edge.wait_until(lambda: edge.run("status").returncode == 0)


def test_the_commands_name_what_is_wrong(edge, hq):
    upstreams = [
        upstream("stopped", f"127.0.0.1:{free_port()}"),
        hq.upstream_of(edge, name="locked", key_file=edge.secret("wrong.key", "lsk_wrong")),
        hq.upstream_of(edge),
    ]
    edge.configure(upstreams, [route(f"via-{row['name']}", "missing", row["name"], model="absent") for row in upstreams])
    assert [edge.infer(f"via-{row['name']}").status for row in upstreams] == [503, 503, 404]
    checked = edge.run("upstreams", "--check")
    assert checked.returncode == 1
    assert all(word in checked.stdout for word in ("stopped", "reached", "locked", "key", "hq/absent")), checked
    edge.wait_until(lambda: all(word in edge.run("status").stdout for word in ("stopped", "locked", "absent")))
