"""What the scenarios share: the arguments of browser.py, tabs, and a proxy."""

import base64
import http.client
import http.server
import json
import sys
import threading
from typing import ClassVar

from kazoo.client import KazooClient
from playwright.sync_api import expect

URL, OTHER_URL, SERVERS, *SCENARIOS = sys.argv[1:]
BASE = URL.split("#")[0]
PATIENCE = 90_000
errors = []


def client():
    kazoo = KazooClient(SERVERS, timeout=40)
    kazoo.start(timeout=60)
    return kazoo


def tab(context, place=None, url=URL):
    page = context.new_page()
    page.on("pageerror", lambda error: errors.append(error))
    # Chromium logs each status 4xx. Violations of the security policy are other messages.
    page.on("console", lambda line: line.type == "error" and "status of" not in line.text and errors.append(line.text))
    page.goto(url)
    if place:
        page.wait_for_url(BASE + "#/tree/")
        page.goto(BASE + place)
    return page


def click(page, name):
    page.get_by_role("button", name=name, exact=True).last.click()


def shows(page, selector, text):
    expect(page.locator(selector)).to_contain_text(text)


class Proxy(http.server.BaseHTTPRequestHandler):
    """Asks for a password, and serves the consoles as /0/ and /1/."""

    # The calls whose next reply is lost.
    losses: ClassVar[list[str]] = []

    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        _, name, *rest = self.path.split("/")
        status, headers, content = 401, [("WWW-Authenticate", "Basic"), ("Content-Length", "0")], b""
        if self.headers.get("Authorization") == "Basic " + base64.b64encode(b"ann:pw").decode():
            console = http.client.HTTPConnection((OTHER_URL if name == "1" else URL).split("/")[2])
            console.request(self.command, "/" + "/".join(rest), body, dict(self.headers))
            response = console.getresponse()
            status, headers, content = response.status, response.getheaders(), response.read()
        if self.losses and body and json.loads(body)["call"] == self.losses[0]:
            self.losses.pop(0)
            status, headers, content = 502, [("Content-Length", "11")], b"Bad Gateway"
        self.send_response_only(status)
        for header in headers:
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(content)

    do_POST = do_GET


def start_proxy():
    """Returns the address of a new proxy."""
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"
