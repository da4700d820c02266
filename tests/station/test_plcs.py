"""EtherNet/IP and S7, recipes and part identifiers."""

import contextlib
import json
import os
import random
import subprocess

import pytest
from cameras import LOGIN
from harness import TIMEOUT_S, free_port, random_seed
from line import (
    ACKNOWLEDGE,
    ERROR,
    PART,
    READY,
    RESULT,
    RESULT_PART,
    RESULTS,
    SCORE,
    TRIGGER,
    Line,
    Plc,
    join,
    modbus_server,
    serves,
    station,
    verdict,
)
from parts import RECIPES, Part
from plcs import PART_ID, RECIPE, RESULT_RECIPE, S7, WORDS, Logix
from records import Records

PARTS = int(os.environ.get("LINESIDE_STATION_PARTS", 12))
UNKNOWN_RECIPE = 18


def present(plc, scene, part, recipe):
    """The manual's Structured Text, up to the trigger."""
    plc.wait_for(lambda words: words[READY])
    scene.part = part
    plc.write_text(PART_ID, f"SN-{part.number:029}")
    plc.write(PART, part.number, recipe)
    plc.write(TRIGGER, 1)


def take_result(plc):
    words = plc.wait_for(lambda words: words[RESULT])
    plc.write(TRIGGER, 0, 1)
    plc.wait_for(lambda words: not words[RESULT])
    plc.write(ACKNOWLEDGE, 0)
    return words


@pytest.mark.parametrize("family", [Logix, S7])
def test_every_result_has_its_part_and_recipe_while_a_node_dies_and_the_plc_restarts(family, models, web, tmp_path):
    defects, name = random.Random(random_seed()), family.__name__
    kill_at, restart_at = PARTS // 3, 2 * PARTS // 3
    with contextlib.ExitStack() as stack:
        plc = stack.enter_context(family(tmp_path))
        table = station(name, web.url("snapshot", name, LOGIN), plc.trigger(part_id_length=32), RECIPES, record=True)
        line = stack.enter_context(Line(tmp_path, [table], role="gateway", detecting=True))
        first = stack.enter_context(join(line, "first", models))
        line.wait_for_models(RECIPES.values())
        line.wait_for_camera(name)
        judged, errors = {}, []
        for number in range(1, PARTS + 1):
            part, recipe = Part(number, defects.random() < 0.4), 1 + number % 2
            if number == kill_at:
                stack.enter_context(join(line, "second", models))
                line.wait_until(lambda: serves(line, "second", RECIPES.values()))
            present(plc, web.scenes[name], part, recipe)
            if number == kill_at:
                first.kill()
            if number == restart_at:
                plc.kill()
                line.wait_for_problem("the PLC at")
                # Whatever the station has, it must not give this PLC a verdict.
                if plc.start().wait_for(lambda words: words[READY] or words[RESULT])[RESULT]:
                    assert RESULTS[take_result(plc)[RESULT]] == "error"
                continue
            words = take_result(plc)
            assert (words[RESULT_PART], words[RESULT_RECIPE]) == (number, recipe), words
            if words[ERROR]:
                assert RESULTS[words[RESULT]] == "error", words
                errors += [] if number == kill_at else [words]
            else:
                assert (RESULTS[words[RESULT]], words[SCORE]) == part.verdict_by(recipe), (part, words)
                judged[f"SN-{number:029}"] = (recipe, RECIPES[recipe], RESULTS[words[RESULT]].lower())
        print(len(judged), "verdicts for", PARTS, "parts; errors outside the faults:", errors)
        assert len(errors) <= PARTS // 100
        records = Records.with_new_key(line)
        line.wait_until(lambda: judged.keys() <= {record["part"] for record in records.all(limit=1000)})
        kept = {record["part"]: (record["recipe"], record["model"], record["verdict"]) for record in records.all(limit=1000)}
        assert judged.items() <= kept.items()
        assert {record["provider"] for record in records.all(limit=1000) if record["part"] in judged} == {"cpu"}


