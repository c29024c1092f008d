"""The Queues page. The result of each button is checked over RESP or AMQP."""

import contextlib
import re
from collections.abc import Iterator
from urllib.parse import quote

import pika
import pytest
from playwright.sync_api import expect

from tests.harness import Http, Server, wait_until
from tests.harness.broker import open_channel
from tests.harness.console import Console, answer, press
from tests.harness.console_actions import expect_notice, show_all
from tests.harness.resp import encode
from tests.harness.shards import detach

pytestmark = pytest.mark.long

ODD = "a/b %2F?#&<img src=x onerror=hacked=1> ü"
RUN_ONE_JOB = """
redis.call('ADDJOB', KEYS[1], 'x', 0)
return redis.call('ACKJOB', redis.call('GETJOB', 'NOHANG', 'FROM', KEYS[1])[1][2])
"""


@pytest.fixture(scope="module")
def served(browser) -> Iterator[Console]:
    with Server(http=True, amqp=True) as server:
        server.start()
        with contextlib.closing(Console(server, browser)) as console:
            yield console


@pytest.fixture
def console(served) -> Iterator[Console]:
    """The shared console. Afterwards, its server has no queues and no declarations."""
    yield served
    served.check()
    http = served.server.http()
    for vhost in http.request("GET", "/v1/topology").json():
        with open_channel(served.server, vhost["name"]) as channel:
            for queue in vhost["queues"]:
                channel.queue_delete(queue["name"])
            for exchange in vhost["exchanges"]:
                if exchange["name"] and not exchange["name"].startswith("amq."):
                    channel.exchange_delete(exchange["name"])
    served.server.call("FLUSHALL")


def stat(server, queue) -> dict[str, int]:
    flat = server.call("QSTAT", queue) or []
    return {name.decode(): value for name, value in zip(flat[::2], flat[1::2], strict=True)}


def add_dead_jobs(server, queue, count: int) -> None:
    with contextlib.closing(server.connect()) as resp:
        resp.pipeline([("ADDJOB", queue, f"job-{number}", 0, "ATTEMPTS", 1) for number in range(count)])
        taken = resp.call("GETJOB", "COUNT", count, "FROM", queue)
        resp.pipeline([("NACK", job, "ERROR", "no route") for _, job, _ in taken])


def job_rows(page):
    return page.get_by_role("table", name="Jobs", exact=True).locator("tbody tr")


def test_every_dead_job_can_be_reached_retried_and_deleted(console):
    server = console.server
    add_dead_jobs(server, "mail", 450)
    with console.page("queues/mail") as page:
        rows = job_rows(page)
        show_all(page, rows, 450)
        assert rows.locator("th .data").all_text_contents() == [f"job-{number}" for number in range(450)]

        press(rows.last, "Retry")
        expect(rows).to_have_count(449)
        assert server.call("QPEEK", "mail", 9)[0][2] == b"job-449"
        press(rows.last, "Delete")
        answer(page, "Cancel")
        press(rows.nth(0), "Delete")
        answer(page, "Delete")
        expect(rows).to_have_count(448)
        expect(rows.last).to_contain_text("job-448")
        assert stat(server, "mail")["dead"] == 448

        press(page, "Retry all dead jobs")
        expect_notice(page, "Requeued 448 jobs.")
        assert (stat(server, "mail")["dead"], server.call("QLEN", "mail")) == (0, 449)


def test_jobs_are_found_behind_many_in_another_state(console):
    with contextlib.closing(console.server.connect()) as resp:
        resp.pipeline([("ADDJOB", "mail", "waiting", 0)] * 5000 + [("ADDJOB", "mail", "later", 0, "DELAY", 9000)])
    with console.page("queues/mail") as page:
        expect(job_rows(page)).to_have_count(100)
        press(page, "Delayed: 1")
        expect(job_rows(page)).to_have_text([re.compile("later")])


