"""A redundant program, two members, a camera and a line of parts, on one simulated clock.

`members.rs` has the members' state machines and their register writes. Around them, this file plays the network, the
camera and the models, and checks three rules: no bad part passes, no part gets another's verdict, and the line recovers.
"""

import contextlib
import json
import random
import subprocess
from dataclasses import dataclass, field
from typing import Any

from harness import ROOT

SCAN_MS = 20
BASES = [0, 40]
RECIPE = 2
RETAINED = ["ACTIVE", "NUMBER", "HASH6", "HASH7"]
# The client's timeout and the pause after it, and its watch of the block after a start.
RECONNECT_MS, WATCH_MS = 400, 500
# A member on trial, a takeover, and the timeout of the part that it has cost.
RECOVERY_MS = 13_000


class BadPartPassed(AssertionError):
    pass


class ForeignVerdict(AssertionError):
    pass


class LineStopped(AssertionError):
    pass


@contextlib.contextmanager
def state_machines():
    """Yields a function that sends a command to `members.rs`."""
    pipes: Any = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
    process: Any
    with subprocess.Popen([ROOT / "target/debug/examples/plc-members"], **pipes) as process:

        def call(*command):
            print(json.dumps(command), file=process.stdin)
            return json.loads(process.stdout.readline())

        yield call


@dataclass
class Part:
    # The first version of the models that finds its defect.
    defect: int | None
    requested_ms: int
    # What members have made of its images.
    verdicts: set[tuple[int, str]] = field(default_factory=set)
    # "OK" or "NOK" if the PLC has acted on that.
    verdict: str | None = None


class Member:
    def __init__(self, plant, index):
        self.plant, self.index, self.base, self.version = plant, index, BASES[index], 1
        self.is_frozen = self.is_cut_off = self.is_blind = self.hands_over = self.is_confirmed = False
        # Which of its next writes is held up in the network, and for how long.
        self.delay: Any = None
        self.start()

    def start(self):
        self.is_dead, self.restarts = False, False
        # The inspection's next step with its time and number, and the part that its image shows.
        self.step: Any = None
        self.image: Any = None
        self.call("start")
        self.link = self.run_link()

    def can_inspect(self):
        is_broken = self.is_dead or self.is_frozen or self.is_cut_off or self.is_blind
        return not is_broken and self.version == self.plant.version

    def hash(self):
        return self.version * 0x9E3779B1 % 2**32

    def call(self, command, *numbers):
        return self.plant.call(self.plant.now_ms, self.index, command, [int(number) for number in numbers])

    def handle(self, command, *numbers):
        for output, number in self.call(command, *numbers):
            self.step = None
            if output in ["acquire", "infer"]:
                self.step = output, self.plant.now_ms + self.plant.chance.choice([0, 20, 40, 100]), number
            elif output != "error" and self.image:
                self.image.verdicts.add((self.base, output))

    def retire(self, knows_hash):
        """Restarts for its new settings."""
        self.handle("retire", self.hash() if knows_hash else 0)
        self.restarts = True

    def tick(self):
        if self.is_dead or self.is_frozen:
            return
        self.handle("condition", not self.is_blind, self.hash(), self.hands_over, self.is_confirmed)
        if self.step and self.step[1] <= self.plant.now_ms:
            (kind, _, number), self.step = self.step, None
            if kind == "acquire":
                self.image = self.plant.part
                self.handle("no_image" if self.is_blind else "image", number)
            else:
                is_found = self.image and self.image.defect is not None and self.image.defect <= self.version
                self.handle("prediction", number, not is_found)
        if next(self.link) == "stopped":
            self.start()

    def wait(self, time_ms):
        end_ms = self.plant.now_ms + time_ms
        while self.plant.now_ms < end_ms:
            yield

    def run_link(self):
        yield from self.wait(WATCH_MS)
        while True:
            with contextlib.suppress(TimeoutError):
                while True:
                    yield from self.exchange()
            yield from self.wait(RECONNECT_MS)
            self.handle("lost")

    def exchange(self):
        plant, is_last = self.plant, self.restarts
        if self.is_cut_off:
            raise TimeoutError
        words = [plant.out[self.base + offset].value for offset in range(5)]
        # A member may freeze with the response in its socket, and between any two writes.
        yield from self.wait(plant.chance.choice([0, 0, SCAN_MS]))
        self.handle("read", *words)
        for offset, values in self.call("writes", plant.is_atomic):
            yield from self.wait(plant.chance.choice([0, 0, 0, SCAN_MS]))
            is_delayed = self.delay and self.delay[0](dict(enumerate(values, offset)))
            if is_delayed or self.is_cut_off:
                late_ms, self.delay = self.delay[1] if is_delayed else plant.chance.randrange(3000), None
                plant.send(self.base, offset, values, late_ms)
                raise TimeoutError
            if plant.send(self.base, offset, values, 0):
                yield
        yield "stopped" if is_last else None


