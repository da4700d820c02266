"""A cluster with cells behind NAT is exported, deleted, and rebuilt from the folder by a PC that is no member."""

import shutil
import time

import pytest
from cells import plant_with_cells
from folders import RESULTS, Folder, camera, result, station
from harness import TIMEOUT_S, copy_models, run
from harness.patient import PATIENT_VARIABLE

TEAMS = {"press": ["--model", "m0*", "--quota", "requests=1000/day"], "weld": ["--model", "m1*", "--rate", "500"], "lab": []}


def five_machines(plant):
    hub = plant.add("hub", "gateway", plant.machine())
    plant.add("office", "up", plant.machine())
    plant.add("server", "node", plant.machine())
    for number in 1, 2:
        cell = plant.member(f"cell{number}", "node", plant.cell())
        cell.settings["LINESIDE__MEMBER__LABELS"] = "place=cell"
        cell.start()
    plant.wait_until(lambda: all(len(member.paths()) == 4 for member in plant.running()), 2 * TIMEOUT_S)
    return hub


def responses(hub, keys, models):
    verdict = hub.post("/v1/stations/press-1/trigger", {}, {"X-Api-Key": keys["lab"]}).json()
    return [verdict.get("prediction"), *(result(hub, model, key) for key in keys.values() for model in models)]


@pytest.mark.parametrize("count", [2, pytest.param(39, marks=pytest.mark.full)])
def test_a_deleted_cluster_returns_from_its_export(tmp_path, monkeypatch, count):
    models = {f"m{number % 3}-{number}": list(RESULTS)[number % len(RESULTS)] for number in range(count)}
    exported = tmp_path / "exported"
    with plant_with_cells(tmp_path / "old") as plant:
        hub = five_machines(plant)
        first = Folder(tmp_path / "first", hub)
        copy_models(first.path / "models", ["surface-defects"])
        for name, operator in models.items():
            first.model(name, operator)
        first.write("settings/place=cell.toml", 'log.level = "info,lineside_mesh=info"\n')
        first.apply()
        keys = {team: hub.command("keys", "create", "--name", team, *flags)["key"] for team, flags in TEAMS.items()}
        with hub.machine.network(), camera() as url:
            (tmp_path / "station.toml").write_text(station("hub", url))
            hub.command("config", "push", tmp_path / "station.toml")
            before = responses(hub, keys, models)
        assert before[0]["verdict"] == "NOK" and 403 in before and before[-count:] == [RESULTS[it] for it in models.values()]
        assert len(hub.command("export", exported, timeout=3 * TIMEOUT_S)["models"]) == count + 1
    shutil.rmtree(tmp_path / "old")

    with plant_with_cells(tmp_path / "new") as plant:
        hub, pc = five_machines(plant), plant.machine()
        hub.command("certs", "admin", "--out", tmp_path / "admin")

        def at_pc(*arguments):
            flags = ["--identity", tmp_path / "admin", "--connect", "10.0.0.1", "--data-dir", tmp_path / "pc"]
            with pc.network():
                done = run(*arguments, *flags, timeout=900)
            assert done.returncode == 0, done.stdout + done.stderr
            return done.stdout

        with hub.machine.network(), camera(url):
            at_pc("apply", exported)
            assert responses(hub, keys, models) == before
        assert at_pc("diff", exported) == ""
        monkeypatch.delenv(PATIENT_VARIABLE)
        start = time.monotonic()
        assert at_pc("apply", exported) == "nothing changes\n"
        print(f"apply with nothing to do: {time.monotonic() - start:.2f} s")
        monkeypatch.undo()
        assert "lineside_mesh" in (plant["cell1"].data_dir / "settings.toml").read_text()
        assert "lineside_mesh" not in (plant["server"].data_dir / "settings.toml").read_text()

        assert "cell2" in at_pc("logs", "cell2")
        metrics = hub.fetch("/metrics").body.decode().splitlines()
        memory = [line for line in metrics if line.startswith("lineside_node_memory_used")]
        assert all(any(f'"{name}"' in line for line in memory) for name in ["office", "server", "cell1", "cell2"]), memory
