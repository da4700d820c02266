"""Reads the programs' files. Only what a vendor spells in its own way is changed, into the standard's spelling."""

import re
from pathlib import Path
from xml.etree import ElementTree

from harness import ROOT
from interpreter import Program

CURRENT = ROOT / "deploy/plc"
# The code of that manual, byte for byte.
RELEASED = Path(__file__).parent / "0.4.0"

# What that manual declared in its prose.
RELEASED_DECLARATIONS = {
    "rockwell.st": "Line, Seen : ARRAY[0..37] OF INT; Request, Done, Pass : BOOL; Number, Recipe : INT; Timeout : FBD_TIMER;",
    "rockwell-serial.st": "Line : ARRAY[0..37] OF INT; Serial : STRING;",
    "siemens.scl": "Line : ARRAY[0..37] OF INT;",
    "trigger-wire.st": "Out, Seen : ARRAY[0..37] OF INT;",
}


def source(file):
    """The text that the vendor's editor shows."""
    if file.suffix == ".L5X":
        return "".join(f"{line.text}\n" for line in ElementTree.parse(file).iter("Line"))
    return file.read_text()


def declarations(file):
    if file.parent == RELEASED:
        return RELEASED_DECLARATIONS.get(file.name, "")
    tags = [tag.attrib for tag in ElementTree.parse(file).iter("Tag")]
    array = lambda tag: f"ARRAY[0..{int(tag['Dimensions']) - 1}] OF" if "Dimensions" in tag else ""
    return " ".join(f"{tag['Name']} : {array(tag)} {tag['DataType']};" for tag in tags)


def load(file):
    text, is_logix = source(file), file.name.startswith("rockwell")
    if file.suffix == ".scl":
        data_block = r'DATA_BLOCK "Lineside".*?STRUCT(.*?)END_STRUCT;\s*BEGIN\s*END_DATA_BLOCK\s*(FUNCTION_BLOCK \S+)'
        text = re.sub(data_block, r"\2 VAR \1 END_VAR", text, flags=re.S)
        text = re.sub(r'"Lineside"\.|"|\B#|\bBEGIN\b', "", text)
    if is_logix:
        text = "VAR FirstScan : BOOL; END_VAR\n" + text.replace("S:FS", "FirstScan")
    if is_logix or file.parent == RELEASED:
        text = f"PROGRAM Main VAR {declarations(file)} END_VAR\n{text}END_PROGRAM"
    return Program(text, is_logix)
