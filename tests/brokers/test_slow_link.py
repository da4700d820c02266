"""Messages that take longer than any timeout of their protocol, on a link of 1 Mbit/s."""

import contextlib
import json

import pika
import pytest
import redis
from member import BrokerMember, add, add_many
from servers import PASSWORD, USER, Mosquitto, RabbitMQ, Redis, Server, tansu
from slow_link import SlowLink
from test_kafka import Asker
from test_mqtt import KINDS, Sender, source

# 5 MB in each direction.
SUMS, PADDING = 450_000, 4_000_000


class RoomyRabbitMQ(RabbitMQ):
    MESSAGE_BYTES_MAX = 16 << 20


@pytest.mark.full
def test_a_large_request_and_its_response_arrive_and_so_does_the_next(tmp_path):
    bodies = [add_many(SUMS, id="large") + " " * PADDING, add(1, 2, id="behind")]
    with contextlib.ExitStack() as stack:
        servers = Mosquitto, Redis, RoomyRabbitMQ
        mosquitto, streams, rabbitmq = (stack.enter_context(server(tmp_path / server.__name__)) for server in servers)
        slow = lambda server: stack.enter_context(SlowLink(server.port)).port
        sources = [source(mosquitto, kind, url=f"mqtt://{USER}@127.0.0.1:{slow(mosquitto)}") for kind in KINDS]
        login = {"password_file": str(streams.password_file)}
        sources += [
            {"name": "redis", "kind": "redis", "url": f"redis://{USER}@127.0.0.1:{slow(streams)}", "model": "add", **login},
            {"name": "amqp", "kind": "rabbitmq", "url": f"amqp://127.0.0.1:{slow(rabbitmq)}", "model": "add", "queue": "slow"},
        ]
        press = stack.enter_context(BrokerMember(tmp_path, sources))
        press.wait_for_brokers()
        sender = Sender(mosquitto.port, "mes", "+/result")
        stack.callback(sender.close)
        stream = stack.enter_context(redis.Redis("127.0.0.1", streams.port, username=USER, password=PASSWORD))
        channel = stack.enter_context(pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", rabbitmq.port))).channel()
        channel.queue_declare("slow.answers", durable=True)
        for body in bodies:
            for kind in KINDS:
                sender.ask(body, f"{kind}/infer")
            stream.xadd("lineside.add", {"reply_to": "answers", "body": body})
            channel.basic_publish("", "slow", body, pika.BasicProperties(reply_to="slow.answers"))

        queued = lambda: channel.queue_declare("slow.answers", passive=True).method.message_count
        press.wait_until(lambda: queued() >= 2 and len(sender.heard) >= 4 and stream.xlen("answers") >= 2, timeout=180)
        responses = [message.payload for message in sender.heard] + [fields[b"body"] for _, fields in stream.xrange("answers")]
        responses += [channel.basic_get("slow.answers", auto_ack=True)[2] for _ in bodies]
        assert sorted(json.loads(response)["outputs"][0]["shape"] for response in responses) == [[1]] * 4 + [[SUMS]] * 4
        assert '"WARN"' not in press.log_file.read_text()


class SlowKafka(Server):
    def __init__(self, home):
        super().__init__(home)
        self.link = SlowLink(self.port)

    def command_line(self):
        return tansu(self.port, self.link.port, "memory://tansu/")


@pytest.mark.full
def test_messages_at_the_size_limit_of_kafka_arrive_and_so_does_the_next(tmp_path):
    with SlowKafka(tmp_path / "kafka") as kafka, kafka.link:
        broker = {"name": "mes", "kind": "kafka", "url": f"kafka://127.0.0.1:{kafka.link.port}", "model": "add"}
        with BrokerMember(tmp_path, [broker]) as press:
            press.wait_for_brokers()
            with contextlib.closing(Asker(kafka, "mes.answers")) as asker:
                for name in "abc":
                    asker.ask(name, add_many(80_000) + " " * 750_000)
                asker.ask("behind", add(1, 2))
                press.wait_until(lambda: len(asker.heard) == 4, timeout=180)
            assert sorted(json.loads(body)["outputs"][0]["shape"] for _, body in asker.heard.values()) == [[1]] + [[80_000]] * 3
            assert '"WARN"' not in press.log_file.read_text()
