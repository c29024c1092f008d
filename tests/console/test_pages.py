"""Every page of the console in a browser. These tests need `chromium` and `npm`."""

import contextlib
import http.server
import json
import pathlib
import re
import threading

import pytest
import redis
from playwright.sync_api import expect

from tests.harness import Cluster, wait_until
from tests.harness.console import Console
from tests.harness.nodejs import node_program
from tests.harness.waiting import WAIT_SECONDS
from tests.measure.console_speed import PLACES, measure_pages

pytestmark = pytest.mark.long

SECTIONS = (
    "queues//exchanges/%2F/amq",
    "queues//cron",
    "blobs//keys",
    "blobs/files//note",
    "blobs//settings/files",
    "keys//document",
)
PAGES = ("", "health", "keys", "queues", "blobs", "pubsub", "commands", "activity", "users", "quotas", "nodes")
# Names and values that would run if they ever became HTML.
XSS_PAYLOADS = (
    "<img src=x onerror=hacked=1>",
    '"><script>hacked=1</script>',
    "javascript:hacked=1",
    "'-hacked=1-'",
    "{{constructor.constructor('hacked=1')()}}",
)
PIXEL = bytes.fromhex(
    "89504e470d0a1a0a0000000d49484452000000010000000108060000001f15c4890000000d49444154789c6360f8cfc0000003010100c9fe92ef"
    "0000000049454e44ae426082"
)


def submit_dialog(page, **fields):
    """Fills in the dialog that is open, and accepts it."""
    dialog = page.get_by_role("dialog")
    for label, text in fields.items():
        dialog.get_by_label(label).fill(text)
    dialog.locator("button[type=submit]").click()


def test_overview_shows_status_and_warnings(console):
    console.redis.config_set("health-disk-free", 0)
    console.redis.set("greeting", "hello")
    with console.page() as page:
        expect(page.get_by_role("heading", level=1)).to_have_text("No problems detected.")
        expect(page.get_by_role("region", name="Commands per second")).to_contain_text(re.compile(r"\d"))
        expect(page.get_by_role("region", name="Command latency")).to_contain_text("median")
    console.redis.execute_command("ADDJOB", "mail", "welcome", 0, "ATTEMPTS", 1)
    fail_jobs(console, "mail", 1)
    with console.page() as page:
        expect(page.get_by_role("heading", level=1)).to_have_text("One thing needs attention.", timeout=60_000)
        page.get_by_role("link", name="View jobs").click()
        expect(page.get_by_role("heading", name="mail")).to_be_visible()


def fail_jobs(console, queue: str, count: int):
    """Takes jobs and gives them back with an error."""
    for _ in range(count):
        [[_, job, _]] = console.redis.execute_command("GETJOB", "NOHANG", "FROM", queue)
        console.redis.execute_command("NACK", job, "ERROR", "mailbox unavailable")


def test_keys_are_found_read_changed_and_deleted(console):
    for number in range(30):
        console.redis.hset(f"customer:{number}", mapping={"name": f"Ada {number}", "city": "Lyon"})
        console.redis.set(f"session:{number}", json.dumps({"user": number}), ex=900)
    with console.page("keys") as page:
        page.get_by_role("row", name="customer:").get_by_role("link").click()
        page.get_by_role("link", name="customer:7", exact=True).click()
        detail = page.locator(".detail")
        detail.get_by_role("row", name="city").get_by_role("button", name="Edit").click()
        submit_dialog(page, Value="Malmö")
        expect(detail).to_contain_text("Malmö")
        assert console.redis.hget("customer:7", "city") == "Malmö"
        page.get_by_label("Find keys").fill("ssion:12")
        page.keyboard.press("Enter")
        page.get_by_role("link", name="session:12").click()
        expect(detail.locator("pre")).to_have_text(re.compile(r'"user": 12'))
        detail.get_by_role("button", name="Delete").click()
        submit_dialog(page)
        expect(page.get_by_text("No matching keys.")).to_be_visible()
        assert console.redis.exists("session:12") == 0


