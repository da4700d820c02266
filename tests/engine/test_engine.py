"""Jobs that survive their machine: what was taken ends once, whatever burns."""

import threading
import time

from line import Line, add, later, until
from servers import BIN, Servers, certificate


def test_a_burnt_machine_loses_no_job(line):
    """1,000 jobs, 20 of them with bodies of 2 MB. Their machine dies before it has run half of them, and its disk with it."""
    assert line.copies() == {3}
    long = [add(*([float(number)] * 250_000)) for number in range(20)]
    long = line.submit("paint", long, **later(30))
    some = line.submit("paint", [add(float(number)) for number in range(480)])
    more = line.submit("paint", [add(float(number)) for number in range(500)], **later(30))
    jobs = {job["id"]: job for job in long + some + more}
    assert len(jobs) == 1000 and {job["durability"] for job in jobs.values()} == {"cluster"}
    line.burn("paint")

    ended = line.ended("press", jobs)
    assert {job["status"] for job in ended.values()} == {"succeeded"}
    for name in ["press", "weld"]:
        for number, job in [*enumerate(some), *enumerate(more), *enumerate(long)]:
            if number < 20:
                assert line.output(name, job["id"])[0] == number + 1
    taken = [row[0] for name in ["press", "weld"] for row in line.rows(name)]
    assert len(taken) == len(set(taken)) >= 520


def test_a_server_that_leads_is_killed_while_jobs_come(line, servers):
    assert line.copies() == {3}
    leader, taken = until(servers.leader, servers.logs), []
    requests = [add(float(number)) for number in range(400)]
    handing_in = threading.Thread(target=line.submit, args=("weld", requests, taken))
    handing_in.start()
    line.until(lambda: len(taken) > 100)
    servers.kill(leader)
    assert len(taken) < 400
    handing_in.join()
    assert len(taken) == 400
    assert {job["status"] for job in line.ended("press", [job["id"] for job in taken]).values()} == {"succeeded"}
    servers.start(leader)
    line.until(lambda: all(engine["error"] is None for engine in line.engines().values()))


def test_without_a_majority_jobs_are_refused_in_time_and_taken_again_afterwards(line, servers):
    assert line.copies() == {3}
    servers.kill("a"), servers.kill("b")
    for _ in range(2):
        begun = time.monotonic()
        status, headers, document = line.post("press", add(1.0), Prefer="respond-async")
        assert (status, document["code"]) == (503, "COPIES_UNAVAILABLE") and headers["Retry-After"], document
        # Ten seconds, on a machine that does nothing else.
        assert time.monotonic() - begun < 30
    # What is asked for at once needs no copies.
    assert line.post("press", add(1.0))[0] == 200
    line.until(lambda: not line.engines()["press"]["connected"])
    assert line.engines()["press"]["error"]
    servers.start("a"), servers.start("b")
    job = until(lambda: line.submit("press", [add(1.0)]), line.logs)[0]
    assert line.ended("weld", [job["id"]])[job["id"]]["durability"] == "cluster"


def test_a_member_that_was_off_runs_nothing_twice(line):
    assert line.copies() == {3}
    jobs = [job["id"] for job in line.submit("paint", [add(float(number)) for number in range(50)], **later(15))]
    [unwanted] = [job["id"] for job in line.submit("paint", [add(1.0)], **later(3600))]

    def taken():
        return {known_as: status for name in ["press", "weld"] for known_as, status, _ in line.rows(name)}

    line.kill("paint")
    line.ended("weld", jobs)
    line.until(lambda: taken().get(unwanted) == "delayed")
    line.again("paint")
    line.ended("paint", jobs)
    # Its rows have the results of others: it has begun none.
    assert {(status, attempt) for _, status, attempt in line.rows("paint")} == {("succeeded", 0), ("held", 0)}
    assert all(line.output("paint", job) == [number + 1] for number, job in enumerate(jobs))
    # Whoever is to run a job is told at once that nobody wants it any more.
    status, _, document = line.post("paint", "", f"/v1/predictions/{unwanted}/cancel")
    assert (status, document["id"], document["status"]) == (200, unwanted, "canceled")
    assert taken()[unwanted] == "canceled"
    line.ended("paint", [unwanted])


def test_an_old_server_is_refused_with_the_reason(tmp_path):
    (tmp_path / "nats").mkdir(), (tmp_path / "line").mkdir()
    servers = Servers(tmp_path / "nats", "a", BIN / "old/bin/nats-server")
    line = Line(tmp_path / "line", servers.urls, ["press"], LINESIDE__JOBS__NATS_REQUIRED="false")
    try:
        line.until(lambda: "2.12" in (line.engines()["press"]["error"] or ""))
        line.until(lambda: "2.12" in line.status())
        [job] = line.submit("press", [add(1.0)])
        assert job["durability"] == "machine"
        assert line.ended("press", [job["id"]])[job["id"]]["status"] == "succeeded"
    finally:
        line.close()
        servers.close()


def test_one_server_keeps_one_copy_and_is_not_called_a_cluster(tmp_path):
    (tmp_path / "nats").mkdir(), (tmp_path / "line").mkdir()
    servers = Servers(tmp_path / "nats", "a")
    line = Line(tmp_path / "line", servers.urls, ["press"])
    try:
        assert line.copies() == {1}
        assert line.submit("press", [add(1.0)])[0]["durability"] == "server"
    finally:
        line.close()
        servers.close()


def test_a_server_with_tls_wants_a_password(tmp_path):
    (tmp_path / "nats").mkdir(), (tmp_path / "line").mkdir()
    authority, key = certificate(tmp_path)
    settings = [
        f'tls {{ cert_file: "{authority}", key_file: "{key}" }}', 'authorization { user: line-4, password: "ge heim" }',
    ]  # fmt: skip
    servers = Servers(tmp_path / "nats", "a", settings=settings)
    password = tmp_path / "password"
    password.write_text("wrong\n")
    urls = [url.replace("nats://", "tls://line-4@") for url in servers.urls]
    files = {"LINESIDE__JOBS__NATS_PASSWORD_FILE": str(password), "LINESIDE__JOBS__NATS_CA": str(authority)}
    line = Line(tmp_path / "line", urls, ["press"], **files)
    try:
        line.until(lambda: "authorization" in (line.engines()["press"]["error"] or ""))
        # It is read again at each connection.
        password.write_text("ge heim\n")
        assert line.copies() == {1}
        assert line.submit("press", [add(1.0)])[0]["durability"] == "server"
    finally:
        line.close()
        servers.close()
