"""Stored content never runs scripts on the server's origin, and browsers still show it."""

import base64
import shutil

import pytest
from playwright.sync_api import Error, expect, sync_playwright

from tests.harness import Http, wait_until

PAGE = b"<!doctype html><title>safe</title><script>document.title='ran'</script>"
DRAWING = b"<svg xmlns='http://www.w3.org/2000/svg'><title>safe</title><script>document.title='ran'</script></svg>"
PIXEL = base64.b64decode(
    "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mP8z8BQDwAEhQGAhKmMIQAAAABJRU5ErkJggg=="
)
PDF = (
    b"%PDF-1.1\n1 0 obj<</Type/Catalog/Pages 2 0 R>>endobj\n2 0 obj<</Type/Pages/Kids[3 0 R]/Count 1>>endobj\n"
    b"3 0 obj<</Type/Page/Parent 2 0 R/MediaBox[0 0 99 99]>>endobj\ntrailer<</Root 1 0 R>>\n%%EOF\n"
)
RECORD_VIDEO = """async () => {
    const canvas = document.createElement("canvas");
    const recorder = new MediaRecorder(canvas.captureStream(), { mimeType: "video/webm" });
    const chunks = [];
    recorder.ondataavailable = (event) => event.data.size && chunks.push(event.data);
    recorder.start(20);
    while (chunks.length < 3) {
        canvas.getContext("2d").fillRect(Math.random() * 99, 0, 9, 9);
        await new Promise(requestAnimationFrame);
    }
    await new Promise((resolve) => { recorder.onstop = resolve; recorder.stop(); });
    return [...new Uint8Array(await new Blob(chunks).arrayBuffer())];
}"""


@pytest.fixture(scope="module")
def browser():
    with sync_playwright() as playwright:
        # Over plain HTTP, a browser sends Sec-Fetch-* headers to 127.0.0.1, but not to a name such as `larder`.
        arguments = ["--host-resolver-rules=MAP larder 127.0.0.1", "--no-proxy-server"]
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"), args=arguments)


@pytest.fixture
def page(browser):
    with browser.new_context() as context:
        yield context.new_page()


def store(server, body, content_type):
    """Stores a blob and returns its URL."""
    server.call("BLOB", "CREATE", "files")
    assert server.http().request("PUT", "/v1/blobs/files/f", body, content_type=content_type).status == 204
    return f"http://127.0.0.1:{server.http_port}/v1/blobs/files/f"


@pytest.mark.parametrize(
    ("port", "write", "read"),
    [
        ("http", "PUT /v1/kv/k", "/v1/kv/k"),
        ("http", "PUT /v1/kv/k", "/v1/get/k"),
        ("http", "PUT /v1/hashes/k/f", "/v1/hashes/k/f"),
        ("http", "PUT /v1/blobs/files/f", "/v1/blobs/files/f"),
        ("http", "POST /hustdb/put?key=k", "/hustdb/get?key=k"),
        ("http", "POST /hustcache/put?key=k", "/hustcache/get?key=k"),
        ("http", "POST /hustmq/put?queue=q", "/hustmq/get?queue=q&worker=worker"),
        ("json", "POST /k", "/k"),
        ("kalavara-volume", "PUT /store/k", "/store/k"),
        ("minikeyvalue", "PUT /k", "/k"),
    ],
)
def test_every_api_sandboxes_stored_bytes(start_server, port, write, read):
    server = start_server(ports=[port])
    server.call("BLOB", "CREATE", "files")
    client = Http(server.ports[port])
    assert client.request(*write.split(), {"value": "<script>"}).status < 300
    reply = client.request("GET", read)
    assert b"<script>" in reply.body
    assert reply.headers["content-security-policy"] == "sandbox"
    assert reply.headers["x-content-type-options"] == "nosniff"


