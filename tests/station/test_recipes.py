"""A recipe's version stays while others come, changes between two parts, and is restored."""

import shutil

from cameras import PASSWORD, USER
from line import Line, verdict
from parts import SETTINGS


def test_a_pinned_version_is_kept_switched_and_restored_without_a_restart(tmp_path, models, web):
    camera = web.url("snapshot", "pinned")
    with Line(tmp_path, [], models=shutil.copytree(models, tmp_path / "models")).secret("lens", PASSWORD) as line:
        line.wait_for_models(["reader"])

        def push(version):
            (file := tmp_path / "cell.toml").write_text(
                f'[[stations]]\nname = "cell"\nmember = "line"\nmodel = "reader"\nversion = {version}\n'
                f'deadline = "10s"\nrecord = true\ncamera = "{camera}"\ncamera_delay = "0s"\n'
                f'camera_user = "{USER}"\ncamera_password_file = "lens"\n'
            )
            line.command("config", "push", file)

        def runs(version):
            recipe = lambda: line.station("cell").get("recipe_details", {}).get("0", {})
            line.wait_until(lambda: recipe().get("version") == version)
            return recipe()

        def inspect(recipe):
            result = line.trigger("cell")
            assert (result["model_version"], result["recipe_revision"]) == (str(recipe["version"]), recipe["revision"]), result
            return result["number"], verdict(result)[0]

        push(1)
        first = runs(1)
        line.wait_for_camera("cell")
        assert inspect(first) == (1, "OK")

        # Version 2 does not exist yet, and then calls good parts bad.
        push(2)
        line.wait_for_problem("goes on with its earlier settings")
        assert inspect(first) == (2, "OK")
        (tmp_path / "model.toml").write_text(SETTINGS.replace('ok = ["good"]', 'ok = ["bad"]'))
        line.command("models", "push", tmp_path / "model.toml", "--name", "reader")
        second = runs(2)
        assert inspect(second) == (3, "NOK")

        revisions = line.command("stations", "history", "cell")["revisions"]
        assert [one["recipes"]["0"] for one in revisions] == [second, first]
        assert revisions[0]["changes"] == [{"recipe": 0, "key": "version", "from": 1, "to": 2}]
        assert "station cell: version from 1 to 2" in line.run("config", "undo", "--check").stderr
        line.command("stations", "restore", "cell")
        assert inspect(runs(1)) == (4, "OK")
        assert first["revision"] in line.run("stations", "show", "cell").stdout
        found = lambda: line.command("records", "--station", "cell")["records"]
        line.wait_until(lambda: len(found()) == 4)
        assert [one["recipe_revision"] for one in found()] == [one["revision"] for one in [first, second, first, first]]

        assert line.run("models", "rollback", "reader").returncode == 0
        line.wait_until(lambda: "version 2 of the model reader" in line.run("stations", "restore", "cell", "--check").stderr)
        line.command("stations", "rm", "cell")
        line.wait_until(lambda: not line.station("cell"))
        line.command("stations", "restore", "cell")
        runs(1)
