"""MQTT with Mosquitto and the client that most people have, paho."""

import json
import threading
import time

import paho.mqtt.client as mqtt
import pytest
from member import BrokerMember, add, sum_of
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from servers import PASSWORD, USER, Mosquitto

REQUESTS = 1000


@pytest.fixture(scope="module")
def mosquitto(tmp_path_factory):
    with Mosquitto(tmp_path_factory.mktemp("mosquitto")) as server:
        yield server


@pytest.fixture(scope="module")
def press(mosquitto, tmp_path_factory):
    common = {
        "url": f"mqtt://{USER}@127.0.0.1:{mosquitto.port}",
        "model": "add",
        "password_file": str(mosquitto.password_file),
    }
    newer = common | {"name": "line", "kind": "mqtt"}
    older = common | {"name": "scale", "kind": "mqtt-3.1.1", "topic": "acme/leipzig/scale"}
    secure = newer | {"name": "secure", "topic": "secure", "ca_file": str(mosquitto.certificate)}
    secure |= {"url": f"mqtts://{USER}@127.0.0.1:{mosquitto.tls_port}"}
    with BrokerMember(tmp_path_factory.mktemp("press"), [newer, older, secure]) as member:
        member.wait_for_brokers()
        yield member


class Sender:
    """Somebody at the same broker, with a session that outlives a connection."""

    def __init__(self, port, name, *topics, version=mqtt.MQTTv5):
        self.heard, self.topics = [], topics
        self.subscribed = threading.Event()
        self.client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, protocol=version,
                                  **({} if version == mqtt.MQTTv5 else {"clean_session": False}))  # fmt: skip
        self.client.username_pw_set(USER, PASSWORD)
        self.client.on_connect = self.connected
        self.client.on_subscribe = lambda *_: self.subscribed.set()
        self.client.on_message = lambda _client, _data, message: self.heard.append(message)
        self.client.reconnect_delay_set(1, 1)
        kept = {}
        if version == mqtt.MQTTv5:
            properties = Properties(PacketTypes.CONNECT)
            properties.SessionExpiryInterval = 3600
            kept = {"clean_start": False, "properties": properties}
        self.client.connect("127.0.0.1", port, **kept)
        self.client.loop_start()
        assert self.subscribed.wait(20)

    def connected(self, client, *_):
        client.subscribe([(topic, 1) for topic in self.topics])

    def ask(self, body, topic="lineside/models/add/infer", answer_to=None, correlation=None):
        properties = Properties(PacketTypes.PUBLISH)
        if answer_to:
            properties.ResponseTopic = answer_to
        if correlation:
            properties.CorrelationData = correlation
        return self.client.publish(topic, body, qos=1, properties=properties)

    def close(self):
        self.client.loop_stop()
        self.client.disconnect()


def test_a_thousand_requests_outlive_their_broker(mosquitto, press):
    sender = Sender(mosquitto.port, "mes", "mes/answers")
    answers = lambda: {message.properties.CorrelationData: message.payload for message in list(sender.heard)}
    for number in range(REQUESTS):
        sender.ask(add(number, 1), answer_to="mes/answers", correlation=b"part-%d" % number)
    press.wait_until(lambda: len(answers()) > REQUESTS // 4)
    mosquitto.kill()
    press.wait_until(lambda: not press.broker("line")["connected"])
    mosquitto.start()
    again_at = time.monotonic() + 10

    # Whoever gets no answer asks again: Mosquitto confirms what it has not written yet.
    def answered():
        nonlocal again_at
        missing = [number for number in range(REQUESTS) if b"part-%d" % number not in answers()]
        now = time.monotonic()
        if missing and now > again_at:
            again_at = now + 10
            for number in missing:
                sender.ask(add(number, 1), answer_to="mes/answers", correlation=b"part-%d" % number)
        return not missing

    press.wait_until(answered, timeout=90)
    for number in range(REQUESTS):
        assert sum_of(answers()[b"part-%d" % number]) == number + 1
    # However often a message came, it is one job.
    assert press.stored() == REQUESTS
    sender.close()


def test_whoever_sends_nonsense_is_told_and_holds_up_nobody(mosquitto, press):
    sender = Sender(mosquitto.port, "clumsy", "clumsy/#", "lineside/models/add/result")
    for at, body in enumerate(["hello", "", "{", "[1]"]):
        sender.ask(body, answer_to="clumsy/answers", correlation=b"%d" % at)
    sender.ask(json.dumps({"a": [1.0]}), answer_to="clumsy/answers", correlation=b"half")
    # To where it came from it would come back for ever.
    sender.ask(add(1, 1), answer_to="lineside/models/add/infer")
    sender.ask(add(2, 3))
    heard = press.wait_until(lambda: len(sender.heard) >= 6 and list(sender.heard))
    told = {message.properties.CorrelationData: json.loads(message.payload) for message in heard if "clumsy" in message.topic}
    assert sorted(told) == [b"0", b"1", b"2", b"3", b"half"] and all("error" in answer for answer in told.values()), told
    plain = [message.payload for message in heard if message.topic == "lineside/models/add/result"]
    assert [sum_of(answer) for answer in plain] == [5]
    sender.close()


def test_clients_and_brokers_of_before_are_answered_on_a_topic_of_the_plant(mosquitto, press):
    topics = ["acme/leipzig/scale/result", "acme/leipzig/scale/available/press"]
    sender = Sender(mosquitto.port, "old", *topics, version=mqtt.MQTTv311)
    sender.client.publish("acme/leipzig/scale/infer", add(20, 22, id="part-7"), qos=1)
    heard = press.wait_until(lambda: len(sender.heard) == 2 and {message.topic: message for message in sender.heard})
    answer = heard[topics[0]].payload
    assert sum_of(answer) == 42 and json.loads(answer)["id"] == "part-7"
    assert heard[topics[1]].payload == b"online" and heard[topics[1]].retain
    press.kill()
    press.wait_until(lambda: sender.heard[-1].payload == b"offline")
    press.start()
    press.wait_until(lambda: sender.heard[-1].payload == b"online")
    sender.close()
