"""The scenarios of browser.py in which a change could do harm. Some need MOUNT or SERVER_PID.

With SCREENSHOTS=DIRECTORY, they save each question at a narrow and a wide size.
"""

import contextlib
import os
import signal
import subprocess
from pathlib import Path

from playwright.sync_api import expect
from tabs import (
    BASE,
    OTHER_URL,
    SERVERS,
    URL,
    Proxy,
    click,
    client,
    shows,
    start_proxy,
    tab,
)

MOUNT = Path(os.environ.get("MOUNT", "/nonexistent"))


def picture(page, name):
    if directory := os.environ.get("SCREENSHOTS"):
        for width in 390, 1100:
            page.set_viewport_size({"width": width, "height": 760})
            page.screenshot(path=f"{directory}/{name}-{width}.png")


def visit(page, path, base=BASE):
    page.goto(f"{base}#/tree{path}")
    expect(page.locator("h1 a").last).to_have_attribute("href", f"#/tree{path}")


def tab_at(context, path):
    page = tab(context, "#/tree/")
    visit(page, path)
    return page


def asks(page, text):
    shows(page, ".question", text)


def closes(page):
    expect(page.locator("dialog")).to_have_count(0)


def transfer(page, verb, target):
    click(page, verb)
    page.get_by_label("New path").fill(target)
    page.keyboard.press("Enter")


def edit(page, value):
    click(page, "Edit")
    page.locator("textarea").fill(value)


def answer(page, action, *, discards):
    """Does what must ask about changed text, and answers."""
    questions = []

    def reply(question):
        questions.append(question.message)
        question.accept() if discards else question.dismiss()

    page.once("dialog", reply)
    with page.expect_event("dialog"):
        action()
    assert questions == ["Discard your changes?"]


def insist(page):
    """Presses and holds each key that submits. The question must remain."""
    for key in "Control+Enter", "Control+Enter":
        page.keyboard.press(key)
    for key in "Control", "Enter", "Enter", "Enter":
        page.keyboard.down(key)
    for key in "Enter", "Control":
        page.keyboard.up(key)
    page.locator("dialog .primary").click(force=True)
    expect(page.locator(".question")).to_be_visible()


@contextlib.contextmanager
def flock(file):
    """Holds a lock in a shell, which tries a write for each line that it gets."""
    script = 'echo held; while read -r _; do echo x > "$0"; echo $?; done'
    command = ["flock", file, "sh", "-c", script, file]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as holder:
        assert holder.stdout.readline() == b"held\n"
        yield holder


def new_places(context):
    kazoo = client()
    kazoo.create("/n", b"n")
    kazoo.create("/prod.conf", b"port=80")
    page = tab_at(context, "/n")
    for verb in "Copy", "Move":
        transfer(page, verb, "/prod.conf/n")
        asks(page, "turns the file /prod.conf into a directory")
        page.keyboard.press("Enter")
        insist(page)
        assert not kazoo.get_children("/prod.conf")
        answer(page, lambda: click(page, "Cancel"), discards=True)
        closes(page)

    transfer(page, "Copy", "/prod.conf/deep/n")
    asks(page, "missing parents: /prod.conf/deep.")
    asks(page, "turns the file /prod.conf")
    picture(page, "copy")
    page.get_by_label("New path").fill("/nope/deep/x")
    expect(page.get_by_role("button", name="Copy anyway")).to_be_hidden()
    click(page, "Copy")
    asks(page, "missing parents: /nope, /nope/deep.")
    assert not kazoo.exists("/nope")
    click(page, "Copy anyway")
    shows(page, "h1", "/nopedeepx")
    assert kazoo.get("/nope/deep/x")[0] == b"n"


def new_children(context):
    kazoo, page = client(), tab_at(context, "/")
    for kind in "file", "directory":
        visit(page, "/")
        click(page, "New child")
        page.get_by_label("Name").fill(kind)
        page.get_by_label("Type").select_option(kind)
        click(page, "Create")
        shows(page, "h1", kind)
    subprocess.run(["sync", "-d", MOUNT], check=True)
    assert (MOUNT / "file").read_bytes() == b""
    assert (MOUNT / "directory").is_dir()

    click(page, "New child")
    page.get_by_label("Name").fill("a.json")
    page.locator("textarea").first.fill('{"a":1,}')
    click(page, "Create")
    asks(page, "not valid JSON")
    insist(page)
    picture(page, "create")
    assert not kazoo.get_children("/directory")
    click(page, "Create anyway")
    shows(page, "pre", '{"a":1,}')


