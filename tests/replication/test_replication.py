"""Jobs that survive their machine: what was taken ends once, whatever burns."""

import concurrent.futures
import threading
import time

import pytest
from cluster import ADD, JobCluster, add, later
from harness import certificate
from servers import OLD_NATS, NatsCluster
from slow_link import SlowLink


@pytest.mark.full
def test_a_burnt_machine_loses_no_job(cluster):
    """1,000 jobs, 20 of them with bodies of 2 MB. Their machine dies before it has run half of them, and its disk with it."""
    assert cluster.copies() == {3}
    long = [add(*([float(number)] * 250_000)) for number in range(20)]
    long = cluster.submit("paint", long, **later(30))
    some = cluster.submit("paint", [add(float(number)) for number in range(480)])
    more = cluster.submit("paint", [add(float(number)) for number in range(500)], **later(30))
    jobs = {job["id"]: job for job in long + some + more}
    assert len(jobs) == 1000 and {job["durability"] for job in jobs.values()} == {"cluster"}
    cluster.destroy("paint")

    ended = cluster.ended("press", jobs)
    assert {job["status"] for job in ended.values()} == {"succeeded"}
    for name in ["press", "weld"]:
        for number, job in [*enumerate(some), *enumerate(more), *enumerate(long)]:
            if number < 20:
                assert cluster.output(name, job["id"])[0] == number + 1
    taken = [row[0] for name in ["press", "weld"] for row in cluster.rows(name)]
    assert len(taken) == len(set(taken)) >= 520


def test_a_server_that_leads_is_killed_while_jobs_come(cluster, servers):
    assert cluster.copies() == {3}
    leader, taken = servers.wait_until(servers.leader), []
    requests = [add(float(number)) for number in range(400)]
    handing_in = threading.Thread(target=cluster.submit, args=("weld", requests, taken))
    handing_in.start()
    cluster.wait_until(lambda: len(taken) > 100)
    servers[leader].kill()
    assert len(taken) < 400
    handing_in.join()
    assert len(taken) == 400
    assert {job["status"] for job in cluster.ended("press", [job["id"] for job in taken]).values()} == {"succeeded"}
    servers[leader].spawn()
    cluster.wait_until(lambda: all(engine["error"] is None for engine in cluster.engines().values()))


@pytest.mark.full
def test_without_a_majority_jobs_are_refused_in_time_and_taken_again_afterwards(cluster, servers):
    assert cluster.copies() == {3}
    servers["a"].kill(), servers["b"].kill()
    for _ in range(2):
        begun = time.monotonic()
        response = cluster["press"].post(ADD, add(1.0), {"Prefer": "respond-async"})
        assert (response.status, response.json()["code"]) == (503, "COPIES_UNAVAILABLE"), response
        assert response.headers["retry-after"]
        # Ten seconds, on a machine that does nothing else.
        assert time.monotonic() - begun < 30
    # What is asked for at once needs no copies.
    assert cluster["press"].post(ADD, add(1.0)).status == 200
    cluster.wait_until(lambda: not cluster.engines()["press"]["connected"])
    assert cluster.engines()["press"]["error"]
    servers["a"].spawn(), servers["b"].spawn()
    job = cluster.wait_until(lambda: cluster.submit("press", [add(1.0)]))[0]
    assert cluster.ended("weld", [job["id"]])[job["id"]]["durability"] == "cluster"


