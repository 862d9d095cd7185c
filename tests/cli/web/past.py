"""The scenarios of browser.py with the history of a znode."""

import os
import shlex
import subprocess

from playwright.sync_api import expect
from questions import asks, closes, insist, picture, tab_at, visit
from tabs import OTHER_URL, SERVERS, URL, Proxy, click, client, shows, start_proxy, tab


def row(page, text):
    return page.locator(".history article", has_text=text)


def press(place, name):
    place.get_by_role("button", name=name, exact=True).click()


def other_tab_at(context, path):
    page = tab(context, url=OTHER_URL)
    base = OTHER_URL.split("#")[0]
    page.wait_for_url(base + "#/tree/")
    visit(page, path, base)
    return page


def reverse(page):
    """Runs the command that the page names."""
    _, *arguments = shlex.split(page.locator(".outcome .code").inner_text())
    subprocess.run(
        [os.environ["ZNODE"], *arguments, "--yes"],
        env={**os.environ, "ZNODE_SERVERS": SERVERS},
        check=True,
    )


def versions(context):
    kazoo, hostile = client(), b"<img src=x onerror=alert(1)>\x1b\n"
    kazoo.create("/conf", b"same\n" + hostile)
    kazoo.set("/conf", b"same\nport=2\n")
    page, calls = tab(context, "#/tree/"), []
    page.on("request", lambda request: request.post_data and calls.append(request.post_data_json["call"]))
    visit(page, "/conf")
    kazoo.set("/conf", b"same\nport=3\n")
    shows(page, ".value", "port=3")
    assert "history" not in calls

    click(page, "Show history")
    expect(page.locator(".history .badge")).to_have_text(["set", "set", "create"])
    shows(page, ".history", "the list may be incomplete")
    second = row(page, "+port=2")
    expect(second.locator("del")).to_have_text("-<img src=x onerror=alert(1)>\\u{1b}")
    expect(second).to_contain_text(f"session 0x{kazoo.client_id[0] % 2**64:x}")
    picture(page, "history")
    press(second, "Restore previous")
    expect(page.locator("dialog :is(del, ins)")).to_contain_text(["-port=3", "+<img"])
    expect(page.locator("main img, dialog img")).to_have_count(0)

    kazoo.set("/conf", b"same\nport=4\n")
    click(page, "Restore")
    asks(page, "Not restored: another client has changed")
    shows(page, "dialog del", "-port=4")
    insist(page)
    assert kazoo.get("/conf")[0] == b"same\nport=4\n"
    assert calls.count("history") == 1
    click(page, "Restore anyway")
    closes(page)
    assert kazoo.get("/conf")[0] == b"same\n" + hostile
    expect(page.locator(".history article")).to_have_count(5)
    press(row(page, "+port=2"), "Restore previous")
    shows(page, ".history", "Nothing to restore")
    reverse(page)
    assert kazoo.get("/conf")[0] == b"same\nport=4\n"


def deletions(context):
    kazoo = client()
    for name in "a", "b", "job.lock":
        kazoo.create(f"/app/{name}", name.encode(), makepath=True)
    kazoo.delete("/app/a")
    page = tab_at(context, "/app")
    click(page, "Show history")
    press(row(page, "delete/app/a"), "Restore previous")
    expect(page.locator("dialog article")).to_have_text(["create/app/a"])
    click(page, "Restore")
    closes(page)
    assert kazoo.get("/app/a")[0] == b"a"
    expect(row(page, "create/app/a")).to_have_count(2)

    for path in "/app/b", "/app/job.lock", "/app/a", "/app":
        kazoo.delete(path)
    shows(page, "main", "no such znode")
    click(page, "Reload")
    press(row(page, "delete/app/b"), "Restore all")
    expect(page.locator("dialog article")).to_have_text(["create/app", "create/app/a", "create/app/b"])
    shows(page, "dialog", "skip /app/job.lock: it may be a lock")
    picture(page, "restore")
    click(page, "Restore")
    closes(page)
    assert sorted(kazoo.get_children("/app")) == ["a", "b"]
    shows(page, ".outcome", "--prune")
    shows(page, "main", "Everyone")
    expect(page.locator(".outcome")).to_be_in_viewport()
    picture(page, "restored")
    reverse(page)
    assert not kazoo.exists("/app/b")


def long_history(context):
    kazoo = client()
    kazoo.create("/busy", b"0")
    for number in range(1, 25):
        kazoo.set("/busy", b"%d" % number)
    kazoo.set("/busy", b"line\n" * 100_000)
    page = tab_at(context, "/busy")
    click(page, "Show history")
    expect(page.locator(".history article")).to_have_count(20)
    expect(page.locator(".history article").first).to_contain_text("@@ shortened")
    click(page, "Show more")
    expect(page.locator(".history article")).to_have_count(26)
    expect(page.get_by_role("button", name="Show more")).to_be_hidden()


def harmful_version(context):
    kazoo, base = client(), start_proxy() + "/0/"
    kazoo.create("/a.json", b"{")
    kazoo.set("/a.json", b"{}")
    with context.browser.new_context(http_credentials={"username": "ann", "password": "pw"}) as logged_in:
        page = tab(logged_in, url=base + "#" + URL.split("#")[1])
        shows(page, ".rows", "a.json")
        visit(page, "/a.json", base)
        click(page, "Show history")
        click(page, "Restore previous")
        asks(page, "not valid JSON")
        insist(page)
        assert kazoo.get("/a.json")[0] == b"{}"
        Proxy.losses.append("restore")
        click(page, "Restore anyway")
        shows(page, "dialog", "may have been made")
        click(page, "Restore")
        closes(page)
        assert kazoo.get("/a.json")[0] == b"{"
        reverse(page)
        assert kazoo.get("/a.json")[0] == b"{}"


def viewed_history(context):
    """OTHER_URL is a console with --view-only."""
    kazoo = client()
    kazoo.create("/viewed", b"old")
    kazoo.set("/viewed", b"new")
    page = other_tab_at(context, "/viewed")
    click(page, "Show history")
    expect(page.locator(".history article")).to_have_count(2)
    expect(page.locator(".history del, .history ins")).to_have_count(0)
    expect(page.get_by_role("button", name="Restore")).to_have_count(0)


def hidden_history(context):
    """URL is an administrator's console, and OTHER_URL a reader's. /app/key was "former"."""
    reader = other_tab_at(context, "/app/key")
    click(reader, "Show history")
    shows(reader, ".history", "No changes")
    shows(reader, ".history", "the list may be incomplete")

    page = tab_at(context, "/app/key")
    click(page, "Show history")
    expect(row(page, "-former")).to_contain_text("key admin")
    expect(page.locator(".history")).not_to_contain_text("incomplete")
    click(page, "Restore previous")
    click(page, "Restore")
    shows(page, ".value", "former")


def no_history(context):
    page = tab(context, "#/tree/zookeeper")
    click(page, "Show history")
    shows(page, ".history", "it needs znoded")
