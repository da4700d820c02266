"""Members get the patient settings, unless a test or a benchmark needs others."""

import subprocess
import tomllib

from harness import Member
from harness.patient import PATIENT_VARIABLE


def settings_of(member):
    """The stall timeout, whether the queue limit adapts, and whether dials are patient."""
    command = [member.binary, "config", "show", "--data-dir", member.data_dir]
    shown = tomllib.loads(subprocess.check_output(command, env=member.environment(), text=True))
    return shown["gateway"]["stall_after"], shown["node"]["adaptive"], PATIENT_VARIABLE in member.environment()


def test_a_member_is_patient_unless_it_must_detect_a_failure(tmp_path):
    assert settings_of(Member(tmp_path)) == ("10s", False, True)
    assert settings_of(Member(tmp_path, detecting=True)) == ("250ms", False, False)


def test_a_test_s_own_variable_or_file_wins(tmp_path):
    (file := tmp_path / "own.toml").write_text('gateway.stall_after = "1s"\n')
    for settings in [{"LINESIDE__GATEWAY__STALL_AFTER": "1s"}, {"LINESIDE_CONFIG": str(file)}]:
        assert settings_of(Member(tmp_path, settings=settings)) == ("1s", False, True)


def test_a_benchmark_keeps_the_product_s_defaults(tmp_path, monkeypatch):
    monkeypatch.delenv(PATIENT_VARIABLE)
    assert settings_of(Member(tmp_path)) == ("250ms", True, False)