def held_locks(context):
    kazoo = client()
    (MOUNT / "jobs").mkdir()
    with flock(MOUNT / "jobs/nightly"):
        page = tab_at(context, "/")
        shows(page, ".rows a[href='#/tree/znodefs']", "bookkeeping")
        for path in "/jobs", "/znodefs/locks", "/znodefs":
            visit(page, path)
            click(page, "Delete")
            asks(page, "/jobs/nightly, held by")
            insist(page)
            if path == "/znodefs":
                asks(page, "/znodefs is bookkeeping")
                picture(page, "delete")
            click(page, "Cancel")
            closes(page)
        expect(page.get_by_text("This is bookkeeping")).to_be_visible()
        picture(page, "bookkeeping")
        assert kazoo.get_children("/znodefs/locks/%2Fjobs%2Fnightly")

        visit(page, "/jobs")
        transfer(page, "Move", "/tasks")
        asks(page, "/jobs/nightly, held by")
        assert not kazoo.exists("/tasks")
        click(page, "Move anyway")
        shows(page, "h1", "tasks")

    # What comes after the dialog has opened is asked about too.
    click(page, "Delete")
    shows(page, "dialog", "1 znode below it")
    subprocess.run(["sync", "-d", MOUNT], check=True)
    with flock(MOUNT / "tasks/late"):
        page.locator("dialog .primary").click()
        asks(page, "/tasks/late, held by")
        click(page, "Delete anyway")
        asks(page, "has grown to 2")
        insist(page)
        assert kazoo.exists("/tasks/late")
        click(page, "Delete anyway")
        page.wait_for_url(BASE + "#/tree/")
    assert not kazoo.exists("/tasks")


def conflicts(context):
    kazoo = client()
    (MOUNT / "config").write_text('{"a":1}')
    page = tab_at(context, "/config")
    edit(page, '{"mine":1}')
    (MOUNT / "config").write_text('{"shell":1}')
    page.keyboard.press("Control+Enter")
    asks(page, "another client has changed")
    insist(page)
    page.locator("textarea").fill('{"shell":1,"mine":1}')
    expect(page.locator("dialog pre").last).to_have_text('{ "shell": 1, "mine": 1 }')
    picture(page, "conflict")

    page.locator("textarea").fill('{"shell":1,"mine":1,}')
    page.get_by_role("button", name="Overwrite").focus()
    for _ in range(3):
        page.keyboard.down("Enter")
        asks(page, "not valid JSON")
    page.keyboard.up("Enter")
    insist(page)
    assert kazoo.get("/config")[0] == b'{"shell":1}'
    click(page, "Save anyway")
    closes(page)
    assert kazoo.get("/config")[0] == b'{"shell":1,"mine":1,}'


def deleted_file(context):
    subprocess.run("mkdir bin; echo old > bin/run; chmod 750 bin/run", shell=True, cwd=MOUNT, check=True)
    page = tab_at(context, "/bin/run")
    edit(page, "new")
    subprocess.run(["rm", "-r", MOUNT / "bin"], check=True)
    click(page, "Save")
    asks(page, "has deleted this znode")
    insist(page)
    click(page, "Create it again")
    asks(page, "missing parents: /bin.")
    click(page, "Save anyway")
    closes(page)
    shows(page, ".value", "new")
    shows(page, "main", "rwxr-x--- (0750)")


def degraded_mount(context):
    page = tab(context, "#/mounts")
    shows(page, "table", "ok")
    with flock(MOUNT / "secret-name") as holder:
        command = [os.environ["ZNODE"], "-s", SERVERS, "locks", "--break", "/secret-name"]
        subprocess.run(command, check=True)
        subprocess.run(["sync", "-d", MOUNT], check=True)
        holder.stdin.write(b"write\n")
        assert holder.stdout.readline() != b"0\n"
        shows(page, "table", "a process has lost its lock")
        expect(page.locator("main")).not_to_contain_text("secret-name")
        picture(page, "mounts")


