"""An engineer teaches a running line again. Each part is judged by one whole recipe, and the other product by its own."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from urllib.request import urlopen

import pytest
from harness import Member
from harness.engineer import Engineer
from plant import PROGRAM, TIMEOUT_S, Camera, part, png

pytestmark = pytest.mark.full

WIDE, TIGHT = [0, 0, 320, 200], [100, 20, 300, 200]


class Press:
    """A station for calls, and its engineer."""

    def __init__(self, member, camera):
        self.member, self.camera, self.engineer = member, camera, Engineer(member)
        self.table = {"name": "press", "member": member.name, "deadline": "30s", "record": True}
        self.table |= {"camera": f"http://127.0.0.1:{camera.server_port}/", "camera_delay": "0s"}

    def teach(self, recipe, model, region):
        path = f"/v1/teaching/press/images?label=good&recipe={recipe}"
        for number in range(10):
            assert self.engineer.send("POST", path, png(part(number))).status == 200
        self.engineer.call("teaching.start", station="press", recipe=recipe, model=model, size=112, region=region)

        def ended():
            state = self.engineer.call("teaching.get", station="press", recipe=recipe)
            return not state["running"] and state

        state = self.member.wait_until(ended, TIMEOUT_S)
        assert not state["error"], state["error"]
        return {str(recipe): state["taught"]["id"]}

    def change(self, recipes, **more):
        revision = self.engineer.call("stations.settings", station="press")["revision"]
        return {"settings": self.table | {"recipes": recipes}, "revision": revision, **more}

    def review(self, change):
        poll = lambda: self.engineer.call("stations.review", **change)
        review = self.member.wait_until(lambda: not (now := poll())["running"] and now, TIMEOUT_S)
        assert not review["error"], review
        return review

    def apply(self, change):
        """Returns the recipes, once the line runs them."""
        self.engineer.call("stations.apply", **change)
        wanted = self.history()[0]["recipes"]
        running = lambda: [one["recipe_details"] for one in self.engineer.call("stations.list")["stations"] if one["running"]]
        self.member.wait_until(lambda: running() == [wanted], TIMEOUT_S)
        return wanted

    def history(self):
        return self.engineer.call("stations.history", station="press")["revisions"]

    def trigger(self, recipe):
        return self.member.call("/v1/stations/press/trigger", {"recipe": recipe})

    def records(self, query):
        return self.engineer.send("GET", f"/v1/records?station=press&{query}").json()["records"]


def test_a_recipe_is_taught_reviewed_applied_and_restored_while_parts_run(tmp_path):
    with Camera() as camera, Member(tmp_path, binary=PROGRAM) as member:
        press = Press(member, camera)
        engineer = press.engineer
        # As 0.4.0 did it: the first recipe follows the newest version.
        press.teach(1, "plates", WIDE)
        engineer.call("teaching.publish", station="press", recipe=1)
        member.wait_for_models(["plates"])
        trays = {"model": "trays", "name": "Trays"}
        first = {"1": {"model": "plates", "region": WIDE}, "2": trays}
        # The two files that the camera gives of its part.
        for _ in range(2):
            with urlopen(press.table["camera"]) as shot:
                assert engineer.send("POST", "/v1/teaching/press/images?label=good&recipe=2", shot.read()).status == 200
        before = press.apply(press.change(first, taught=press.teach(2, "trays", [])))
        member.wait_until(lambda: press.trigger(2)["result"] == "OK", TIMEOUT_S)
        member.wait_until(lambda: press.records("verdict=ok&model=trays"))
        # An image that taught the line's version shows nothing about a change.
        [same] = press.review(press.change(first | {"2": trays | {"version": 1, "threshold": 0.6}}))["recipes"]
        assert same["compared"] == 0 < same["left_out"]
        camera.image = part(20, "stain")
        member.wait_until(lambda: press.trigger(1)["result"] == "NOK", TIMEOUT_S)
        [stained] = member.wait_until(lambda: press.records("verdict=nok"))

        taught = press.teach(1, "plates", TIGHT)
        assert "whose region it does not fit" in engineer.error("teaching.publish", station="press", recipe=1, replace=True)
        lenient = {"1": {"model": "plates", "region": TIGHT, "threshold": 0.99}, "2": trays | {"version": 1}}
        change = press.change(lenient, taught=taught)
        assert "not compared" in engineer.error("stations.apply", **change)
        review = press.review(change)
        [compared] = review["recipes"]
        assert (review["needs_accept"], review["restarts"], review["deadline"]["fits"]) == (True, False, True)
        assert (compared["recipe"], compared["nok_to_ok"], compared["parts"][0]["id"]) == (1, 1, stained["id"])
        assert "confirm that with accept" in engineer.error("stations.apply", **change)

        stop = threading.Event()

        def convey():
            results = []
            while not stop.wait(0.2):
                results += [press.trigger(1), press.trigger(2)]
            return results

        with ThreadPoolExecutor() as pool:
            conveyor = pool.submit(convey)
            try:
                after = press.apply(change | {"accept": True})
                member.wait_until(lambda: len(press.records("verdict=ok&model=plates")) > 2)
                # By the version that judged it, also when that is no longer loaded.
                member.wait_until(lambda: engineer.send("GET", "/v2/models/plates").json()["versions"] == ["2"], TIMEOUT_S)
                heatmap = engineer.send("GET", f"/v1/records/{stained['id']}/heatmap").json()
                assert (heatmap.get("version"), heatmap.get("region")) == ("1", WIDE), heatmap
                oldest = press.history()[-1]
                assert (oldest["lacks"], oldest["recipes"]["1"]["version"]) == ([], 1)
                restore = press.change(oldest["settings"]["recipes"])
                review = press.review(restore)
                assert (review["needs_accept"], review["warnings"]) == (False, [])
                assert press.apply(restore)["2"] == before["2"]
            finally:
                stop.set()
            results = conveyor.result()

        assert [one["number"] for one in results] == list(range(results[0]["number"], results[-1]["number"] + 1))
        for one in results[::2]:
            is_new = one["recipe_revision"] == after["1"]["revision"]
            expected = ("OK", "2", TIGHT) if is_new else ("NOK", "1", WIDE)
            assert (one["result"], one["model_version"], one["prediction"]["region"]) == expected, json.dumps(one)
        assert {(one["result"], one["recipe_revision"]) for one in results[1::2]} == {("NOK", before["2"]["revision"])}

        # A missed defect: its image is still in memory, and a correction keeps it.
        missed = next(one for one in press.records("verdict=ok") if one["image_buffered"])
        assert engineer.send("POST", f"/v1/records/{missed['id']}/correction", {"verdict": "nok"}).json()["image"]
        image = engineer.send("GET", f"/v1/records/{missed['id']}/image").body
        path = f"/v1/teaching/press/images?label=bad&recipe=1&record={missed['id']}"
        assert engineer.send("POST", path, image).status == 200
        assert engineer.call("teaching.get", station="press", recipe=1)["records"] == {missed["id"]: "bad"}
        report = engineer.call("teaching.report", model="plates", version="1")
        assert (len(report["taught"]["good"]), report["threshold"]) == (10, 0.5)
        assert engineer.call("teaching.report", model="plates", version="99")["reason"] == "no node serves this version"

        engineer.call("teaching.start", station="press", recipe=1, model="plates")
        member.wait_until(lambda: engineer.call("teaching.get", station="press", recipe=1)["running"]["step"])
        member.kill()
        member.start()
        assert Engineer(member, engineer.key).call("teaching.get", station="press", recipe=1)["interrupted"]
        member.wait_until(lambda: member.fetch("/v2/models/plates/versions/1/ready"), TIMEOUT_S)


def test_an_apply_that_fails_leaves_neither_a_pin_nor_a_version(tmp_path):
    with Camera() as camera, Member(tmp_path, binary=PROGRAM) as member:
        press = Press(member, camera)
        engineer, recipes = press.engineer, {"1": {"model": "plates", "region": WIDE}}
        taught = press.teach(1, "plates", WIDE)
        engineer.call("teaching.publish", station="press", recipe=1)
        member.wait_for_models(["plates"])
        press.apply(press.change(recipes))
        before = engineer.call("stations.settings", station="press")

        # The last step would fail, at the password.
        (member.data_dir / "secrets").touch()
        change = press.change(recipes, taught=taught, accept=True, password="secret")
        change["settings"]["camera_user"] = "anna"
        assert "cannot be written" in engineer.error("stations.apply", **change)
        assert engineer.call("stations.settings", station="press") == before

        # The second step fails, after the pin.
        [settings] = (member.data_dir / "commissioning").rglob("model.toml")
        settings.write_text("")
        assert "was edited" in engineer.error("stations.apply", **press.change(recipes, taught=taught, accept=True))
        after = engineer.call("stations.settings", station="press")
        assert after["revision"] != before["revision"] and after["settings"] == before["settings"]
        assert engineer.send("GET", "/v2/models/plates").json()["versions"] == ["1"]
