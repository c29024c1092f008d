"""AMQP 0-9-1: no message is lost, doubled or stuck, and no client makes others wait.

What this deliberately is not: applications (`amqp.py`).

Exit status 1 if a check fails.
"""

import contextlib
import pathlib
import socket
import ssl
import struct
import sys
import tempfile
import threading
import time

import pika
import pika.exceptions

from amqp_wire import CLOSE, CLOSE_OK, HEADER, HEARTBEAT, Wire, frame, message, method, short
from cluster_doors import wait_until
from resp import Connection
from support import Http, Server, attempt, expect, free_port, parser, verdict
from tls_files import Authority

LOGIN = {"Authorization": "Basic Z3Vlc3Q6Z3Vlc3Q="}


class Door:
    """A server with a port for AMQP."""

    def __init__(self, server: Server, home: pathlib.Path):
        """Takes free ports."""
        self.server, self.port, self.tls_port, self.api_port = server, free_port(), free_port(), free_port()
        self.authority = Authority(home / "authority", "authority")
        certificate, key = self.authority.sign("server")
        server.flags = (
            f"--amqp-port {self.port} --amqp-tls-port {self.tls_port} --amqp-http-port {self.api_port} "
            f"--tls-cert-file {certificate} --tls-key-file {key} --tls-auth-clients no"
        )

    def connect(self, user: str = "guest:guest") -> pika.BlockingConnection:
        """A connection of pika."""
        return pika.BlockingConnection(pika.URLParameters(f"amqp://{user}@127.0.0.1:{self.port}/%2f"))

    @contextlib.contextmanager
    def channel(self, user: str = "guest:guest"):
        """A channel of a new connection."""
        with contextlib.closing(self.connect(user)) as connection:
            yield connection.channel()

    def call(self, *words: object) -> object:
        """A command over RESP."""
        connection = Connection(self.server.port)
        try:
            return connection.call(*words)
        finally:
            connection.close()

    def length(self, queue: str) -> int:
        """Messages in line."""
        return self.call("QLEN", queue)


@contextlib.contextmanager
def closes_channel(code: int):
    """What is done here must have the server close the channel."""
    try:
        yield
    except pika.exceptions.ChannelClosedByBroker as error:
        expect(error.reply_code, code)
    else:
        raise AssertionError(f"the channel should have been closed with {code}")


def messages_of_an_earlier_consumer_with_the_same_name_can_be_acknowledged(door: Door):
    """They once stopped the server."""
    with door.channel() as channel:
        channel.queue_declare("again")
        for _ in range(2):
            channel.basic_publish("", "again", b"x")
        tags = []
        channel.basic_qos(prefetch_count=1)
        for _ in range(2):
            channel.basic_consume(
                "again", lambda _c, method, _p, _b: tags.append(method.delivery_tag), consumer_tag="c"
            )
            wanted = len(tags) + 1
            while len(tags) < wanted:
                channel.connection.process_data_events(1)
            channel.basic_cancel("c")
        channel.basic_consume("again", lambda *_: None, consumer_tag="c")
        for tag in tags:
            channel.basic_ack(tag)
        expect(channel.queue_declare("again", passive=True).method.message_count, 0)
    expect(door.call("PING"), b"PONG")


