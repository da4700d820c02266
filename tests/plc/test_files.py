"""The programs' files, without a station."""

import itertools
import re
import struct

import pytest
from harness import ROOT
from interpreter import Fault, Program
from lark import UnexpectedInput
from programs import CURRENT, RELEASED, load, source

PART_ID = range(22, 38)


def test_the_manual_links_each_file_and_shows_no_other_program():
    linked, link = set(), re.compile(r"deploy/plc/([\w.-]+)\)")
    for page in (ROOT / "docs").rglob("*.md"):
        linked.update(link.findall(page.read_text()))
        for before, rest in itertools.pairwise(page.read_text().split("```iecst\n")):
            assert rest.partition("```")[0] == source(CURRENT / link.findall(before)[-1])
    assert linked == {file.name for file in CURRENT.iterdir()}


def name_part(program, text):
    """Returns the bytes of the identifier's registers."""
    serial = program.variables["SERIAL"]
    serial["LEN"].set(len(text))
    for index, byte in enumerate(text):
        serial["DATA"][index].set(byte)
    program.scan()
    return struct.pack("<16h", *(program.variables["LINE"][offset].value for offset in PART_ID))


def test_a_rockwell_serial_number_of_any_length_replaces_the_one_before():
    program = load(CURRENT / "rockwell-serial.L5X")
    for length in [82, 33, 32, 31, 5, 0]:
        text = bytes(range(40, 40 + length))
        assert name_part(program, text) == text[:32].ljust(32, b"\0")


def test_the_released_rockwell_text_works_until_a_full_string_halts_the_controller():
    program = load(RELEASED / "rockwell-serial.st")
    assert name_part(program, b"SN-1").startswith(b"SN-1\0")
    with pytest.raises(Fault, match="index 82 is out of range"):
        name_part(program, b"x" * 82)


@pytest.mark.parametrize(
    ("statement", "error"),
    [
        ("Other := 1;", Fault),
        ("Number := 32767 + 1;", Fault),
        ("Flag := Number;", Fault),
        ("IF Number THEN Flag := TRUE; END_IF;", Fault),
        ("IF Flag THEN Number := 1;", UnexpectedInput),
    ],
)
def test_the_interpreter_rejects_what_a_plc_may(statement, error):
    with pytest.raises(error):
        Program(f"PROGRAM Main VAR Number : INT; Flag : BOOL; END_VAR {statement} END_PROGRAM").scan()
