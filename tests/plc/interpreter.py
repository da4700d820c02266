"""Runs Structured Text that blark has parsed, one scan at a time, on a clock that the caller sets.

It is as strict as the strictest PLC: an undeclared name, a wrong type, an overflow and an index out of range are faults.
"""

import ast
import copy
import functools
import hashlib
import operator
import struct
import uuid
from pathlib import Path
from typing import Any

import blark
from blark.parse import new_parser

TREES = Path(__file__).resolve().parents[2] / "target/plc-trees"
COMPARISONS = {"=": operator.eq, "<>": operator.ne, "<": operator.lt, ">": operator.gt}
OPERATORS: dict[str, Any] = {**COMPARISONS, "+": operator.add, "-": operator.sub, "MOD": operator.mod}
LOGIC = {"AND": operator.and_, "OR": operator.or_}
FORMATS = {"SINT": "b", "INT": "h", "DINT": "i"}


class Fault(Exception):
    """A PLC would not compile the program, or would halt."""


class Variable:
    def __init__(self, kind):
        self.kind, self.value = kind, False if kind == "BOOL" else 0

    def set(self, value):
        limit = 2 if self.kind == "BOOL" else 1 << 8 * struct.calcsize(FORMATS[self.kind]) - 1
        if isinstance(value, bool) != (self.kind == "BOOL") or not -limit <= value < limit:
            raise Fault(f"{value} is no {self.kind}")
        self.value = value


def create(kind):
    """A variable. An array or a structure is a dict of its elements."""
    match kind:
        case "BOOL" | "SINT" | "INT" | "DINT":
            return Variable(kind)
        case "TON" | "TON_TIME":
            return {"IN": create("BOOL"), "PT": create("DINT"), "Q": create("BOOL")}
        case "FBD_TIMER":
            return {"TIMERENABLE": create("BOOL"), "PRE": create("DINT"), "DN": create("BOOL")}
        case "R_TRIG":
            return {"CLK": create("BOOL"), "M": create("BOOL"), "Q": create("BOOL")}
        case "STRING":
            return {"LEN": create("DINT"), "DATA": {index: create("SINT") for index in range(82)}}
    raise Fault(f"unknown type {kind}")


@functools.cache
def parser():
    return new_parser(start="iec_source")


@functools.cache
def parse(text):
    """A long program takes seconds, so its tree is kept."""
    file = TREES / hashlib.sha256((blark.__version__ + Path(__file__).read_text() + text).encode()).hexdigest()
    if not file.exists():
        tree, draft = simplified(parser().parse(text)), TREES / uuid.uuid4().hex
        TREES.mkdir(parents=True, exist_ok=True)
        draft.write_text(repr(tree))
        draft.replace(file)
    return ast.literal_eval(file.read_text())


def simplified(tree):
    """Nested tuples of a rule and its children. A rule that only wraps another is left out."""
    if isinstance(tree, str):
        return tree.upper()
    children = [simplified(child) for child in tree.children if child is not None]
    is_wrapper = len(children) == 1 and any(word in tree.data for word in ["expression", "constant", "literal"])
    return children[0] if is_wrapper else (str(tree.data), *children)


def find(node, *rules):
    if node[0] in rules:
        return [node]
    return [found for child in node[1:] if isinstance(child, tuple) for found in find(child, *rules)]


def boolean(value):
    if not isinstance(value, bool):
        raise Fault(f"{value} is no BOOL")
    return value


