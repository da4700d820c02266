"""What an operator sees: the diagnostics of `status` and of the metrics."""

import json
import re


def diagnostics(member, about):
    """The severity and message of each diagnostic about a subject in `lineside status`."""
    done = member.run("status", "-o", "json")
    found = json.loads(done.stdout)["diagnostics"] if done.returncode in (0, 3) else []
    return [(one["severity"], one["message"]) for one in found if one["about"] == about]


def metric(member, series):
    found = re.search(rf"^{re.escape(series)} (\S+)$", member.fetch("/metrics").body.decode(), re.MULTILINE)
    return found and float(found[1])


def wait_for(member, about, severity, text):
    """Waits until `status` has this one diagnostic about the subject, and the metrics count it."""
    member.wait_until(lambda: [(one, text in message) for one, message in diagnostics(member, about)] == [(severity, True)])
    member.wait_until(lambda: metric(member, f'lineside_diagnostics{{severity="{severity}",about="{about}",model=""}}') == 1)