def test_edit_does_not_overwrite_a_concurrent_change(console):
    console.redis.set("note", "mine", ex=900)
    console.redis.rpush("line", "a", "b")
    with console.page("keys//note") as page:
        page.get_by_role("button", name="Edit").click()
        console.redis.set("note", "theirs", keepttl=True)
        page.get_by_label("New value").fill("mine, too")
        page.get_by_role("button", name="Save").click()
        expect(page.get_by_text("Nothing was changed")).to_be_visible()
        page.get_by_role("button", name="Show the new value").click()
        expect(page.locator(".detail pre")).to_have_text("theirs")
        page.get_by_role("button", name="Edit").click()
        page.get_by_label("New value").fill("ours")
        page.get_by_role("button", name="Save").click()
        expect(page.locator(".detail pre")).to_have_text("ours")
        assert console.redis.get("note") == "ours"
        assert console.redis.ttl("note") > 0, "the expiry time stays"
        console.show(page, "keys//line")
        row = page.locator(".detail tbody tr").last
        expect(row).to_contain_text("b")
        console.redis.lpush("line", "first")
        row.get_by_role("button", name="Remove").click()
        submit_dialog(page)
        expect(page.get_by_text("Nothing was changed").last).to_be_visible()
        assert console.redis.lrange("line", 0, -1) == ["first", "a", "b"]


def test_every_type_of_value_is_shown(console):
    raw = redis.Redis(port=console.server.port, socket_timeout=WAIT_SECONDS)
    raw.set(b"bytes:\xff", b"\x00\x01larder")
    console.redis.rpush("list", *[f"element {number}" for number in range(250)])
    console.redis.sadd("set", "one member")
    console.redis.zadd("ranking", {"honey": 2.5})
    console.redis.xadd("events", {"type": "paid"})
    shown = {
        "bytes%3A%ff": "00 01 6c 61",
        "list": "element 99",
        "set": "one member",
        "ranking": "2.5",
        "events": "paid",
    }
    with console.page("keys") as page:
        for name, text in shown.items():
            console.show(page, f"keys//{name}")
            expect(page.locator(".detail .content")).to_contain_text(text)
        console.show(page, "keys//list")
        page.get_by_role("button", name="Show more").click()
        expect(page.locator(".detail")).to_contain_text("element 199")


def test_commands_are_completed_explained_and_run(console):
    with console.page("commands") as page:
        line = page.get_by_role("combobox", name="Command")
        line.press_sequentially("hge")
        expect(page.get_by_role("option", name="HGETALL")).to_be_visible()
        page.keyboard.press("Tab")
        expect(page.locator(".help")).to_contain_text("hash")
        for text in ('SET "two words" "a\\nb"', 'GET "two words"', "LPUSH 'two words' x"):
            line.fill(text)
            page.keyboard.press("Enter")
        expect(page.get_by_role("log")).to_contain_text("WRONGTYPE")
        assert console.redis.get("two words") == "a\nb"
        line.press("ArrowUp")
        expect(line).to_have_value("LPUSH 'two words' x")
        line.fill("flushall")
        page.keyboard.press("Enter")
        page.get_by_role("dialog").get_by_role("button", name="Cancel").click()
        assert console.redis.dbsize() == 1, "it asks first"


def test_failed_jobs_are_retried_and_queues_paused(console):
    for number in range(3):
        console.redis.execute_command("ADDJOB", "mail", f"welcome:{number}", 0, "ATTEMPTS", 1)
    fail_jobs(console, "mail", 2)
    with console.page("queues") as page:
        expect(page.get_by_role("row", name="mail")).to_contain_text("2 dead jobs")
        page.get_by_role("link", name="mail").click()
        expect(page.get_by_role("row", name="welcome:0")).to_contain_text("mailbox unavailable")
        page.get_by_role("row", name="welcome:0").get_by_role("button", name="Retry").click()
        expect(page.get_by_role("button", name="Waiting: 2")).to_be_visible()
        page.get_by_role("row", name="welcome:1").get_by_role("button", name="Delete").click()
        submit_dialog(page)
        expect(page.get_by_role("button", name="Dead: 0")).to_be_visible()
        page.get_by_role("button", name="Pause").click()
        expect(page.get_by_role("button", name="Resume")).to_be_visible()
    assert console.redis.execute_command("GETJOB", "NOHANG", "FROM", "mail") in (None, [])