def a_refused_transaction_changes_nothing(door: Door):
    """Its messages are in no queue, and those that it acknowledged come back."""
    with door.channel() as channel:
        channel.queue_declare("task")
        channel.queue_declare("result")
        channel.queue_declare("full", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
        for queue in ("task", "full"):
            channel.basic_publish("", queue, b"first")
        channel.tx_select()
        method, _, _ = channel.basic_get("task")
        channel.basic_publish("", "result", b"done")
        channel.basic_publish("", "full", b"second")
        channel.basic_ack(method.delivery_tag)
        with closes_channel(406):
            channel.tx_commit()
    wait_until(lambda: door.length("task") == 1, "the task is back")
    expect(door.length("result"), 0)
    with door.channel() as channel:
        channel.tx_select()
        method, _, _ = channel.basic_get("task")
        expect(method.redelivered, True)
        channel.basic_publish("", "result", b"done")
        channel.basic_ack(method.delivery_tag)
        expect(door.length("result"), 0)
        channel.tx_commit()
        expect((door.length("task"), door.length("result")), (0, 1))


def a_client_may_publish_much_before_it_reads_its_messages(door: Door):
    """Once, both sides waited for each other for ever."""
    wire, part = Wire(door.port), message("echo", bytes(100_000))
    try:
        wire.declare("echo")
        wire.declare("wide")
        wire.socket.sendall(message("wide", bytes(100_000)) * 250)
        wait_until(lambda: door.length("wide") == 250, "the queue is filled")
        wire.consume("wide")
        for _ in range(250):
            wire.socket.sendall(part)
        wait_until(lambda: door.length("echo") == 250, "everything has arrived")
    finally:
        wire.close()
    wait_until(lambda: door.length("wide") == 250, "unread messages are back")
    door.call("DEL", "wide", "echo")


def a_client_may_go_on_sending_after_it_has_closed_the_connection(door: Door):
    """amqplib does. If the server closed the socket first, the client would see an error."""
    wire = Wire(door.port)
    wire.declare("too late")
    wire.socket.sendall(method(0, CLOSE, struct.pack(">H", 200) + short("bye") + bytes(4)))
    wire.wait(CLOSE_OK)
    wire.socket.sendall(message("too late", bytes(16 << 20)))
    wire.close()
    expect(door.length("too late"), 0)


def a_client_that_does_not_read_keeps_no_messages_from_others(door: Door):
    """It gets some, and then no more."""
    slow = Wire(door.port)
    try:
        slow.declare("shared")
        slow.consume("shared")
        slow.socket.sendall(message("shared", bytes(100_000)) * 200)
        wait_until(lambda: 0 < door.length("shared") < 200, "the client has enough")
        with door.channel() as channel:
            channel.basic_publish("", "shared", b"last")
            for _, _, body in channel.consume("shared", auto_ack=True, inactivity_timeout=60):
                if body == b"last":
                    break
    finally:
        slow.close()


def half_a_message_is_none(door: Door):
    """Also in a transaction. The connection ends in the middle of a body."""
    wire = Wire(door.port)
    wire.declare("half")
    whole = message("half", bytes(300_000))
    wire.socket.sendall(whole + whole[:200_000])
    wait_until(lambda: door.length("half") == 1, "the first message is there")
    wire.close()
    with door.channel() as channel:
        channel.tx_select()
        channel.basic_publish("", "half", b"not committed")
    expect(door.length("half"), 1)


def messages_that_expire_behind_others_are_dead_letters(door: Door):
    """Once, they stayed for ever when the others had been taken."""
    with door.channel() as channel:
        channel.queue_declare("late")
        channel.queue_declare("mixed", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "late"})
        channel.basic_publish("", "mixed", b"stays")
        channel.basic_publish("", "mixed", b"expires", pika.BasicProperties(expiration="50"))
        time.sleep(0.1)
        method, _, body = channel.basic_get("mixed")
        expect(body, b"stays")
        channel.basic_ack(method.delivery_tag)
        wait_until(lambda: channel.basic_get("late", auto_ack=True)[2] == b"expires", "it has moved")


def many_long_messages_can_be_rejected_at_once(door: Door):
    """They are moved in parts."""
    with door.channel() as channel:
        channel.queue_declare("buried")
        channel.queue_declare("long", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "buried"})
        for _ in range(40):
            channel.basic_publish("", "long", bytes(90_000))
        for _ in range(40):
            method, _, _ = channel.basic_get("long")
        channel.basic_nack(method.delivery_tag, multiple=True, requeue=False)
        wait_until(lambda: door.length("buried") == 40, "all have moved")
        expect(door.call("EXISTS", "long"), 0)


def a_key_that_is_no_queue_any_more_keeps_no_messages_of_others(door: Door):
    """Acknowledgements of several queues go together."""
    with door.channel() as channel:
        for queue in ("a-replaced", "b-stays"):
            channel.queue_declare(queue)
            channel.basic_publish("", queue, b"x")
            method, _, _ = channel.basic_get(queue)
        door.call("SET", "a-replaced", "text")
        channel.basic_ack(method.delivery_tag, multiple=True)
        wait_until(lambda: door.call("EXISTS", "b-stays") == 0, "the other message is done")
    door.call("DEL", "a-replaced")


def answers_need_the_whole_address(door: Door):
    """Nobody else can send to a client that waits for answers."""
    with door.channel() as asking, door.channel() as answering:
        answering.queue_declare("ask")
        answers = []
        asking.basic_consume("amq.rabbitmq.reply-to", lambda _c, _m, _p, body: answers.append(body), auto_ack=True)
        asking.basic_publish("", "ask", b"?", pika.BasicProperties(reply_to="amq.rabbitmq.reply-to"))
        wait_until(lambda: door.length("ask") == 1, "the question is there")
        address = answering.basic_get("ask", auto_ack=True)[1].reply_to
        answering.confirm_delivery()
        with contextlib.suppress(pika.exceptions.UnroutableError):
            answering.basic_publish("", address[:-1] + str((int(address[-1]) + 1) % 10), b"forged", mandatory=True)
            raise AssertionError("it should have come back")
        answering.basic_publish("", address, b"true", mandatory=True)
        while not answers:
            asking.connection.process_data_events(1)
        expect(answers, [b"true"])


