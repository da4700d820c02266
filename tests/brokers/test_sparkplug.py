"""Sparkplug B with Mosquitto, and a host that reads and writes it with the code of Eclipse Tahu."""

import json
import re
import threading
import time

import paho.mqtt.client as mqtt
import pytest
from member import BrokerMember, add
from servers import PASSWORD, USER, Mosquitto
from tahutils.tahu.sparkplug_b import MetricDataType, Payload, addMetric

GROUP = "spBv1.0/leipzig"
REBIRTH = "Node Control/Rebirth"


@pytest.fixture(scope="module")
def mosquitto(tmp_path_factory):
    with Mosquitto(tmp_path_factory.mktemp("mosquitto"), "log_type all") as server:
        yield server


class Host:
    """What a SCADA system knows: who was born and died, and the last value of each tag."""

    def __init__(self, port):
        self.heard, self.tags, self.types = [], {}, {}
        self.next, self.results, self.out_of_order = None, 0, []
        self.client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, "scada", protocol=mqtt.MQTTv311)
        self.client.username_pw_set(USER, PASSWORD)
        self.client.on_connect = lambda client, *_: client.subscribe(f"{GROUP}/#", 1)
        self.client.on_message = self.hear
        subscribed = threading.Event()
        self.client.on_subscribe = lambda *_: subscribed.set()
        self.client.connect("127.0.0.1", port)
        self.client.loop_start()
        assert subscribed.wait(20)

    def hear(self, _client, _data, message):
        kind, _node, *device = message.topic.removeprefix(f"{GROUP}/").split("/")
        if kind.endswith("CMD"):
            return
        payload = Payload()
        payload.ParseFromString(message.payload)
        if kind == "NBIRTH" and all(metric.name != REBIRTH for metric in payload.metrics):
            # The test's own namesake. The member's data may come on either side of it, and goes on with its numbers.
            self.heard.append(kind)
            return
        if kind == "NBIRTH":
            self.next = 0
        # The last will alone is sent surely, and has no number.
        expected = (1, None) if kind == "NDEATH" else (0, self.next)
        number = payload.seq if payload.HasField("seq") else None
        if (message.qos, number, message.retain) != (*expected, False):
            self.out_of_order.append((message.topic, number, expected))
        if number is not None:
            self.next = (number + 1) % 256
        for metric in payload.metrics:
            if metric.is_historical:
                continue
            value = metric.WhichOneof("value")
            name = "/".join([*device, metric.name])
            self.tags[name] = None if metric.is_null else getattr(metric, value)
            self.types[name] = metric.datatype
        if kind == "DDATA":
            self.results += 1
        else:
            self.heard.append("/".join([kind, *device]))

    def state(self, online):
        """Says whether it is there, as its last will would."""
        state = json.dumps({"online": online, "timestamp": time.time_ns() // 1_000_000})
        self.client.publish("spBv1.0/STATE/scada", state, qos=1, retain=True)

    def write(self, topic, name, datatype, value, qos=0, retain=False, **more):
        payload = Payload(**more)
        addMetric(payload, name, None, datatype, value)
        self.client.publish(f"{GROUP}/{topic}", payload.SerializeToString(), qos, retain)

    def close(self):
        self.client.loop_stop()
        self.client.disconnect()


def deliberate_deaths(mosquitto):
    """How often the member has published NDEATH itself and then disconnected, and not left it to its last will."""
    pattern = r"Received PUBLISH from (lineside-\S+) [^\n]*/NDEATH/.*?Received DISCONNECT from \1"
    return len(re.findall(pattern, mosquitto.log_file.read_text(), re.DOTALL))


def test_a_scada_system_sees_a_member_live_and_die(mosquitto, tmp_path):
    host = Host(mosquitto.port)
    common = {
        "url": f"mqtt://{USER}@127.0.0.1:{mosquitto.port}", "password_file": str(mosquitto.password_file),
        "sparkplug": "leipzig", "sparkplug_host": "scada",
    }  # fmt: skip
    brokers = [
        common | {"name": "line", "kind": "mqtt", "model": "add"},
        common | {"name": "camera", "kind": "mqtt-3.1.1", "model": "color"},
    ]
    births = ["NBIRTH", "DBIRTH/add", "DBIRTH/color"]
    with BrokerMember(tmp_path, brokers) as press:
        press.wait_until(lambda: "host application scada" in (press.broker("line")["error"] or ""))
        assert host.heard == []
        host.state(online=True)
        press.wait_until(lambda: host.heard == births)
        assert (host.tags[REBIRTH], host.tags["bdSeq"], host.tags["add/Request"]) == (False, 0, None)
        press.wait_until(lambda: press.broker("line")["error"] is None)

        # A request of the plant, and one of the host.
        host.client.publish("lineside/models/add/infer", add(2, 3), qos=1)
        press.wait_until(lambda: host.tags.get("add/sum") == 5)
        assert host.types["add/sum"] == MetricDataType.Double
        host.write("DCMD/press/add", "Request", MetricDataType.String, '{"a":[20],"b":[22]}')
        press.wait_until(lambda: host.tags["add/sum"] == 42)
        host.write("DCMD/press/add", "Request", MetricDataType.String, "forty-two")
        press.wait_until(lambda: "nor a JSON object" in (host.tags.get("add/error") or ""))
        assert host.tags["add/sum"] is None

        # More than there are numbers for messages.
        for part in range(300):
            host.client.publish("lineside/models/add/infer", add(part, 1), qos=1)
        press.wait_until(lambda: host.results > 300)
        host.write("DCMD/press/add", "Request", MetricDataType.String, '{"a":[900],"b":[100]}')
        press.wait_until(lambda: host.tags["add/sum"] == 1000)

        host.heard.clear()
        host.write("NCMD/press", REBIRTH, MetricDataType.Boolean, True)
        press.wait_until(lambda: host.heard == births)

        # The last will of a life before, which began with the same number, comes late.
        host.heard.clear()
        host.write("NDEATH/press", "bdSeq", MetricDataType.Int64, 0, qos=1)
        press.wait_until(lambda: host.heard == ["NDEATH", *births])

        # The broker has this one again for each connection: it runs once.
        host.write("DCMD/press/add", "Request", MetricDataType.String, '{"a":[900],"b":[101]}', retain=True)
        press.wait_until(lambda: host.tags["add/sum"] == 1001)
        stored = press.stored()

        press.kill()
        press.wait_until(lambda: host.heard[-1] == "NDEATH")
        assert host.tags["bdSeq"] == 0
        # It comes back with the last result.
        host.heard.clear()
        host.tags.clear()
        press.start()
        press.wait_until(lambda: host.heard == births)
        assert host.tags["add/sum"] == 1001

        # It is not there for itself: without its host it goes, and comes as another session.
        host.heard.clear()
        host.state(online=False)
        press.wait_until(lambda: host.heard == ["NDEATH"])
        press.wait_until(lambda: deliberate_deaths(mosquitto) == 1)
        host.state(online=True)
        press.wait_until(lambda: host.heard == ["NDEATH", *births])
        assert (host.tags["bdSeq"], press.stored()) == (1, stored)
        # Another machine was set up from the same image.
        host.write("NBIRTH/press", "bdSeq", MetricDataType.Int64, 0, seq=0)
        press.wait_until(lambda: "name of its own" in (press.broker("line")["error"] or ""))
    press.wait_until(lambda: host.heard == ["NDEATH", *births, "NBIRTH", "NDEATH"])
    press.wait_until(lambda: deliberate_deaths(mosquitto) == 2)
    assert host.out_of_order == []
    host.close()
