"""RabbitMQ, with pika."""

import json
import threading
import time

import pika
import pytest
from member import BrokerMember, add, sum_of

REQUESTS = 1000
QUEUE = "lineside.add"


@pytest.fixture
def press(rabbitmq, tmp_path):
    broker = {"name": "mes", "kind": "rabbitmq", "url": f"amqp://127.0.0.1:{rabbitmq.port}", "model": "add"}
    secure = broker | {"name": "secure", "url": f"amqps://guest@127.0.0.1:{rabbitmq.tls_port}", "queue": "secure"}
    secure |= {"password_file": str(rabbitmq.password_file), "ca_file": str(rabbitmq.certificate)}
    with BrokerMember(tmp_path, [broker, secure]) as member:
        member.wait_for_brokers()
        yield member


class Asker(threading.Thread):
    """Sends requests until each is answered, as a program of the plant does: it connects again, and asks again."""

    def __init__(self, port, numbers):
        super().__init__(daemon=True)
        self.port, self.missing, self.answers, self.reconnects = port, set(numbers), {}, -1
        self.broker_killed = threading.Event()

    def run(self):
        while self.missing:
            try:
                self.reconnects += 1
                self.ask()
            except pika.exceptions.AMQPError:
                time.sleep(1)

    def ask(self):
        with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.port, heartbeat=10)) as connection:
            channel = connection.channel()
            channel.queue_declare("mes.answers", durable=True)
            channel.confirm_delivery()
            for number in sorted(self.missing):
                properties = pika.BasicProperties(
                    reply_to="mes.answers", correlation_id=str(number), message_id=f"part-{number}", delivery_mode=2
                )
                channel.basic_publish("", QUEUE, add(number, 1).encode(), properties, mandatory=True)
            for method, properties, body in channel.consume("mes.answers", inactivity_timeout=20):
                if method is None:
                    return
                self.answers[int(properties.correlation_id)] = body
                self.missing.discard(int(properties.correlation_id))
                # Otherwise it could read all answers before the test gets to kill the broker.
                if len(self.answers) == REQUESTS // 2:
                    self.broker_killed.wait()
                channel.basic_ack(method.delivery_tag)
                if not self.missing:
                    return


def test_a_thousand_requests_outlive_their_broker(rabbitmq, press):
    asker = Asker(rabbitmq.port, range(REQUESTS))
    asker.start()
    press.wait_until(lambda: len(asker.answers) > REQUESTS // 4)
    rabbitmq.kill()
    asker.broker_killed.set()
    press.wait_until(lambda: not press.broker("mes")["connected"])
    rabbitmq.start()
    asker.join(90)
    assert not asker.missing, (len(asker.missing), press.logs())
    assert asker.reconnects > 0
    assert all(sum_of(asker.answers[number]) == number + 1 for number in range(REQUESTS))
    assert press.stored() == REQUESTS


def test_an_answer_goes_to_whoever_has_no_queue_of_his_own(rabbitmq, press):
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", rabbitmq.port)) as connection:
        channel = connection.channel()
        heard = []
        direct = "amq.rabbitmq.reply-to"
        channel.basic_consume(direct, lambda *message: heard.append(message), auto_ack=True)
        for body in [add(1, 2), "nonsense"]:
            channel.basic_publish("", QUEUE, body, pika.BasicProperties(reply_to=direct, correlation_id=body[:3]))
        # An answer that nobody can have, and none that is wanted.
        channel.basic_publish("", QUEUE, add(1, 3), pika.BasicProperties(reply_to="gone"))
        channel.basic_publish("", QUEUE, add(1, 4))
        press.wait_until(lambda: connection.process_data_events(0.1) or len(heard) >= 2)
    answers = {properties.correlation_id: (properties.headers["status"], body) for _, _, properties, body in heard}
    assert answers['{"i'][0] == 200 and sum_of(answers['{"i'][1]) == 3
    assert answers["non"][0] == 400 and "error" in json.loads(answers["non"][1])
    # At least: what was asked twice in the story above may still have been in the queue.
    press.wait_until(lambda: len([job for job in press.jobs()["results"] if job["status"] == "succeeded"]) >= 3)