def test_files_are_uploaded_and_previewed(console):
    with console.page("blobs") as page:
        page.get_by_role("button", name="New bucket").click()
        submit_dialog(page, Name="photos")
        files = [("pixel.png", "image/png", PIXEL), ("note.txt", "text/plain", b"<b>plain</b>")]
        chosen = [{"name": name, "mimeType": kind, "buffer": body} for name, kind, body in files]
        page.locator("input[type=file]").set_input_files(chosen)
        page.get_by_role("link", name="pixel.png").click()
        picture = page.get_by_role("img", name="Preview of pixel.png")
        expect(picture).to_be_visible()
        assert picture.evaluate("picture => picture.naturalWidth") == 1
        page.get_by_role("link", name="note.txt").click()
        expect(page.locator(".detail pre")).to_have_text("<b>plain</b>")
        for name, _, _ in files:
            page.get_by_role("link", name=name).click()
            expect(page.locator(".detail h2")).to_have_text(name)
            page.locator(".detail").get_by_role("button", name="Delete").click()
            submit_dialog(page)
        expect(page.get_by_text("This bucket is empty.")).to_be_visible()
        page.get_by_role("button", name="Delete bucket").click()
        submit_dialog(page)
        expect(page.get_by_text("There are no buckets.")).to_be_visible()


def run_as_slow_command(console, *command: str):
    """Runs a command so that the slow log has it, and only it."""
    with console.redis.pipeline(transaction=False) as pipeline:
        pipeline.config_set("slowlog-log-slower-than", 0)
        pipeline.execute_command(*command)
        pipeline.config_set("slowlog-log-slower-than", 10_000_000)
        pipeline.execute()


def test_slow_commands_and_clients_are_listed(console):
    console.redis.client_setname("shop")
    run_as_slow_command(console, "EVAL", "for n = 1, 1000 do redis.sha1hex('slow') end", 0)
    with console.page("activity") as page:
        expect(page.locator(".slow").get_by_role("row", name="EVAL")).to_contain_text("spent its time executing")
        expect(page.get_by_role("row", name="shop 127.0.0.1")).to_be_visible()
        page.get_by_role("button", name="Clear").click()
        submit_dialog(page)
        expect(page.locator(".slow")).not_to_contain_text("EVAL")
        assert console.redis.slowlog_len() == 0


def test_hot_keys_and_large_prefixes_are_listed(console):
    for number in range(30):
        console.redis.set(f"customer:{number}", "Ada")
    with console.page("activity") as page:
        hot = page.locator("section", has=page.get_by_role("heading", name="Hot keys"))
        expect(page.get_by_role("row", name="customer:…")).to_contain_text("30")
        page.get_by_role("button", name="Measure").click()
        expect(page.get_by_text("Measuring…")).to_be_visible()
        wait_until(lambda: console.server.call("HOTKEYS", "GET"), "the server measures")
        console.redis.mget(["customer:7"] * 1000)
        expect(hot.get_by_role("row", name="customer:7")).to_contain_text("%")
        console.redis.execute_command("HOTKEYS", "STOP")
        expect(page.get_by_role("button", name="Measure")).to_be_enabled()