@pytest.mark.parametrize("name", [ODD.encode(), b"\xff\x00binary"], ids=["odd", "binary"])
def test_queue_is_filled_paused_and_purged(console, name):
    server = console.server
    add_dead_jobs(server, name, 1)
    server.call("ADDJOB", name, "running", 0)
    server.call("GETJOB", "FROM", name)
    with console.page("queues") as page:
        page.locator("tbody a").click()
        # The list has a button with the same label.
        expect(page.get_by_role("group", name="Jobs by state")).to_be_visible()
        press(page, "Add job")
        answer(page, "Add", {"Body": "now\nü"})
        expect_notice(page, "Added the job.")
        assert server.call("QPEEK", name, 9)[0][2] == "now\nü".encode()
        press(page, "Add job")
        answer(page, "Add", {"Body": "later", "Delay in seconds": "9000"})
        expect_notice(page, "Added the job.")
        assert [stat(server, name)[state] for state in ("len", "leased", "delayed", "dead")] == [1, 1, 1, 1]
        for tab, body in {"Waiting": "now", "In progress": "running", "Delayed": "later", "Dead": "job-0"}.items():
            press(page, f"{tab}: 1")
            expect(job_rows(page)).to_have_text([re.compile(body)])
        press(page, "Details")
        expect(page.get_by_role("region", name="Job", exact=True)).to_contain_text("priority0")

        press(page, "Pause")
        expect_notice(page, "paused")
        assert server.call("PAUSE", name, "state") == b"out"
        press(page, "Resume")
        expect_notice(page, "resumed")
        assert server.call("PAUSE", name, "state") == b"none"
        press(page, "Remove all jobs")
        answer(page, "Remove")
        expect_notice(page, "Removed 3 jobs.")
        assert [stat(server, name)[state] for state in ("len", "leased", "delayed", "dead")] == [0, 1, 0, 0]


def test_list_has_all_queues_and_empty_declared_ones(console):
    server = console.server
    with contextlib.closing(server.connect()) as resp:
        resp.pipeline([("ADDJOB", f"jobs:{number}", "x", 0) for number in range(130)])
    with open_channel(server) as channel:
        channel.queue_declare("idle", durable=True, arguments={"x-max-length": 5})
    with console.page("queues") as page:
        show_all(page, page.locator("tbody tr"), 131)
        press(page, "Add job")
        answer(page, "Add", {"Queue": "fresh", "Body": "first"})
        page.get_by_label("Find queues").fill("FRESH")
        expect(page.locator("tbody tr")).to_have_text([re.compile("fresh")])
        assert server.call("QPEEK", "fresh", 9)[0][2] == b"first"

        page.get_by_label("Find queues").fill("idle")
        page.get_by_role("link", name="idle").click()
        expect(page.get_by_text("x-max-length=5")).to_be_visible()
        press(page, "Publish message")
        answer(page, "Publish", {"Body": "hello"})
        expect(job_rows(page)).to_have_count(1)
    with open_channel(server) as channel:
        assert channel.basic_get("idle", auto_ack=True)[2] == b"hello"


def test_the_health_report_decides_which_queues_are_stuck(console, request):
    server = console.server
    request.addfinalizer(lambda: server.call("CONFIG", "SET", "health-queue-wait", 60))
    server.call("CONFIG", "SET", "health-queue-wait", 1)
    for command in (("ADDJOB", b"idle\xff", "x", 0), ("ADDJOB", "held", "x", 0), ("PAUSE", "held", "out")):
        server.call(*command)
    with console.page("queues") as page:
        summary, states = page.locator("main .details"), page.locator("td.state")
        expect(states).to_have_text(["Stuck: no active workers", "Paused: not delivering jobs"])
        expect(summary).to_have_text("2 queues. One is stuck.")
        # A finding lists only 20 queues.
        for number in range(20):
            server.call("ADDJOB", f"more:{number}", "x", 0)
        expect(summary).to_have_text("22 queues. At least 20 are stuck.")
        expect(states.last).to_have_text("No active workers")