class Program:
    """In the Logix dialect, a BOOL is set with 0 and 1."""

    def __init__(self, text, is_logix=False):
        tree, self.is_logix, self.now_ms, self.variables = parse(text), is_logix, 0, {}
        (self.body,) = find(tree, "statement_list")
        for _, names, specification in find(tree, "var1_init_decl", "array_var_init_decl"):
            ((_, kind),) = find(specification, "simple_specification", "non_generic_type_name")
            variable = create(kind if isinstance(kind, str) else kind[1])
            for _, first, last in find(specification, "subrange"):
                variable = {index: create(kind) for index in range(self.evaluate(first), self.evaluate(last) + 1)}
            self.variables |= {name: copy.deepcopy(variable) for _, name in find(names, "variable_name")}
        self.initial, self.is_first_scan = copy.deepcopy(self.variables), True

    def __getitem__(self, name):
        return self.variables[name.upper()].value

    def __setitem__(self, name, value):
        self.variables[name.upper()].set(value)

    def restart(self, retained=()):
        self.variables |= {name: copy.deepcopy(variable) for name, variable in self.initial.items() if name not in retained}
        self.is_first_scan = True

    def scan(self):
        if self.is_logix:
            self["FirstScan"] = self.is_first_scan
        self.execute(self.body)
        self.is_first_scan = False

    def execute(self, node):
        match node:
            case ("statement_list" | "else_clause", *statements):
                for statement in statements:
                    self.execute(statement)
            case ("assignment_statement", target, _, expression):
                variable, value = self.locate(target), self.evaluate(expression)
                variable.set(bool(value) if self.is_logix and variable.kind == "BOOL" and expression[0] == "integer" else value)
            case ("if_statement", condition, statements, *clauses):
                for clause in [("else_if_clause", condition, statements), *clauses]:
                    if clause[0] == "else_clause" or boolean(self.evaluate(clause[1])):
                        self.execute(clause[-1])
                        break
            case ("for_statement", counter, first, last, statements):
                for value in range(self.evaluate(first), self.evaluate(last) + 1):
                    self.locate(counter).set(value)
                    self.execute(statements)
            case ("function_call_statement", ("function_call", ("variable_name", name), *parameters)):
                named = {parameter[1][1]: parameter[2] for parameter in parameters if len(parameter) == 3}
                self.call(name, [parameter[1] for parameter in parameters if len(parameter) == 2], named)
            case _:
                raise NotImplementedError(node)

    def call(self, name, positional, named):
        if name in ["CPS", "COP"]:
            self.copy(*positional)
        elif name == "UMOVE_BLK":
            self.copy(named["IN"], named["OUT"], named["COUNT"])
        elif name == "TONR":
            self.run_timer(self.locate(*positional), "TIMERENABLE", "PRE", "DN")
        else:
            block = self.locate(("variable_name", name))
            for key, expression in named.items():
                block[key].set(self.evaluate(expression))
            if "CLK" in block:
                block["Q"].set(block["CLK"].value and not block["M"].value)
                block["M"].set(block["CLK"].value)
            else:
                self.run_timer(block, "IN", "PT", "Q")

    def run_timer(self, timer, enable, preset, done):
        if not timer[enable].value:
            timer.pop("since", None)
        timer[done].set(timer[enable].value and self.now_ms - timer.setdefault("since", self.now_ms) >= timer[preset].value)

    def copy(self, source, target, count):
        """Copies bytes. `count` is in elements of the target."""

        def rest(element):
            array, first = self.locate(element[:-1]), self.evaluate(element[-1][1])
            return [variable for index, variable in array.items() if index >= first]

        sources, targets, count = rest(source), rest(target), self.evaluate(count)
        data = struct.pack(f"<{len(sources)}{FORMATS[sources[0].kind]}", *(variable.value for variable in sources))
        values = struct.unpack_from(f"<{count}{FORMATS[targets[0].kind]}", data)
        for variable, value in zip(targets[:count], values, strict=True):
            variable.set(value)

    def locate(self, node):
        found = self.variables
        for step in [node] if node[0] == "variable_name" else node[1:]:
            key = self.evaluate(step[1]) if step[0] == "subscript_list" else find(step, "variable_name")[0][1]
            if key not in found:
                raise Fault(f"index {key} is out of range" if isinstance(key, int) else f"{key} is not declared")
            found = found[key]
        return found

    def evaluate(self, node):
        match node:
            case ("variable_name" | "multi_element_variable", *_):
                return self.locate(node).value
            case ("integer" | "signed_integer" | "milliseconds", digits):
                return int(digits)
            case ("true" | "false" as word, _):
                return word == "true"
            case ("duration", interval):
                return self.evaluate(interval)
            case ("unary_expression", "NOT", operand):
                return not boolean(self.evaluate(operand))
            case ("unary_expression", "-", operand):
                return -self.evaluate(operand)
            case ("function_call", ("variable_name", "BOOL_TO_INT"), (_, operand)):
                return int(boolean(self.evaluate(operand)))
            case (rule, first, *rest) if "expression" in rule:
                value = self.evaluate(first)
                for sign, operand in zip(rest[::2], map(self.evaluate, rest[1::2]), strict=True):
                    value = LOGIC[sign](boolean(value), boolean(operand)) if sign in LOGIC else OPERATORS[sign](value, operand)
                return value
        raise NotImplementedError(node)