def a_user_reaches_no_queue_of_others(door: Door):
    """Neither by a binding nor by dead letters."""
    door.call("ACL", "SETUSER", "ann", "on", ">secret", "+@all", "~own*")
    with door.channel() as channel:
        channel.queue_declare("theirs", durable=True)
    to_default = {"x-dead-letter-exchange": ""}
    for try_it in (
        lambda channel: channel.queue_bind("theirs", "amq.fanout"),
        lambda channel: channel.queue_declare("own", arguments={**to_default, "x-dead-letter-routing-key": "theirs"}),
        lambda channel: channel.queue_declare("own", arguments=to_default),
        lambda channel: channel.basic_publish("", "theirs", b"x") or channel.queue_declare("own"),
    ):
        with door.channel("ann:secret") as channel, closes_channel(403):
            try_it(channel)
    with door.channel("ann:secret") as channel:
        channel.queue_declare("own", arguments={**to_default, "x-dead-letter-routing-key": "own-dead"})
        channel.queue_bind("own", "amq.fanout")
        channel.queue_delete("own")
    expect(door.length("theirs"), 0)


def a_message_to_a_queue_that_is_being_deleted_leaves_nothing_behind(door: Door):
    """Its key would stay for ever."""
    is_over = threading.Event()

    def publish():
        with door.channel() as channel:
            while not is_over.is_set():
                channel.basic_publish("", "brief", b"x")

    thread = threading.Thread(target=publish)
    thread.start()
    try:
        with door.channel() as channel:
            for _ in range(100):
                channel.queue_declare("brief")
                channel.queue_delete("brief")
    finally:
        is_over.set()
        thread.join()
    expect(door.call("EXISTS", "brief"), 0)


def publishers_wait_while_memory_is_full(door: Door):
    """They are told, and their message arrives when there is room."""
    with door.channel() as channel:
        told, connection = [], channel.connection
        connection.add_on_connection_blocked_callback(lambda _c, frame: told.append(frame.method.reason))
        connection.add_on_connection_unblocked_callback(lambda _c, _f: told.append("free"))
        channel.queue_declare("waits")
        door.call("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", "1")
        try:
            channel.basic_publish("", "waits", b"x")
            while not told:
                connection.process_data_events(1)
            expect((told, door.length("waits")), (["low on memory"], 0))
        finally:
            door.call("CONFIG", "SET", "maxmemory", "0", "maxmemory-policy", "spill")
        while len(told) < 2:
            connection.process_data_events(1)
        expect((told[1], door.length("waits")), ("free", 1))


def consumers_with_a_higher_priority_go_first(door: Door):
    """Others get messages while those may have no more."""
    with door.channel() as channel:
        got = []
        channel.queue_declare("ranked")
        channel.basic_qos(prefetch_count=1)
        for priority in (0, 5):
            channel.basic_consume(
                "ranked",
                lambda _c, method, _p, _b, priority=priority: got.append((priority, method.delivery_tag)),
                arguments={"x-priority": priority},
            )
        publishing = door.connect().channel()
        for wanted in ([5], [5, 0], [5, 0, 5]):
            if len(wanted) == 3:
                channel.basic_ack(got[0][1])
                # The server has read this once it has answered the next question.
                channel.queue_declare("ranked", passive=True)
            publishing.basic_publish("", "ranked", b"x")
            while len(got) < len(wanted):
                channel.connection.process_data_events(1)
            expect([priority for priority, _ in got], wanted)
        publishing.connection.close()


def a_queue_can_be_limited_by_bytes(door: Door):
    """The oldest messages go, or new ones are refused."""
    with door.channel() as channel:
        channel.confirm_delivery()
        channel.queue_declare("drops", arguments={"x-max-length-bytes": 10})
        channel.queue_declare("refuses", arguments={"x-max-length-bytes": 10, "x-overflow": "reject-publish"})
        for body in (b"one..", b"two..", b"three"):
            channel.basic_publish("", "drops", body)
        wait_until(lambda: door.length("drops") == 2, "the first one is gone")
        expect(channel.basic_get("drops", auto_ack=True)[2], b"two..")
        for _ in range(2):
            channel.basic_publish("", "refuses", b"12345")
        with contextlib.suppress(pika.exceptions.NackError):
            channel.basic_publish("", "refuses", b"12345")
            raise AssertionError("it should have been refused")


def clients_may_use_tls(door: Door):
    """With the certificate of the other ports."""
    context = ssl.create_default_context(cafile=str(door.authority.certificate))
    options = pika.SSLOptions(context, "localhost")
    with contextlib.closing(
        pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", door.tls_port, ssl_options=options))
    ) as connection:
        channel = connection.channel()
        channel.queue_declare("secret")
        channel.basic_publish("", "secret", bytes(1_000_000))
        expect(len(channel.basic_get("secret", auto_ack=True)[2]), 1_000_000)