def test_the_state_says_whether_a_queue_is_served(console, request):
    server = console.server
    request.addfinalizer(lambda: server.call("CONFIG", "SET", "health-queue-wait", 60))
    server.call("CONFIG", "SET", "health-queue-wait", 3600)
    server.call("ADDJOB", "unserved", "x", 0)
    server.call("ADDJOB", "drained", "x", 0, "DELAY", 9000)
    # The delayed job keeps the counters of a queue that has no waiting or running job at any reading.
    server.call("ADDJOB", "quick", "x", 0, "DELAY", 9000)
    with open_channel(server) as channel, server.connect() as worker:
        for name in ("backlog", "consumed", "unused"):
            channel.queue_declare(name, durable=True)
        channel.basic_publish("", "backlog", b"x")
        channel.basic_consume("consumed", lambda *_: None)
        with console.page("queues") as page:

            def cells(name):
                return page.get_by_role("row").filter(has=page.get_by_role("link", name=name, exact=True)).locator("td")

            def is_active_after_a_job() -> bool:
                assert server.call("EVAL", RUN_ONE_JOB, 1, "quick") == 1
                return cells("quick").first.text_content() == "Active"

            states = {"unserved": "No active workers", "backlog": "No consumers", "quick": "1 delayed job"}
            for name, state in (states | {"consumed": "Keeping up", "unused": "Empty"}).items():
                expect(cells(name).first).to_have_text(state)
            # The worker waits for the queue before its last job is removed, so the queue never leaves the list.
            worker.send(encode("GETJOB", "FROM", "drained"))
            wait_until(lambda: stat(server, "drained")["blocked"] == 1, "the worker waits")
            server.call("QPURGE", "drained")
            wait_until(is_active_after_a_job, "the queue is active")
            expect(cells("drained").first).to_have_text("Keeping up")
            # An empty queue has no counters, so its rates are unknown.
            expect(cells("consumed").last).to_have_text("")
            expect(cells("unserved").last).to_have_text("0")


def test_a_queue_without_statistics_is_not_shown_as_idle(console):
    console.server.call("ADDJOB", "mail", "x", 0)
    console.server.call("ACL", "SETUSER", "blind", "on", ">pw", "~*", "+@all", "-qstat")
    with console.page_as("blind", "pw", "queues") as page:
        expect(page.locator("td.state")).to_have_text(re.compile("Unknown: .*qstat"))
        expect(page.locator("main .details")).to_have_text("1 queue.")


def test_a_queue_names_its_database_before_it_is_purged(console):
    with contextlib.closing(console.server.connect()) as resp, console.page("queues", locale="en") as page:
        resp.pipeline(
            [("ADDJOB", "mail", "x", 0), ("SELECT", 3), ("ADDJOB", "mail", "x", 0), ("ADDJOB", "third", "x", 0)]
        )
        page.get_by_label("Database").select_option("3")
        expect(page.get_by_role("link", name="third")).to_be_visible()
        page.get_by_role("link", name="mail").click()
        expect(page.get_by_role("link", name="All queues of database 3")).to_be_visible()
        press(page, "Remove all jobs")
        expect(page.get_by_role("dialog")).to_contain_text("mail in database 3?")
        answer(page, "Remove")
        expect_notice(page, "Removed 1 job.")
        assert (resp.call("QLEN", "mail"), console.server.call("QLEN", "mail")) == (0, 1)
    page.context.close()