@pytest.mark.crash
@pytest.mark.elections
def test_nodes_page_transfers_leadership_and_shows_a_failed_node(cluster: Cluster, browser):
    seen_from, target, other = cluster.nodes
    assert seen_from.call("SET", "note", "first") == b"OK"
    with contextlib.closing(Console(seen_from, browser)) as console, console.page("nodes") as page:

        def row(node):
            return page.get_by_role("row", name=f"{node.host}:{node.port}")

        for node in cluster.nodes:
            expect(row(node)).to_contain_text("up to date")
        expect(page.get_by_text("one more node may fail")).to_be_visible()

        def leads() -> bool:
            # A busy leader may refuse, and an election may undo it. The button is there only for followers.
            hand_over = row(target).get_by_role("button", name="Make leader")
            hand_over.evaluate_all("buttons => buttons.forEach((button) => button.click())")
            page.wait_for_timeout(1000)
            return row(target).get_by_role("cell", name="leader", exact=True).is_visible()

        wait_until(leads, "the node is the leader")
        assert seen_from.call("SET", "note", "text") == b"OK"
        other.kill()
        expect(row(other)).to_contain_text(re.compile("Suspect|Unreachable"))
        expect(page.get_by_text("If one more node fails, the cluster loses its quorum.")).to_be_visible()


def test_stored_data_cannot_inject_scripts(console):
    for number, text in enumerate(XSS_PAYLOADS):
        console.redis.set(f"{text}:{number}", text)
        console.redis.hset("hash", text, text)
        console.redis.execute_command("ADDJOB", text, text, 0)
    console.redis.client_setname("<img/src=x/onerror=hacked=1>")
    run_as_slow_command(console, "EXISTS", XSS_PAYLOADS[0])
    with console.page() as page:
        paths = [
            *PAGES[1:],
            "keys//hash",
            *(f"keys//{console_path(f'{text}:{at}')}" for at, text in enumerate(XSS_PAYLOADS)),
        ]
        paths += [f"queues/{console_path(text)}" for text in XSS_PAYLOADS] + ["keys/%3Cscript%3E/%3Cscript%3E"]
        for path in paths:
            console.show(page, path)
            assert page.evaluate("typeof hacked") == "undefined", path
        console.show(page, f"keys//{console_path(f'{XSS_PAYLOADS[0]}:0')}")
        expect(page.locator(".detail pre")).to_have_text(XSS_PAYLOADS[0])
        refused = "() => { try { document.body.innerHTML = '<p>'; return false } catch { return true } }"
        assert page.evaluate(refused), "the browser refuses HTML that is made from text"


def console_path(text: str) -> str:
    """A name as a part of an address."""
    return "".join(f"%{byte:02x}" for byte in text.encode())


def test_read_only_user_sees_no_write_controls(console):
    console.redis.set("note", "text")
    console.redis.hset("hash", "field", "value")
    console.redis.execute_command("ADDJOB", "mail", "welcome", 0)
    console.redis.acl_setuser("reader", enabled=True, passwords=["+read"], keys=["*"], categories=["+@read"],
                              commands=["+info", "+qscan", "+qstat", "+jscan", "+slowlog|why", "+client|list"])  # fmt: skip
    console.redis.acl_setuser(
        "default", enabled=True, reset_passwords=True, passwords=["+open sesame"], keys=["*"], categories=["+@all"]
    )
    with console.page(locale="en") as page:
        page.get_by_label("User").fill("reader")
        page.get_by_label("Password").fill("wrong")
        page.get_by_role("button", name="Log in").click()
        expect(page.get_by_text("Invalid user name or password.")).to_be_visible()
        page.get_by_label("Password").fill("read")
        page.get_by_role("button", name="Log in").click()
        expect(page.get_by_text("Logged in as reader")).to_be_visible()
        for path in (*PAGES[1:], "keys//note", "keys//hash", "queues/mail", ""):
            console.show(page, path)
            writes = re.compile(
                "Edit|Delete|Remove|Rename|Add|New|Save|Pause|Retry|Upload|Set expiry|Back up|Clear|Disconnect"
            )
            expect(page.get_by_role("button", name=writes)).to_have_count(0)
        assert page.context.cookies() == [], "there is no cookie that another page could use"
        page.reload()
        page.get_by_role("button", name="Log out").click()
        expect(page.get_by_label("Password")).to_be_visible()