def leaving(context):
    kazoo = client()
    kazoo.create("/draft", b"old")
    page = tab_at(context, "/draft")
    for name in "Delete", "Edit", "Move", "New child", "Export":
        page.get_by_role("button", name=name, exact=True).dblclick()
        expect(page.locator("dialog")).to_have_count(1)
        page.evaluate("history.back()")
        closes(page)
        assert page.url == BASE + "#/tree/draft"

    ways = [
        lambda: click(page, "Cancel"),
        lambda: page.keyboard.press("Escape"),
        lambda: page.evaluate("history.back()"),
    ]
    for way in ways:
        edit(page, "new")
        answer(page, way, discards=False)
        expect(page.locator("textarea")).to_have_value("new")
        page.locator("textarea").click()
        answer(page, way, discards=True)
        closes(page)
    assert kazoo.get("/draft")[0] == b"old"
    # The dialogs have left nothing in the history.
    page.go_back()
    page.wait_for_url(BASE + "#/tree/")


def lost_replies(context):
    kazoo, base = client(), start_proxy() + "/0/"
    kazoo.create("/lossy", b"old")
    with context.browser.new_context(http_credentials={"username": "ann", "password": "pw"}) as logged_in:
        page = tab(logged_in, url=base + "#" + URL.split("#")[1])
        shows(page, ".rows", "lossy")
        visit(page, "/lossy", base)

        def submit_in_vain(call):
            Proxy.losses.append(call)
            page.locator("dialog .primary").click()
            shows(page, "dialog", "may have been made")

        for first, second, version in ("one", "one", 1), ("two", "three", 3):
            edit(page, first)
            submit_in_vain("set")
            page.locator("textarea").fill(second)
            click(page, "Save")
            closes(page)
            data, stat = kazoo.get("/lossy")
            assert (data, stat.version) == (second.encode(), version)
            shows(page, ".value", second)

        click(page, "Delete")
        submit_in_vain("delete")
        page.locator("dialog .primary").click()
        page.wait_for_url(base + "#/tree/")


@contextlib.contextmanager
def stall():
    server = int(os.environ["SERVER_PID"])
    os.kill(server, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(server, signal.SIGCONT)


def stalled_server(context):
    kazoo = client()
    kazoo.create("/doomed/child", makepath=True)
    page, held = tab_at(context, "/doomed"), []
    click(page, "Delete")
    shows(page, "dialog", "1 znode below it")

    # With a stopped server, the call would fail after a while.
    def hold(route):
        held.append(route) if route.request.post_data_json["call"] == "delete" else route.continue_()

    page.route("**/api", hold)
    page.locator("dialog .primary").click()
    shows(page, "dialog", "cannot be cancelled")
    expect(page.get_by_role("button", name="Cancel")).to_be_disabled()
    for _ in range(3):
        page.keyboard.press("Escape")
    page.evaluate("new Promise(done => { addEventListener('popstate', done); history.back(); })")
    expect(page.locator("dialog")).to_be_visible()
    picture(page, "busy")
    assert kazoo.exists("/doomed/child")
    held[0].continue_()
    page.wait_for_url(BASE + "#/tree/")
    page.unroute_all(behavior="ignoreErrors")
    assert not kazoo.exists("/doomed")

    search = page.get_by_label("Search by path")
    with stall():
        expect(page.locator("body.offline:not(.silent)")).to_be_attached()
        search.fill("  later ")
        search.press("Enter")
        shows(page, "main", "not connected")
    expect(page.locator("body.offline")).to_have_count(0)
    search.press("Enter")
    shows(page, "main", "0 matches")
    client().create("/later")
    search.press("Enter")
    shows(page, ".found", "/later")


def rules(context):
    """URL is an administrator's console, and OTHER_URL a reader's."""
    page = tab_at(context, "/app/secrets/key")
    shows(page, "main", "Set on /app/secrets")
    expect(page.get_by_role("button", name="Edit ACL")).to_be_disabled()

    reader = tab(context, url=OTHER_URL)
    shows(reader, ".rows", "app")
    visit(reader, "/app", OTHER_URL.split("#")[0])
    shows(reader, ".rows", "secretsno access")
    click(reader, "New child")
    reader.get_by_label("Name").fill("mine")
    click(reader, "Create")
    shows(reader, "dialog", "not permitted")

    transfer(page, "Copy", "/app/key")
    asks(page, "all may read")
    insist(page)
    click(page, "Copy anyway")
    shows(page, "h1", "/appkey")
    click(page, "New child")
    page.get_by_label("Name").fill("below")
    click(page, "Create")
    asks(page, "turns the file /app/key into a directory")