class Plant:
    def __init__(self, program, call, seed):
        self.program, self.call, self.chance = program, call, random.Random(seed)
        program.restart()
        self.is_atomic = "LINE" not in program.variables
        self.now_ms, self.next_part_ms, self.version, self.switches = 0, 0, 1, 0
        self.part: Any = None
        self.parts: list[Part] = []
        # Words on their way to the PLC, with the time of their arrival.
        self.under_way: list[tuple[int, list[tuple[int, int]]]] = []
        self.members = [Member(self, index) for index in range(2)]

    @property
    def out(self):
        return self.program.variables["OUT" if self.is_atomic else "LINE"]

    @property
    def seen(self):
        return self.program.variables["SEEN" if self.is_atomic else "LINE"]

    @property
    def active(self):
        return self.members[BASES.index(self.program["Active"])]

    @property
    def standby(self):
        return self.members[1 - self.active.index]

    def send(self, base, offset, values, late_ms):
        """Returns whether a scan will see only a part of the write, from either end."""
        assert 5 <= offset <= offset + len(values) <= 22, "a member wrote the PLC's words"
        words = [(at, (value + 32768) % 65536 - 32768) for at, value in enumerate(values, base + offset)]
        is_torn = not self.is_atomic and self.chance.random() < 0.2
        words, cut = words[:: self.chance.choice([1, -1])], self.chance.randrange(len(words)) if is_torn else len(words)
        self.under_way += [(self.now_ms + late_ms, words[:cut]), (self.now_ms + late_ms + SCAN_MS, words[cut:])]
        return is_torn

    def scan(self, last_words=()):
        """`last_words` arrive after all that the members write before this scan."""
        for member in self.members:
            member.tick()
        for time_ms, words in [*self.under_way, (self.now_ms, last_words)]:
            for at, value in words if time_ms <= self.now_ms else []:
                self.seen[at].set(value)
        self.under_way = [write for write in self.under_way if self.now_ms < write[0]]
        if not self.part and self.next_part_ms <= self.now_ms:
            self.part = Part(self.chance.choice([None, None, 1, self.version]), self.now_ms)
        base, program = self.active.base, self.program
        program["Request"], program["Recipe"], program.now_ms = bool(self.part), RECIPE, self.now_ms
        program.scan()
        self.switches += base != self.active.base
        is_known = bool(program["Hash6"] or program["Hash7"])
        assert [self.out[at + 4].value for at in BASES] == [is_known and at == self.active.base for at in BASES]
        if self.part and program["Done"]:
            self.judge(self.part, base)
            self.parts.append(self.part)
            self.part, self.next_part_ms = None, self.now_ms + self.chance.choice([2, 3, 8]) * SCAN_MS
        self.now_ms += SCAN_MS

    def judge(self, part, base):
        if self.program["Pass"]:
            part.verdict = "OK"
        elif self.seen[base + 12].value == 2 and self.now_ms - part.requested_ms < 1500:
            # Beside a switch, it is not known whether the PLC has read it.
            is_read = base == self.active.base or (base, "NOK") in part.verdicts
            part.verdict = "NOK" if is_read else None
        if part.verdict and (base, part.verdict) not in part.verdicts:
            raise ForeignVerdict(f"{part} at {self.now_ms} ms")
        if part.verdict == "OK" and part.defect is not None:
            raise BadPartPassed(f"{part} at {self.now_ms} ms")

    def run(self, time_ms):
        for _ in range(0, time_ms, SCAN_MS):
            self.scan()

    def recover(self, within_ms=RECOVERY_MS):
        """Runs until a new part has its verdict."""
        begun_ms = self.now_ms
        while not (self.parts and self.parts[-1].verdict and begun_ms <= self.parts[-1].requested_ms):
            if begun_ms + within_ms < self.now_ms:
                raise LineStopped(f"no verdict since {begun_ms} ms")
            self.scan()

    def restart_plc(self, retained):
        """A power cycle, in which another part takes the place of the one that was there."""
        self.program.restart(retained)
        # As the manual asks of a PLC that retains all variables. The Rockwell program does it itself.
        if "PASS" in retained and not self.program.is_logix:
            self.program["Request"] = False
            self.program.scan()
        self.part = Part(1, self.now_ms)
        for member in self.members:
            if not member.is_dead:
                member.link = member.run_link()
                member.handle("lost")

    def change_models(self, reaches_standby, restarts=False):
        """The active member gets the next version. Parts have its new defect once the PLC can know."""
        version = self.version + 1
        for member in [self.active, self.standby][: 1 + reaches_standby]:
            member.version = version
            if restarts:
                member.retire(knows_hash=self.chance.random() < 0.5)
        self.run(1000 if restarts else 300)
        self.version = version

    def break_something(self):
        chance, variables = self.chance, list(self.program.variables)
        member = chance.choice([self.active, self.active, self.standby])
        fault = chance.choice(["is_dead", "is_frozen", "is_cut_off", "is_blind", "hands_over", "late", "late", "plc"])
        if fault == "late":
            member.delay = chance.choice([has_verdict, bool]), chance.randrange(400, 2000)
        elif fault == "plc":
            words = [*RETAINED, "OUT", "SEEN", "LINE"]
            self.restart_plc(variables if self.program.is_logix else chance.choice([RETAINED, words, variables]))
        else:
            setattr(member, fault, True)

    def repair(self):
        for member in self.members:
            member.is_frozen = member.is_cut_off = member.is_blind = member.hands_over = False
            member.delay = None
            if self.chance.random() < 0.5:
                member.version = self.version
            if member.is_dead:
                member.start()

    def suffer(self, episodes):
        """Each episode may change the models, and then has up to three faults that overlap."""
        self.recover()
        for _ in range(episodes):
            if self.chance.random() < 0.4:
                # The active member has to be settled, or it would be the one that misses the change.
                self.run(1000)
                self.recover()
                self.change_models(self.chance.random() < 0.5, restarts=self.chance.random() < 0.5)
            for _ in range(self.chance.randint(1, 3)):
                self.break_something()
                self.run(self.chance.choice([20, 100, 400, 900]))
            if any(member.can_inspect() for member in self.members):
                self.recover()
            else:
                self.run(1500)
            self.repair()
            self.recover()


def has_verdict(words):
    return words.get(12) in [1, 2]
