"""Kafka's protocol with confluent-kafka, against Tansu: there is no package of Apache Kafka to test with."""

import contextlib
import json
import threading
import time

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from member import BrokerMember, add, sum_of
from servers import USER, SecureKafka

REQUESTS = 1000
TOPIC = "lineside.add"


@pytest.fixture(scope="module")
def press(kafka, tmp_path_factory):
    broker = {"name": "mes", "kind": "kafka", "url": f"kafka://127.0.0.1:{kafka.port}", "model": "add"}
    with BrokerMember(tmp_path_factory.mktemp("press"), [broker]) as member:
        member.wait_for_brokers()
        yield member


class Asker:
    """A program of the plant: its client sends until the broker has it, and it asks again for what is not answered."""

    def __init__(self, kafka, answers):
        servers = {"bootstrap.servers": f"127.0.0.1:{kafka.port}"}
        admin = AdminClient(servers)
        for created in admin.create_topics([NewTopic(answers, 1, 1)]).values():
            created.result()
        self.topic, self.heard, self.is_over = answers, {}, False
        self.producer = Producer(servers | {"enable.idempotence": True})
        self.consumer = Consumer(servers | {"group.id": "mes", "enable.auto.commit": False})
        self.consumer.assign([TopicPartition(answers, 0, 0)])
        self.thread = threading.Thread(target=self.listen, daemon=True)
        self.thread.start()

    def ask(self, name, body, **headers):
        asked = {"kafka_replyTopic": self.topic, "kafka_correlationId": name, **headers}
        encoded = [(header, value.encode()) for header, value in asked.items() if value]
        self.producer.produce(TOPIC, body, key=name, headers=encoded)
        self.producer.poll(0)

    def listen(self):
        while not self.is_over:
            answer = self.consumer.poll(0.2)
            if answer is not None and answer.error() is None:
                headers = dict(answer.headers())
                assert answer.key() == headers["kafka_correlationId"]
                self.heard[answer.key().decode()] = headers["status"], answer.value()

    def close(self):
        self.is_over = True
        self.thread.join()
        self.producer.flush(10)
        self.consumer.close()


def test_a_thousand_requests_outlive_their_broker(kafka, press):
    with contextlib.closing(Asker(kafka, "mes.answers")) as asker:
        for number in range(REQUESTS):
            asker.ask(f"part-{number}", add(number, 1))
        press.wait_until(lambda: len(asker.heard) > REQUESTS // 4, timeout=90)
        kafka.kill()
        press.wait_until(lambda: not press.broker("mes")["connected"])
        kafka.start()
        again_at = time.monotonic() + 60

        def answered():
            nonlocal again_at
            missing = [number for number in range(REQUESTS) if f"part-{number}" not in asker.heard]
            if missing and time.monotonic() > again_at:
                again_at = time.monotonic() + 30
                for number in missing:
                    asker.ask(f"part-{number}", add(number, 1))
            return not missing

        press.wait_until(answered, timeout=150)
        assert all(sum_of(asker.heard[f"part-{number}"][1]) == number + 1 for number in range(REQUESTS))
        assert press.stored() == REQUESTS


def test_whoever_sends_nonsense_is_told_and_holds_up_nobody(kafka, press):
    with contextlib.closing(Asker(kafka, "clumsy")) as asker:
        asker.ask("odd", "nonsense")
        # No topic, and the one where requests come from, where an answer would come back for ever.
        for address in ["gone", TOPIC]:
            asker.ask("lost", add(1, 1), kafka_replyTopic=address)
        asker.ask("good", add(1, 2))
        heard = press.wait_until(lambda: len(asker.heard) == 2 and asker.heard)
        assert heard["odd"][0] == b"400" and "error" in json.loads(heard["odd"][1])
        assert heard["good"][0] == b"200" and sum_of(heard["good"][1]) == 3


def test_mistyped_reply_topics_hold_up_no_other_response(kafka, press):
    with contextlib.closing(Asker(kafka, "careful")) as asker:
        for number in range(40):
            asker.ask(f"typo-{number}", add(number, 1), kafka_replyTopic=f"carefull-{number % 20}")
            asker.ask(f"odd-{number}", "nonsense", kafka_replyTopic="carefull")
        asker.ask("good", add(1, 2))
        # The client would wait a minute for each of those topics, which is longer than this does.
        press.wait_until(lambda: "good" in asker.heard)
        press.wait_for_report("mes", "carefull")


def test_the_client_certificate_group_and_sasl_mechanism_are_used(tmp_path):
    with SecureKafka(tmp_path / "kafka") as server:
        address = f"127.0.0.1:{server.tls_port}"
        common = {"kind": "kafka", "model": "add", **server.tls}
        grouped = common | {"name": "grouped", "url": f"kafkas://{address}", "group": "quality-gate"}
        sasl = common | {"name": "sasl", "url": f"kafkas://{USER}@{address}", "sasl_mechanism": "scram-sha-256"}
        with BrokerMember(tmp_path, [grouped, sasl | {"password_file": str(server.password_file)}]) as press:
            press.wait_until(lambda: press.broker("grouped")["connected"])
            press.wait_until(lambda: b"quality-gate" in server.received and b"SCRAM-SHA-256" in server.received)
            assert b"SCRAM-SHA-512" not in server.received