def the_management_api_changes_what_clients_see(door: Door):
    """As `rabbitmqadmin` asks for it."""
    http = Http(door.api_port)

    def ask(method: str, path: str, status: int, body: object = None) -> object:
        reply = http.ask(method, f"/api/{path}", body, headers=LOGIN)
        expect((path, reply.status, reply.body if reply.status != status else b""), (path, status, b""))
        return reply

    limit = {"durable": True, "auto_delete": False, "arguments": {"x-max-length": 5}}
    ask("PUT", "queues/%2F/made", 201, limit)
    ask("PUT", "queues/%2F/made", 204, limit)
    ask("PUT", "queues/%2F/made", 400, {"durable": False})
    ask("PUT", "exchanges/%2F/ways", 201, {"type": "topic"})
    place = ask("POST", "bindings/%2F/e/ways/q/made", 201, {"routing_key": "a.#"}).headers["Location"]
    expect(len(ask("GET", "bindings/%2F/e/ways/q/made", 200).json()), 1)
    ask("PUT", "policies/%2F/short", 201, {"pattern": "^made$", "definition": {"max-length": 2}, "apply-to": "queues"})
    expect(ask("GET", "queues/%2F/made", 200).json()["policy"], "short")
    with door.channel() as channel:
        channel.queue_declare("made", durable=True, arguments={"x-max-length": 5})
        for _ in range(3):
            channel.basic_publish("ways", "a.b", b"x")
        wait_until(lambda: door.length("made") == 2, "the policy holds")
    ask("DELETE", "queues/%2F/made/contents", 204)
    expect(door.length("made"), 0)
    ask("DELETE", f"bindings/%2F/e/ways/q/made/{place}", 204)
    expect(ask("GET", "bindings/%2F/e/ways/q/made", 200).json(), [])
    # What is kept is there after a restart.
    door.server.kill9()
    door.server.start()
    http.close()
    expect(ask("GET", "policies/%2F/short", 200).json()["definition"], {"max-length": 2})
    for path in ("policies/%2F/short", "exchanges/%2F/ways", "queues/%2F/made"):
        ask("DELETE", path, 204)
        ask("DELETE", path, 404)


class Stranger(threading.Thread):
    """A client that gives signs of life, and never logs in."""

    def __init__(self, port: int):
        """Begins."""
        super().__init__(daemon=True)
        self.port, self.is_closed = port, False
        self.start()

    def run(self):
        """Notes the end."""
        with contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", self.port)) as peer:
            peer.sendall(HEADER)
            peer.settimeout(0.5)
            while True:
                with contextlib.suppress(TimeoutError):
                    if not peer.recv(1 << 16):
                        break
                peer.sendall(frame(HEARTBEAT, 0, b""))
        self.is_closed = True


CHECKS = [
    messages_of_an_earlier_consumer_with_the_same_name_can_be_acknowledged,
    a_refused_transaction_changes_nothing,
    half_a_message_is_none,
    messages_that_expire_behind_others_are_dead_letters,
    many_long_messages_can_be_rejected_at_once,
    a_key_that_is_no_queue_any_more_keeps_no_messages_of_others,
    answers_need_the_whole_address,
    a_user_reaches_no_queue_of_others,
    a_message_to_a_queue_that_is_being_deleted_leaves_nothing_behind,
    consumers_with_a_higher_priority_go_first,
    a_queue_can_be_limited_by_bytes,
    clients_may_use_tls,
    publishers_wait_while_memory_is_full,
    a_client_may_publish_much_before_it_reads_its_messages,
    a_client_may_go_on_sending_after_it_has_closed_the_connection,
    a_client_that_does_not_read_keeps_no_messages_from_others,
]


def main() -> int:
    """Runs the checks."""
    options = parser(__doc__, only=True).parse_args()
    with tempfile.TemporaryDirectory() as home, Server(options.server_command) as server:
        door = Door(server, pathlib.Path(home))
        server.start()
        stranger = Stranger(door.port)
        passed = [attempt(check, door) for check in CHECKS if options.only in check.__name__]

        def a_client_that_does_not_log_in_is_disconnected():
            wait_until(lambda: stranger.is_closed, "it is disconnected")

        if options.only in a_client_that_does_not_log_in_is_disconnected.__name__:
            passed.append(attempt(a_client_that_does_not_log_in_is_disconnected))
        # The last one, because it restarts the server.
        if options.only in the_management_api_changes_what_clients_see.__name__:
            passed.append(attempt(the_management_api_changes_what_clients_see, door))
    return verdict(passed)


if __name__ == "__main__":
    sys.exit(main())
