"""What happens to a line. A rig fails by itself as soon as its program passes a part on anything but that part's OK."""

from line import RESULT, TRIGGER
from rigs import PERIOD_MS, Wire

# The moments of a handshake at which the PLC loses its power.
MOMENTS = {
    "triggered": lambda rig: rig.link.out[TRIGGER].value,
    "result": lambda rig: rig.link.out[TRIGGER].value and rig.word(RESULT),
    "passed": lambda rig: rig.program["Pass"],
}


def retained(rig, what):
    """The variables that outlast a restart. A Logix has no choice between its words and its other tags."""
    if what == "all" or (what == "words" and rig.program.is_logix):
        return set(rig.program.variables)
    return {"LINE", "OUT", "SEEN"} if what == "words" else set()


def without_faults(rig, defects):
    """Exactly the good parts pass."""
    rig.settle()
    for is_bad in defects:
        part = rig.part(is_bad)
        assert rig.judge(part) == (not is_bad), part


def with_late_responses(rig, count, chance):
    """A message of every third part is late, by up to twice the time between parts. Returns how many parts passed."""
    rig.settle()
    passed = 0
    for _ in range(count):
        part = rig.part(is_bad=chance.random() < 0.4)
        if chance.random() < 1 / 3:
            rig.delay(chance.randrange(PERIOD_MS // 2), chance.randint(1, 2 * PERIOD_MS))
        if isinstance(rig, Wire) and chance.random() < 0.2:
            # The camera ignores its trigger, or fires once too early as well.
            passed += rig.convey(part, chance.choice([{}, {0: rig.part(), rig.IMAGE_MS: part}]))
        else:
            passed += rig.convey(part)
    return passed


def with_a_plc_restart(rig, moment, what):
    """The PLC restarts during a good part, and then has a bad one."""
    rig.settle()
    if isinstance(rig, Wire):
        rig.convey(rig.part(), period_ms={"triggered": 70, "result": 350, "passed": 420}[moment])
        rig.restart(retained(rig, "nothing" if what == "nothing" else "words"))
        assert rig.convey(rig.part(is_bad=True), images={}) is False
    else:
        rig.request(rig.part())
        rig.run(lambda: MOMENTS[moment](rig), is_patient=True)
        rig.restart(retained(rig, what))
        assert not rig.finish()
