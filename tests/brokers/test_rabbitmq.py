"""RabbitMQ, with pika."""

import contextlib
import json
import re
import threading
import time

import paho.mqtt.publish
import pika
import pytest
from member import BrokerMember, add, add_many, assert_replaced, sum_of

REQUESTS = 1000
QUEUE = "lineside.add"


def source(rabbitmq, **more):
    return {"name": "mes", "kind": "rabbitmq", "url": f"amqp://127.0.0.1:{rabbitmq.port}", "model": "add", **more}


@pytest.fixture
def channel(rabbitmq):
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", rabbitmq.port)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel


def waiting(channel, queue):
    """The numbers of ready messages and of consumers."""
    state = channel.queue_declare(queue, passive=True).method
    return state.message_count, state.consumer_count


def fill(channel, queue, bodies):
    """Declares a queue as the first release did, and one for its responses, and publishes requests."""
    channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
    channel.queue_declare(f"{queue}.answers", durable=True)
    for body in bodies:
        channel.basic_publish("", queue, body, pika.BasicProperties(reply_to=f"{queue}.answers"))


@pytest.fixture
def press(rabbitmq, tmp_path):
    with BrokerMember(tmp_path, [source(rabbitmq)]) as member:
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


def test_the_queue_that_a_member_creates_has_no_delivery_limit(press, channel):
    # The broker closes the channel unless these are the queue's arguments.
    channel.queue_declare(QUEUE, durable=True, arguments={"x-queue-type": "quorum", "x-delivery-limit": 2**31 - 1})


def test_a_client_certificate_is_presented_and_may_name_the_user(rabbitmq, tmp_path):
    address = f"127.0.0.1:{rabbitmq.tls_port}"
    named = source(rabbitmq, name="named", url=f"amqps://{address}", queue="secure", **rabbitmq.tls)
    password = named | {"name": "password", "url": f"amqps://guest@{address}", "password_file": str(rabbitmq.password_file)}
    without = source(rabbitmq, name="without", url=f"amqps://{address}", ca_file=str(rabbitmq.certificate))
    with BrokerMember(tmp_path, [named, password, without]) as press:
        press.wait_until(lambda: press.broker("without")["error"])
        press.wait_until(lambda: [broker["connected"] for broker in press.brokers()] == [True, True, False])


@pytest.mark.full
def test_a_member_with_a_full_store_holds_no_message(rabbitmq, channel, tmp_path):
    """Those that it held would time out again and again, until the delivery limit deletes them."""
    fill(channel, "full", [add(number, 1) for number in range(45)])
    settings = {"LINESIDE__JOBS__COUNT_MAX": "25", "LINESIDE__JOBS__KEEP_RESULTS": "10s"}
    with BrokerMember(tmp_path, [source(rabbitmq, queue="full")], settings=settings) as press:
        press.wait_until(lambda: waiting(channel, "full") == (20, 0))
        press.wait_for_report("mes", "the job store is full")
        press.wait_until(lambda: waiting(channel, "full.answers")[0] == 45)
        assert sorted(sum_of(channel.basic_get("full.answers", auto_ack=True)[2]) for _ in range(45)) == [*range(1, 46)]
        press.wait_until(lambda: waiting(channel, "full") == (0, 1) and press.broker("mes")["error"] is None)


@pytest.mark.full
def test_a_memory_alarm_is_shown_and_stops_only_the_responses(rabbitmq, channel, tmp_path):
    fill(channel, "alarm", ["{", *(add(number, 1) for number in range(99))])
    rabbitmq.control("set_vm_memory_high_watermark", "0")
    with contextlib.ExitStack() as alarm:
        alarm.callback(rabbitmq.control, "set_vm_memory_high_watermark", "0.4")
        with BrokerMember(tmp_path, [source(rabbitmq, queue="alarm")]) as press:
            press.wait_until(lambda: press.stored() == 99)
            press.wait_for_report("mes", "blocked all publishers (low on memory)")
            alarm.close()
            press.wait_until(lambda: waiting(channel, "alarm.answers")[0] == 100)
            press.wait_until(lambda: press.broker("mes")["error"] is None)


@pytest.mark.full
def test_a_response_above_the_size_limit_is_replaced(rabbitmq, channel, tmp_path):
    fill(channel, "large", [add_many(rabbitmq.MESSAGE_BYTES_MAX // 4, id="part-7")])
    with BrokerMember(tmp_path, [source(rabbitmq, queue="large")]) as press:
        answer = press.wait_until(lambda: channel.basic_get("large.answers", auto_ack=True)[2])
        assert_replaced(press, answer, "part-7")


def test_mqtt_without_shared_subscriptions_says_what_to_set(rabbitmq, tmp_path):
    common = {"kind": "mqtt-3.1.1", "url": f"mqtt://127.0.0.1:{rabbitmq.mqtt_port}", "model": "add"}
    sources = [common | {"name": "shared"}, common | {"name": "alone", "shared": False}]
    with BrokerMember(tmp_path, [*sources, common | {"name": "five", "kind": "mqtt"}]) as press:
        press.wait_for_report("shared", "set shared = false")
        # RabbitMQ has MQTT 5 from 3.13 on.
        press.wait_until(lambda: re.search('set (shared = false|kind = "mqtt-3.1.1")', press.broker("five")["error"] or ""))
        press.wait_until(lambda: press.broker("alone")["connected"])
        paho.mqtt.publish.single("lineside/models/add/infer", add(1, 2), qos=1, hostname="127.0.0.1", port=rabbitmq.mqtt_port)
        press.wait_until(lambda: press.broker("alone")["answered"] == 1)
