"""A new version meets the known bad parts before it serves."""

import json
import shutil

from line import CLASSES, CLASSIFIER, TRAYS, surfaces

IMAGES = surfaces(*(f"{name}-{number:02}" for name in CLASSES for number in range(3)))


def passing(folder, *labels, rollout=""):
    """Saves the classifier with settings under which these defects are OK."""
    folder.mkdir(parents=True)
    shutil.copy(CLASSIFIER, folder)
    settings = (CLASSIFIER.parents[1] / "model.toml").read_text()
    assert 'ok = ["ok"]' in settings
    (folder / "model.toml").write_text(rollout + settings.replace('ok = ["ok"]', f"ok = {json.dumps(['ok', *labels])}"))
    return folder


def push(line, name, folder, *flags):
    return line.run("models", "push", folder, "--name", name, *flags, timeout=120)


def verdict(line, name, part):
    return json.loads(line.post(f"/v2/models/{name}/predict", IMAGES[part].read_bytes()).body)["verdict"].lower()


def test_a_version_that_passes_most_bad_parts_needs_accept_and_a_rollback_does_not(line, tmp_path):
    line.inspect("guarded", IMAGES)
    blind = passing(tmp_path / "blind", "scratch", "dent", "stain")
    for flags in [[], ["--force"], ["--canary", "10"]]:
        done = push(line, "guarded", blind, *flags)
        assert done.returncode == 1 and "passes 9 of 12 recorded parts" in done.stderr and "--accept" in done.stderr, done
    assert verdict(line, "guarded", "dent-00") == "nok"
    assert push(line, "guarded", blind, "--accept").returncode == 0
    assert verdict(line, "guarded", "dent-00") == "ok"
    line.command("models", "rollback", "guarded", timeout=60)
    # The cluster still has these files, and a push would serve them again.
    assert "recorded parts" in push(line, "guarded", blind).stderr
    line.command("models", "rollback", "guarded", "--to", "2", timeout=60)
    assert verdict(line, "guarded", "dent-00") == "ok"


def test_one_confirmed_part_rejects_a_version(line, tmp_path):
    ids = line.inspect("confirmed", IMAGES)
    lenient = passing(tmp_path / "lenient", "stain")
    line.command("records", "correct", ids["stain-01"], "nok")
    done = push(line, "confirmed", lenient)
    assert done.returncode == 1 and f"confirmed as bad: {ids['stain-01']}" in done.stderr, done
    line.command("records", "correct", ids["stain-01"], "ok")
    assert push(line, "confirmed", lenient).returncode == 0


def test_parts_that_were_corrected_to_ok_do_not_count(line, tmp_path):
    for part, record in line.inspect("honest", IMAGES).items():
        if part.startswith(("scratch", "dent", "stain")):
            line.command("records", "correct", record, "ok")
    assert push(line, "honest", passing(tmp_path / "right", "scratch", "dent", "stain")).returncode == 0


def test_a_canary_that_is_copied_in_fails_before_it_gets_a_request(line, tmp_path):
    line.inspect("canary", IMAGES)
    blind = passing(tmp_path / "2", "scratch", "dent", "stain", rollout='rollout = "100%"\n')
    blind.rename(line.models / "canary/2")

    def has_failed():
        assert verdict(line, "canary", "dent-00") == "nok"
        return "recorded parts" in line.run("rollout", "status", "canary").stdout

    line.wait_until(has_failed)


def test_a_canary_that_cannot_be_compared_fails_too(line, tmp_path):
    line.inspect("mute", IMAGES)
    settings = passing(tmp_path / "2") / "model.toml"
    settings.write_text('rollout = "100%"\n' + settings.read_text().partition("[predict.verdict]")[0])
    settings.parent.rename(line.models / "mute/2")
    line.wait_until(lambda: "cannot be tried on the known bad parts" in line.run("rollout", "status", "mute").stdout)
    assert verdict(line, "mute", "dent-00") == "nok"


def test_the_model_of_a_step_meets_the_bad_parts_of_its_pipeline(line, tmp_path):
    ids = line.inspect("tray-inspection", {"known-bad": TRAYS / "scratched.png"})
    line.command("records", "correct", ids["known-bad"], "nok")
    # The pipeline goes by the step's label, not by its verdict.
    settings = passing(tmp_path / "blind") / "model.toml"
    settings.write_text(settings.read_text().replace('"scratch"', '"ok"'))
    try:
        done = push(line, "surface-defects", settings.parent)
        assert done.returncode == 1 and "of tray-inspection" in done.stderr, done
    finally:
        line.command("records", "correct", ids["known-bad"], "--undo")