def test_other_origins_cannot_use_the_console(console):
    class Foreign(http.server.BaseHTTPRequestHandler):
        """An empty page."""

        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Type", "text/html")
            self.end_headers()

        def log_message(self, *_):
            pass

    console.redis.set("secret", "plum jam")
    foreign = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Foreign)
    threading.Thread(target=foreign.serve_forever, daemon=True).start()
    context = console.browser.new_context()
    page = context.new_page()
    page.goto(f"http://localhost:{foreign.server_port}/")
    for request in (
        "{}",
        "{method: 'POST', body: '[\"DEL\", \"secret\"]'}",
        "{method: 'POST', mode: 'no-cors', body: '[\"DEL\", \"secret\"]'}",
    ):
        path = "kv/secret" if request == "{}" else "command"
        text = page.evaluate(
            f"fetch('{console.url}/v1/{path}', {request}).then((answer) => answer.text()).catch(String)"
        )
        assert "plum" not in text, text
    assert console.redis.get("secret") == "plum jam", "it was not deleted"
    page.evaluate(f"document.body.append(Object.assign(document.createElement('iframe'), {{src: '{console.url}/'}}))")
    page.wait_for_load_state("networkidle")
    assert all("Larder" not in frame.title() for frame in page.frames), "the console is in no frame"
    page.evaluate(
        f"document.body.append(Object.assign(document.createElement('a'), {{href: '{console.url}/', textContent: 'go'}}))"
    )
    page.get_by_role("link", name="go").click()
    expect(page).to_have_title("Overview · Larder")
    context.close()
    foreign.shutdown()


def test_non_browser_clients_get_no_html(console):
    with console.page() as page:
        found = page.request.get(f"{console.url}/", headers={"accept": "*/*"}, max_redirects=0)
        assert "text/html" not in found.headers["content-type"], found.headers


def test_every_page_passes_axe(console):
    """No serious accessibility violations, in the light and the dark theme."""
    fill(console)
    script = pathlib.Path(node_program("node_modules/axe-core/axe.min.js")[1]).read_text()
    found = []
    for scheme in ("light", "dark"):
        with console.page() as page:
            page.emulate_media(color_scheme=scheme)
            for path in (*PAGES[1:], "keys//customer%3A1", "queues/mail", *SECTIONS, ""):
                console.show(page, path)
                page.evaluate(script)
                result = page.evaluate("axe.run(document, {resultTypes: ['violations']})")
                for violation in result["violations"]:
                    if violation["impact"] in ("serious", "critical"):
                        found.append(
                            (path, scheme, violation["id"], [node["html"][:200] for node in violation["nodes"][:3]])
                        )
    assert not found, "\n".join(map(str, found))


def fill(console):
    """A little of everything."""
    for number in range(40):
        console.redis.hset(f"customer:{number}", mapping={"name": "Ada", "city": "Lyon"})
        console.redis.set(f"session:{number}", "{}", ex=900)
    console.redis.execute_command("ADDJOB", "mail", "welcome", 0, "ATTEMPTS", 1)
    fail_jobs(console, "mail", 1)
    console.server.call("QREPEAT", "mail", "leap", "report", "CRON", "0 0 29 2 *")
    console.server.call("BLOB", "CREATE", "files")
    console.server.call("BLOB", "PUT", "files", "note", "text", "META", "owner", "ada")
    console.server.call("ACCESSKEY", "ADD", "default")
    console.server.call("JSON.SET", "document", "$", '{"name": "Ada", "orders": [1, {"paid": true}]}')
    console.server.call("QUOTA", "SET", "bucket-bytes", "files", 4)
    statement = {"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject", "Resource": "arn:aws:s3:::files/*"}
    rule = {"Status": "Disabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 7}}
    for kind, document in {"POLICY": {"Statement": [statement]}, "LIFECYCLE": {"Rules": [rule]}}.items():
        assert console.server.call("BLOB", "SETCONFIG", "files", kind, json.dumps(document)) == b"OK"


def test_every_page_shows_its_data_under_load(console):
    """Runs the measurement with few keys. It fails if a page never shows its data."""
    figures = measure_pages(console, keys=2000, queues=20, seconds=0.2)
    assert len(figures) == len(PLACES) + 2