@pytest.mark.long
@pytest.mark.parametrize(
    ("content_type", "body"),
    [
        ("text/html", PAGE),
        ("image/png;,text/html", PAGE),
        ("text/plain; a=b, text/html", PAGE),
        ("application/pdf;,text/html", PAGE),
        ("video/mp4;,text/html", PAGE),
        ("image/svg+xml", DRAWING),
        ("image/png;,image/svg+xml", DRAWING),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_stored_scripts_do_not_run(server, page, content_type, body):
    page.goto(store(server, body, content_type))
    assert (page.title(), page.evaluate("origin")) == ("safe", "null")


@pytest.mark.long
def test_stored_page_cannot_run_commands_through_an_image(server, page):
    page.goto(store(server, b"<img src='/v1/flushall'><img src='/v1/set/k/v'>", "image/png;,text/html"))
    assert server.call("GET", "k") is None
    assert server.http().request("GET", "/v1/blobs/files/f").status == 200


def open_in_new_tab(page, url):
    """Imitates "Open image in new tab". Chromium lets only the user, and not a page, open a data: URL."""
    if url.startswith("data:"):
        tab = page.context.new_page()
        tab.goto(url)
        return tab
    with page.expect_popup() as popup:
        page.evaluate("(url) => { open(url); }", url)
    popup.value.wait_for_load_state()
    return popup.value


@pytest.mark.long
@pytest.mark.parametrize("host", ["127.0.0.1", "larder"])
def test_preview_opened_in_a_tab_has_no_origin(server, page, host):
    origin = f"http://{host}:{server.http_port}"
    script = b"try { document.title = localStorage.secret } catch {}"
    server.http().request("PUT", "/v1/kv/script", script, content_type="text/javascript")
    content = f"<title>safe</title><script href='{origin}/v1/kv/script'/>"
    store(server, f"<svg xmlns='http://www.w3.org/2000/svg' width='7' height='7'>{content}</svg>", "image/svg+xml")
    page.goto(f"{origin}/#/blobs/files//f")
    page.evaluate("localStorage.secret = 'stolen'")
    preview = page.get_by_role("img", name="Preview of f")
    expect(preview).to_have_js_property("naturalWidth", 7)
    tab = open_in_new_tab(page, preview.get_attribute("src"))
    assert (tab.title(), tab.evaluate("origin")) == ("safe", "null")


@pytest.mark.long
def test_save_button_creates_no_document_on_the_origin_of_the_console(server, page):
    store(server, PAGE, "text/html")
    server.call("ACL", "SETUSER", "default", "resetpass", ">secret")
    page.goto(f"http://127.0.0.1:{server.http_port}/#/blobs/files//f")
    page.get_by_label("Password").fill("secret")
    page.get_by_role("button", name="Log in").click()
    with page.expect_download() as saved:
        page.get_by_role("button", name="Save").click()
    assert saved.value.path().read_bytes() == PAGE
    tab = page.context.new_page()
    with pytest.raises(Error, match="Download is starting|ERR_ABORTED"):
        tab.goto(saved.value.url)


@pytest.mark.long
def test_image_is_shown(server, page):
    page.goto(store(server, PIXEL, "image/png"))
    assert page.evaluate("document.images[0].naturalWidth") == 1


@pytest.mark.long
def test_video_plays(server, page):
    page.goto(store(server, bytes(page.evaluate(RECORD_VIDEO)), "video/webm"))
    wait_until(lambda: page.evaluate("document.querySelector('video').videoWidth") > 0, "the video is decoded")


@pytest.mark.long
def test_pdf_is_shown(server, page):
    page.goto(store(server, PDF, "application/pdf"))
    wait_until(
        lambda: page.title() is not None and any(frame.url.startswith("chrome-extension:") for frame in page.frames),
        "the PDF viewer opens",
    )


@pytest.mark.long
def test_file_without_a_type_is_downloaded(server, page):
    url = store(server, PAGE, "application/octet-stream")
    page.goto(f"http://127.0.0.1:{server.http_port}/v1/docs")
    with page.expect_download() as download:
        page.evaluate("(url) => { location = url; }", url)
    assert download.value.path().read_bytes() == PAGE


@pytest.mark.long
@pytest.mark.parametrize("path", ["/", "/v1/docs"])
def test_own_pages_keep_their_origin_after_a_reload(server, page, path):
    origin = f"http://127.0.0.1:{server.http_port}"
    page.goto(origin + path)
    page.reload()
    assert page.evaluate("origin") == origin