@pytest.fixture(scope="module")
def plant(tmp_path_factory, models, web):
    home, port = tmp_path_factory.mktemp("plant"), free_port()
    with Logix(home) as logix, S7(home) as s7:
        for plc in [logix, s7]:
            plc.write(RECIPE, *[77] * (READY - RECIPE), *[0] * (PART_ID - READY), *[77] * (WORDS - PART_ID))
        triggers = {
            "logix": logix.trigger(),
            "s7": s7.trigger(),
            "no-tag": logix.trigger(tag="Absent"),
            "dint": logix.trigger(tag="Wide"),
            "short-tag": logix.trigger(base=WORDS - 21),
            "no-slot": logix.trigger(slot=5),
            "no-block": s7.trigger(db=8),
            "short-block": s7.trigger(base=WORDS - 21),
        }
        stations = [station(name, web.url("snapshot", name, LOGIN), trigger) for name, trigger in triggers.items()]
        server = {**modbus_server(port), "part_id_length": 5, "part_id_byte_order": "little-endian"}
        stations += [
            station("server", web.url("snapshot", "server", LOGIN), server, RECIPES),
            station("called", web.url("snapshot", "called", LOGIN), recipes=RECIPES),
        ]
        with Line(home, stations, models=models) as line:
            line.wait_for_models(RECIPES.values())
            yield line, {"logix": logix, "s7": s7, "server": port}


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("no-tag", "`trigger.tag`"),
        ("dint", "array of INT"),
        ("short-tag", "too short"),
        ("no-slot", "`trigger.slot`"),
        ("no-block", "Optimized block access"),
        ("short-block", "long enough"),
    ],
)
def test_a_mistake_names_the_setting(plant, name, words):
    line, _ = plant
    line.wait_until(lambda: words in str(line.station(name).get("problems")))


@pytest.mark.parametrize("name", ["logix", "s7"])
def test_a_plcs_other_words_are_neither_read_nor_written(plant, web, name):
    line, plcs = plant
    plc, web.scenes[name].part = plcs[name], Part(5, is_bad=True)
    line.wait_for_camera(name)
    plc.wait_for(lambda words: words[READY] == 1)
    plc.write(PART, 40_000)
    plc.write(TRIGGER, 1)
    words = take_result(plc)
    assert (RESULTS[words[RESULT]], words[SCORE], words[RESULT_PART]) == ("NOK", 506, 40_000)
    assert words[:READY] + words[PART_ID:] == [1, 0, 40_000] + [77] * (WORDS - 15)
    assert [line.station(name)["last"][key] for key in ["part", "recipe"]] == ["40000", None]


def test_a_modbus_plc_names_recipe_and_part_and_watch_shows_it(plant, web):
    line, plcs = plant
    line.wait_for_camera("server")
    web.scenes["server"].part = part = Part(6)
    command = [line.binary, "stations", "watch", "server", "--json", "--data-dir", line.data_dir]
    with Plc(plcs["server"]) as plc, subprocess.Popen(["timeout", str(TIMEOUT_S), *command], stdout=subprocess.PIPE) as watch:
        changes = (json.loads(row)["values"] for row in watch.stdout or [])
        assert next(changes)["trigger"] is None
        assert not plc.client.write_registers(PART_ID, [0x4241, 0x4443, 0x4645]).isError()
        assert plc.client.write_registers(RESULT_RECIPE, [1]).isError()
        for recipe, expected in [(2, part.verdict_by(2)), (3, ("error", 0)), (0, ("error", 0))]:
            plc.write(0, 0, 6, recipe)
            plc.write(1)
            assert plc.wait_for(lambda words: words[RESULT])[RESULT_RECIPE] == recipe
            result = plc.take_result()
            assert (result.verdict, result.error) == (expected, 0 if recipe == 2 else UNKNOWN_RECIPE)
            assert line.station("server")["last"]["part"] == "ABCDE"
        assert next(change for change in changes if change.get("result"))["result_recipe"] == 2
        watch.terminate()


def test_a_call_names_its_recipe_and_none_is_a_default(plant, web):
    line, _ = plant
    line.wait_for_camera("called")
    web.scenes["called"].part = part = Part(7)
    for recipe, model in RECIPES.items():
        result = line.command("stations", "trigger", "called", "--recipe", str(recipe))
        assert (result["recipe"], result["model"], verdict(result)) == (recipe, model, part.verdict_by(recipe))
    for body in [{}, {"recipe": 3}]:
        assert line.call("/v1/stations/called/trigger", body)["error"]["name"] == "unknown_recipe"


def test_a_key_needs_the_models_of_all_recipes(plant):
    line, _ = plant
    headers = Records.with_new_key(line, ["infer", "models.statistics"], ["reader"]).headers
    listed = line.wait_until(lambda: line.fetch("/v1/stations", headers=headers)).json()["stations"]
    assert {"logix", "called"} & {row["name"] for row in listed} == {"logix"}
    assert line.post("/v1/stations/called/trigger", {"recipe": 2}, headers).status == 404


def test_unloading_a_model_names_the_recipes_that_need_it(plant):
    line, _ = plant
    unloaded = line.run("models", "unload", RECIPES[2])
    line.command("models", "load", RECIPES[2])
    line.wait_for_models([RECIPES[2]])
    assert unloaded.returncode == 0
    assert f"warning: recipe 2 of the station called uses {RECIPES[2]}, and cannot run without it" in unloaded.stderr
    assert "recipe 1" not in unloaded.stderr
