"""Commands, their flags, and the keys of what they write with -o json."""

import re
from itertools import takewhile

from product import Product
from report import Report, names

# Values to try for a flag of which only the help is known.
VALUES = "1 5 12 224 127.0.0.1:1 5s a=1 0,0,64,64 x node infer http cpu fp32 failed nok csv operator on".split()

# The exit code of `status` for a cluster with problems.
DEGRADED = 3


def check_flags(report: Report, product: Product) -> None:
    if report.write:
        report.seen["flags"] = [" ".join(line) for line in lines_of(product, [])]
        return
    commands: dict[tuple[str, ...], list[list[str]]] = {}
    for words in map(str.split, report.released["flags"]):
        command = tuple(takewhile(lambda word: not word.startswith("-"), words))
        commands.setdefault(command, []).append(words[len(command) :])
    for command, flags in commands.items():
        # One process tries all long flags of a command. A short flag or a second value would repeat one of them.
        long = list({flag[0]: flag for flag in flags if flag and flag[0].startswith("--")}.values())
        accepted = [[], *long] if product.accepts([*command, *(word for flag in long for word in flag)]) else []
        for flag in flags:
            line = [*command, *flag]
            report.check_name(flag in accepted or product.accepts(line), f"`lineside {' '.join(line)}` is no longer accepted")


def lines_of(product: Product, command: list[str]) -> list[list[str]]:
    """A command and those below it with each flag and value, as lines that can be tried; from their own help."""
    lines, section, flag, commands = [command], "", "", []
    for line in product.run(*command, "--help").out.splitlines():
        if re.match(r"\S.*:$", line):
            section = line
        elif section == "Commands:" and (found := re.match(r"  ([a-z][\w-]*)", line)):
            commands.append(found[1])
        elif found := re.match(r"\s+(?:(-\w), )?(--[\w-]+)(?: <(.+?)>)?", line):
            short, flag, value = found.groups()
            if flag not in ("--help", "--version"):
                lines += flag_lines(product, command, [name for name in (short, flag) if name], value)
        elif flag and (found := re.match(r"\s+- ([a-z]+):", line)):
            lines.append([*command, flag, found[1]])
    if not commands and product.accepts([*command, "x"]):
        lines.append([*command, "x"])
    for name in commands:
        if name != "help":
            lines += lines_of(product, [*command, name])
    return lines


def flag_lines(product: Product, command: list[str], flags: list[str], value: str | None) -> list[list[str]]:
    if not value:
        return [[*command, flag] for flag in flags]
    if value == "FORMAT":
        # Its values are listed below it, and each is a line.
        return []
    lines = []
    for flag in flags:
        line = next((tried for one in VALUES if product.accepts(tried := [*command, flag, one])), None)
        if line is None:
            raise SystemExit(f"no value is known for {' '.join(command)} {flag} <{value}>")
        lines.append(line)
    return lines


def check_outputs(report: Report, product: Product) -> None:
    outputs = {
        "status": ["status"],
        "members": ["members"],
        "models": ["models"],
        "models NAME": ["models", "vibration"],
        "infer": ["infer", "add", "--input", "a=[1]", "--input", "b=[2]"],
        "ping": ["ping", "press"],
        "models unload": ["models", "unload", "short"],
        "models load": ["models", "load", "short"],
        "models check": ["models", "check", str(product.data / "models")],
        "token create": ["token", "create", "--ttl", "1m"],
        "token list": ["token", "list"],
        "keys create": ["keys", "create", "--name", "new"],
        "keys list": ["keys", "list"],
        "certs show": ["certs", "show"],
        "certs issued": ["certs", "issued"],
        "certs roles": ["certs", "roles"],
        "certs rotate-ca status": ["certs", "rotate-ca", "status"],
        "runtime show": ["runtime", "show"],
        "config show": ["config", "show"],
        "config show --default": ["config", "show", "--default"],
    }
    for name, arguments in outputs.items():
        run = product.run if name == "certs roles" else product.call
        outcome = run(*arguments, "-o", "json")
        try:
            found = {"exit": outcome.code, "fields": names(outcome.json())}
        except ValueError:
            report.check(False, f"`lineside {name} -o json` gives no JSON", outcome.errors or outcome.out)
            continue
        report.seen["cli"][name] = found
        if released := report.released.get("cli", {}).get(name):
            code, why = released["exit"], f"it ends with {outcome.code}: {outcome.errors or outcome.out}"
            # The fixture's other members never start, which `status` reports after a while.
            if name == "status" and outcome.json()["degraded"]:
                code = DEGRADED
            report.check_name(outcome.code == code, f"`lineside {name}` ends with {code}", why)
            report.kept(f"`lineside {name} -o json`", released["fields"], names(outcome.json()))
