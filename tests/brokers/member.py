"""One member, whose requests come by folders and brokers."""

import json
import struct

from harness import Member, copy_models


class BrokerMember(Member):
    """A member with these `[[brokers]]`."""

    def __init__(self, home, brokers, name="press", models=("add", "color"), settings=None):
        super().__init__(home, name, models=copy_models(home / "models", models), settings=settings)
        config = home / "lineside.toml"
        config.write_text("\n".join(["[node]", "sessions = 2", *map(table, brokers)]))
        self.arguments += ["--config", config]

    def is_ready(self):
        return super().is_ready() and self.fetch("/v2/health/ready")

    def jobs(self):
        """All jobs, and how it stands with the brokers."""
        return self.command("jobs", "--limit", "1000")

    def stored(self):
        """How many jobs there are: a list ends at 1,000."""
        return self.query_jobs("SELECT count(*) FROM jobs")[0][0]

    def brokers(self):
        return self.command("jobs", "--limit", "1")["brokers"]

    def broker(self, name):
        return next(broker for broker in self.brokers() if broker["name"] == name)

    def wait_for_report(self, name, part):
        """Waits until a broker's error or one of its warnings contains this text."""
        reports = lambda broker: [broker["error"] or "", *broker.get("warnings", [])]
        self.wait_until(lambda: any(part in report for report in reports(self.broker(name))))

    def wait_for_brokers(self):
        self.wait_until(lambda: all(broker["connected"] for broker in self.brokers()))


def table(settings):
    """A `[[brokers]]` of the settings file."""
    return "\n".join(["[[brokers]]", *(f"{name} = {json.dumps(value)}" for name, value in settings.items())])


def add(a, b, **more):
    """A request for the sum of two numbers."""
    inputs = [{"name": name, "datatype": "FP32", "shape": [1], "data": [value]} for name, value in [("a", a), ("b", b)]]
    return json.dumps({"inputs": inputs, **more})


def add_many(count, **more):
    """A request of 2 bytes for each sum, whose response has 11."""
    a, b = ({"name": "a", "shape": [count], "data": [0] * count}, {"name": "b", "shape": [1], "data": [0.12345679]})
    return json.dumps({"inputs": [tensor | {"datatype": "FP32"} for tensor in (a, b)], **more}, separators=(",", ":"))


def assert_replaced(member, answer, request_id):
    """Checks the error that replaces a response above the broker's size limit."""
    error = json.loads(answer)
    assert (error["code"], error["id"]) == ("LIMIT_EXCEEDED", request_id), error
    place = f"/v1/predictions/{error['job']}/output"
    assert place in error["error"]
    member.wait_until(lambda: any(place in warning for broker in member.brokers() for warning in broker["warnings"]))


def sum_of(answer):
    """What a request for a sum was answered."""
    return json.loads(answer)["outputs"][0]["data"][0]


def picture(red, green, blue):
    """A picture in one colour, as a BMP file."""
    pixels = bytes([blue, green, red]) * 32 * 32
    head = struct.pack("<2sIHHI", b"BM", 54 + len(pixels), 0, 0, 54)
    return head + struct.pack("<IiiHHIIiiII", 40, 32, 32, 1, 24, 0, len(pixels), 0, 0, 0, 0) + pixels
