"""A PLC's program in a thread, with an endless line of parts. Each part follows as soon as the one before is done."""

import itertools
import random
import threading
import time
from dataclasses import dataclass

from harness import random_seed
from line import PART, RESULT, RESULT_PART, RESULTS, SCORE, TRIGGER
from parts import RECIPES, Part

BASES = [0, 40]
SELECTED, OFFER, HASH = 4, 5, 6
PLC_WORDS, MEMBER_WORDS = range(OFFER), range(OFFER, 22)
SCAN_S = 0.004
# A longer scan is a stall of the whole machine, for which the program must not blame a member.
SCAN_S_MAX = 1.0


@dataclass(frozen=True)
class Outcome:
    part: Part
    has_passed: bool
    # The result and the score that the program read with this part's number, and the block's index.
    verdict: tuple[str, int] | None
    block: int | None
    # When the program was done with it, on the monotonic clock.
    time_s: float

    @property
    def model(self):
        """The model that gives this verdict to this part. None if the part had no right verdict, or the program ignored it."""
        models = [name for recipe, name in RECIPES.items() if self.verdict == self.part.verdict_by(recipe)]
        return models[0] if models and self.has_passed != self.part.is_bad else None

    @property
    def is_wrong(self):
        """It passed without its own OK, or got another part's verdict."""
        own = [self.part.verdict_by(recipe) for recipe in RECIPES]
        if self.has_passed:
            return self.model is None
        return self.verdict is not None and self.verdict[0] != "error" and self.verdict not in own


class Conveyor(threading.Thread):
    """The program's clock runs `slowdown` times slower than the real one. `show` puts a part before the camera."""

    def __init__(self, program, registers, show, slowdown):
        super().__init__(daemon=True)
        self.program, self.registers, self.show, self.slowdown = program, registers, show, slowdown
        self.out = program.variables.get("LINE") or program.variables["OUT"]
        self.seen = program.variables.get("LINE") or program.variables["SEEN"]
        self.bases = [base for base in BASES if base in self.out]
        self.written = {base: [0] * len(PLC_WORDS) for base in self.bases}
        self.outcomes, self.words, self.scanned_s = [], [], time.monotonic()
        self.is_loaded, self.is_stopped = False, False
        self.failure: BaseException | None = None

    @property
    def selected(self):
        """The index of the selected block, if there is one."""
        return next((index for index, base in enumerate(self.bases) if self.written[base][SELECTED]), None)

    def run(self):
        defects, numbers = random.Random(random_seed()), itertools.count(1)
        try:
            while not self.is_stopped:
                self.scan()
                if self.is_loaded:
                    self.convey(Part(next(numbers), defects.random() < 0.4))
        except BaseException as error:
            self.failure = error

    def convey(self, part):
        self.show(part)
        self.program["Request"], triggered = True, None
        while not self.is_stopped:
            # The scan that takes the verdict also clears the trigger.
            triggered = next((base for base in self.bases if self.written[base][TRIGGER]), None)
            self.scan()
            if self.program["Done"]:
                verdict = None if triggered is None else self.verdict(triggered)
                block = None if triggered is None else self.bases.index(triggered)
                self.outcomes.append(Outcome(part, self.program["Pass"], verdict, block, self.scanned_s))
                break
        self.program["Request"] = False

    def verdict(self, base):
        words = self.words[base:]
        has_result = words[RESULT] and words[RESULT_PART] == self.written[base][PART]
        return (RESULTS[words[RESULT]], words[SCORE]) if has_result else None

    def scan(self):
        time.sleep(SCAN_S)
        self.words = self.registers.read()
        for base in self.bases:
            assert self.words[base : base + OFFER] == self.written[base], f"a member wrote the PLC's words: {self.words}"
            for at in MEMBER_WORDS:
                self.seen[base + at].set((self.words[base + at] + 0x8000) % 0x10000 - 0x8000)
        now_s = time.monotonic()
        self.program.now_ms += min(now_s - self.scanned_s, SCAN_S_MAX) * 1000 / self.slowdown
        self.scanned_s = now_s
        self.program.scan()
        for base in self.bases:
            if (words := [self.out[base + at].value & 0xFFFF for at in PLC_WORDS]) != self.written[base]:
                self.registers.write(base, *words)
                self.written[base] = words

    def stop(self):
        self.is_stopped = True
        self.join()