@pytest.mark.full
def test_a_member_that_was_off_runs_nothing_twice(cluster):
    assert cluster.copies() == {3}
    jobs = [job["id"] for job in cluster.submit("paint", [add(float(number)) for number in range(50)], **later(15))]
    [unwanted] = [job["id"] for job in cluster.submit("paint", [add(1.0)], **later(3600))]

    def taken():
        return {known_as: status for name in ["press", "weld"] for known_as, status, _ in cluster.rows(name)}

    cluster["paint"].kill()
    cluster.ended("weld", jobs)
    cluster.wait_until(lambda: taken().get(unwanted) == "delayed")
    cluster["paint"].start()
    cluster.ended("paint", jobs)
    # Its rows have the results of others: it has begun none.
    assert {(status, attempt) for _, status, attempt in cluster.rows("paint")} == {("succeeded", 0), ("held", 0)}
    assert all(cluster.output("paint", job) == [number + 1] for number, job in enumerate(jobs))
    # Whoever is to run a job is told at once that nobody wants it any more.
    document = cluster["paint"].call(f"/v1/predictions/{unwanted}/cancel", "")
    assert (document["id"], document["status"]) == (unwanted, "canceled")
    assert taken()[unwanted] == "canceled"
    cluster.ended("paint", [unwanted])


def test_an_old_server_is_refused_with_the_reason(tmp_path):
    servers = NatsCluster(tmp_path / "nats", "a", OLD_NATS)
    with servers, JobCluster(tmp_path, servers.urls, ["press"], LINESIDE__JOBS__NATS_REQUIRED="false") as cluster:
        servers.start(), cluster.start()
        cluster.wait_until(lambda: "2.12" in (cluster.engines()["press"]["error"] or ""))
        cluster.wait_until(lambda: "2.12" in cluster["press"].run("status").stdout)
        [job] = cluster.submit("press", [add(1.0)])
        assert job["durability"] == "machine"
        assert cluster.ended("press", [job["id"]])[job["id"]]["status"] == "succeeded"


def test_one_server_keeps_one_copy_and_is_not_called_a_cluster(tmp_path):
    servers = NatsCluster(tmp_path / "nats", "a")
    with servers, JobCluster(tmp_path, servers.urls, ["press"]) as cluster:
        servers.start(), cluster.start()
        assert cluster.copies() == {1}
        assert cluster.submit("press", [add(1.0)])[0]["durability"] == "server"


@pytest.mark.full
def test_large_jobs_cross_a_slow_link_and_so_does_the_next(tmp_path):
    with NatsCluster(tmp_path / "nats", "a") as servers, SlowLink(int(servers.urls[0].rsplit(":")[-1])) as link:
        servers.start()
        with JobCluster(tmp_path, [f"nats://127.0.0.1:{link.port}"], ["press"]) as cluster:
            cluster.start(), cluster.copies()
            post = lambda body: cluster["press"].post(ADD, body, {"Prefer": "respond-async"})
            bodies = [add(1.0) + " " * 1_500_000] * 2
            with concurrent.futures.ThreadPoolExecutor() as threads:
                responses = [*threads.map(post, bodies), post(add(1.0))]
            assert [response.status for response in responses] == [202] * 3, [response.json() for response in responses]
            assert {response.json()["durability"] for response in responses} == {"server"}
            assert "job replication" not in cluster["press"].log_file.read_text()


def test_a_server_with_tls_wants_a_password(tmp_path):
    authority, key = certificate(tmp_path)
    settings = [
        f'tls {{ cert_file: "{authority}", key_file: "{key}" }}', 'authorization { user: line-4, password: "ge heim" }',
    ]  # fmt: skip
    servers = NatsCluster(tmp_path / "nats", "a", settings=settings)
    password = tmp_path / "password"
    password.write_text("wrong\n")
    urls = [url.replace("nats://", "tls://line-4@") for url in servers.urls]
    files = {"LINESIDE__JOBS__NATS_PASSWORD_FILE": str(password), "LINESIDE__JOBS__NATS_CA": str(authority)}
    with servers, JobCluster(tmp_path, urls, ["press"], **files) as cluster:
        servers.start(), cluster.start()
        cluster.wait_until(lambda: "authorization" in (cluster.engines()["press"]["error"] or ""))
        # It is read again at each connection.
        password.write_text("ge heim\n")
        assert cluster.copies() == {1}
        assert cluster.submit("press", [add(1.0)])[0]["durability"] == "server"