def test_diagram_shows_bindings_and_publishes_through_them(console):
    with open_channel(console.server) as channel:
        channel.exchange_declare("lost", "fanout")
        channel.exchange_declare("audit", "headers", arguments={"alternate-exchange": "lost"})
        channel.exchange_declare(ODD, "topic")
        channel.queue_declare("paid", arguments={"x-dead-letter-exchange": "lost"})
        channel.queue_bind("paid", ODD, "order.*.paid")
        channel.queue_bind("paid", "audit", "", {"region": "north"})
        channel.exchange_bind("audit", ODD, "audit.#")
        with console.page("queues") as page:
            page.get_by_role("link", name="Exchanges").click()
            tree, audit = (page.get_by_role("region", name=f"Exchange {name}") for name in (ODD, "audit"))
            branches = ["audit.# to auditexchange", "order.*.paid to paidqueue, 0 consumers"]
            expect(tree.get_by_role("listitem")).to_have_count(2)
            assert sorted(tree.get_by_role("listitem").all_text_contents()) == branches
            expect(audit.get_by_role("listitem")).to_contain_text(["region=north to paid", "unroutable to lost"])
            expect(page.get_by_role("region", name="Exchange amq.topic")).to_have_count(0)

            press(tree, "Publish")
            answer(page, "Publish", {"Routing key": "nowhere", "Body": "{}", "Content type": "application/json"})
            expect(page.get_by_role("alert")).to_contain_text("not routed")
            answer(page, "Publish", {"Routing key": "order.7.paid", "Headers": "[1]"})
            expect(page.get_by_role("alert")).to_contain_text("must be a JSON object")
            answer(page, "Publish", {"Headers": '{"big": 9007199254740993, "tags": ["a"]}'})
            expect_notice(page, "Published")

            tree.get_by_role("link", name="paid").click()
            routes = page.get_by_role("region", name="Routing").get_by_role("listitem")
            expect(routes).to_contain_text(["order.*.paid", "region=north", "dead letters to lost"])
            press(page, "Details")
            expect(page.get_by_role("region", name="Headers")).to_contain_text('big9007199254740993tags["a"]')
            expect(page.get_by_role("region", name="Properties")).to_contain_text("content_typeapplication/json")
            expect(page.get_by_role("region", name="Job", exact=True)).to_contain_text("routing keyorder.7.paid")
            press(page, "Details")
            expect(page.get_by_role("region", name="Headers")).to_have_count(0)
            routes.first.get_by_role("link").click()
            expect(page.locator(".tree")).to_have_count(1)
            assert page.evaluate("typeof hacked") == "undefined"
        delivery, properties, body = channel.basic_get("paid", auto_ack=True)
        assert (delivery.exchange, delivery.redelivered, body) == (ODD, False, b"{}")
        assert properties.headers == {"big": 9007199254740993, "tags": ["a"]}
        assert (properties.content_type, delivery.message_count) == ("application/json", 0)


def test_all_exchanges_bindings_and_consumers_can_be_reached(console):
    with open_channel(console.server) as channel:
        channel.queue_declare("work")
        channel.basic_qos(prefetch_count=7)
        for number in range(105):
            channel.exchange_declare(f"x{number:03}")
            channel.basic_consume("work", print, consumer_tag=f"tag-{number}")
        for number in range(15):
            channel.queue_bind("work", "x000", f"key-{number}")
        with console.page("queues//exchanges") as page:
            first = page.get_by_role("region", name="Exchange x000")
            show_all(first, first.get_by_role("listitem"), 15)
            show_all(page, page.locator(".tree"), 105)
            page.get_by_label("Find exchanges").fill("key-14")
            expect(page.locator(".tree li")).to_have_text([re.compile("key-14 to work.*105 consumers")])

            page.get_by_role("link", name="Consumers", exact=True).click()
            rows = page.get_by_role("table", name="Consumers").locator("tbody tr")
            show_all(page, rows, 105)
            expect(rows.first).to_have_text(re.compile(r"worktag-0127\.0\.0\.1:\d+user guestActive7"))
            rows.first.get_by_role("link").click()
            routing = page.get_by_role("region", name="Routing")
            show_all(routing, routing.get_by_role("listitem"), 15)
            show_all(page, rows, 105)
            channel.close()
            expect(page.get_by_text("This queue has no consumers.")).to_be_visible()


def test_cron_jobs_are_listed_created_replaced_and_deleted(console):
    server = console.server

    def stored(queue):
        return {row[1]: (row[3], row[5], row[7]) for row in server.call("QREPEAT", queue)}

    for number in range(110):
        server.call("QREPEAT", f"q{number % 3}", f"job-{number}", "body", "CRON", "0 0 29 2 *")
    with console.page("queues//cron") as page:
        rows = page.get_by_role("table", name="Cron jobs").locator("tbody tr")
        show_all(page, rows, 110)
        press(page, "New cron job")
        answer(page, "Create", {"Queue": ODD, "Name": "leap", "Schedule": "soon", "Time zone": "Europe/Berlin"})
        expect(page.get_by_role("alert")).not_to_be_empty()
        answer(page, "Create", {"Schedule": "30 2 29 2 *", "Body": "report"})
        expect_notice(page, "The first run is at 29 Feb")
        assert stored(ODD) == {b"leap": (b"30 2 29 2 *", b"Europe/Berlin", b"report")}

        console.show(page, f"queues/{quote(ODD, safe='')}")
        expect(rows).to_have_text([re.compile(r"leap30 2 29 2 \*Europe/Berlin29 Feb.*report")])
        press(page, "New cron job")
        answer(page, "Create", {"Name": "leap", "Schedule": "0 0 29 2 *", "Time zone": "UTC", "Body": "other"})
        answer(page, "Replace")
        expect(rows).to_contain_text(["other"])
        assert stored(ODD) == {b"leap": (b"0 0 29 2 *", b"UTC", b"other")}
        press(rows, "Delete")
        answer(page, "Delete")
        expect(rows).to_have_count(0)
        assert stored(ODD) == {}


def test_failed_list_can_be_tried_again(console):
    server = console.server
    server.call("ADDJOB", "mail", "welcome", 0)
    server.call("ACL", "SETUSER", "late", "on", ">pw", "~*", "+@all", "-jscan")
    with console.page_as("late", "pw", "queues/mail") as page:
        expect(page.locator(".jobs .wrong")).to_contain_text("jscan")
        server.call("ACL", "SETUSER", "late", "+jscan")
        press(page, "Try again")
        expect(job_rows(page)).to_contain_text(["welcome"])


def test_restricted_user_sees_only_its_names_and_no_write_controls(console):
    server = console.server
    server.call("ACL", "SETUSER", "viewer", "on", ">pw", "%R~mine*", "+@read")
    with open_channel(server) as channel:
        for name in ("mine", "secret"):
            channel.exchange_declare(name)
            channel.queue_declare(name)
            server.call("QREPEAT", name, "secret-cron", "body", "CRON", "0 0 29 2 *")
        for queue, exchange in (("mine", "mine"), ("mine", "secret"), ("secret", "mine")):
            channel.queue_bind(queue, exchange, f"{exchange}-{queue}")
        channel.basic_publish("", "mine", b"body", pika.BasicProperties(headers={"tenant": "north"}))
        channel.basic_consume("secret", print, consumer_tag="secret")
        with console.page_as("viewer", "pw", "commands") as page:
            expected = {"queues": "mine", "queues//exchanges": "mine-mine", "queues//consumers": "no AMQP consumers"}
            for path, text in {**expected, "queues//cron": "no permissions", "queues/mine": "body"}.items():
                console.show(page, path)
                expect(page.locator("main")).to_contain_text(text)
                expect(page.locator("main")).not_to_contain_text("secret")
                expect(page.get_by_role("button", name=re.compile("Add|Publish|New|Delete|Pause"))).to_have_count(0)
            press(page, "Details")
            expect(page.get_by_role("region", name="Headers")).to_contain_text("tenantnorth")


def test_follower_shows_a_named_virtual_host_of_a_detached_database(start_cluster, browser):
    cluster = start_cluster(amqp=True, ports=["amqp-http"])
    detach(cluster, 3)
    node = cluster.follower()
    management = Http(node.ports["amqp-http"])
    request = ("PUT", "/api/vhosts/my%20shop", {"database": 3})
    wait_until(lambda: management.request(*request).status in (201, 204), "the virtual host exists")
    with open_channel(node, "my shop") as channel, contextlib.closing(Console(node, browser)) as console:
        channel.exchange_declare("events", "fanout", durable=True)
        channel.queue_declare("orders", durable=True)
        channel.queue_bind("orders", "events")
        with console.page("queues//exchanges") as page:
            expect(page.get_by_text("There are no exchanges.")).to_be_visible()
            page.get_by_label("Database").select_option("3")
            expect(page.get_by_label("Virtual host")).to_have_value("my shop")
            page.get_by_label("Virtual host").select_option("3")
            expect(page.get_by_text("There are no exchanges.")).to_be_visible()
            page.get_by_label("Virtual host").select_option("my shop")
            press(page, "Publish")
            answer(page, "Publish", {"Body": "hello", "Headers": '{"tenant": "north"}'})
            expect_notice(page, "Published")
            page.get_by_role("link", name="Queues").first.click()
            page.get_by_role("link", name="amq.vhost:my%20shop:orders").click()
            press(page, "Details")
            expect(page.get_by_role("region", name="Headers")).to_contain_text("tenantnorth")
        assert channel.basic_get("orders", auto_ack=True)[2] == b"hello"
