"""Follows the sections of docs/migration.md. Started by scripts/campaigns/migration."""

import logging
import os
import re
import shutil
import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from world import PORT, Program, Server, Users, sh, until

PAGE = " ".join(Path("docs/migration.md").read_text().split())
LAYOUTS = {"single": [1], "three": [1, 2, 3], "from-zero": [0, 1, 2]}


def printed(text, values=None):
    """Returns a text of the page, with the values of its placeholders."""
    assert text in PAGE, f"docs/migration.md does not say: {text}"
    return " ".join(str((values or {}).get(word, word)) for word in text.split())


def last_transaction(output):
    return int(re.findall(r"transaction (0x[0-9a-f]+)", output)[-1], 16)


def ensemble_id(output):
    return re.search(r"of ensemble (\w+)", output)[1]


def start(servers, how, *options):
    for server in servers:
        how(server, *options)
    until("all servers serve", lambda: all(server.serves() for server in servers))


def stop(servers):
    for server in servers:
        server.stop()


def import_single(server, target):
    command = "znoded import /var/lib/zookeeper /var/lib/znodefs"
    sh(printed(command, {"/var/lib/zookeeper": server.data, "/var/lib/znodefs": server.home / target}))


def import_ensemble(servers, target):
    """Returns the number of servers that were behind."""
    said = {s: sh(printed("znoded import DIR DATADIR", {"DIR": s.data, "DATADIR": s.home / target})) for s in servers}
    return catch_up(said, target)


def catch_up(said, target):
    newest = max(said, key=lambda server: last_transaction(said[server]))
    behind = [server for server in said if ensemble_id(said[server]) != ensemble_id(said[newest])]
    for server in behind:
        copy = shutil.copytree(newest.data, server.home / "copy")
        shutil.rmtree(server.home / target / "znodefs-1")
        values = {"N": server.id, "COPY": copy, "DATADIR": server.home / target}
        again = sh(printed("znoded import --id N COPY DATADIR", values))
        assert ensemble_id(again) == ensemble_id(said[newest]), again
        shutil.rmtree(copy)
    return len(behind)


def move_in(servers, target):
    stop(servers)
    behind = import_ensemble(servers, target) if len(servers) > 1 else import_single(servers[0], target)
    for server in servers:
        server.use(target)
    start(servers, Server.start_znoded)
    return behind


def export(directories, target):
    """Exports the newest of the directories, and returns the output."""
    newest = max(directories, key=lambda data: last_transaction(sh(printed("znoded inspect DIR", {"DIR": data}))))
    command = "znoded export /var/lib/znodefs /var/lib/zookeeper-new"
    return sh(printed(command, {"/var/lib/znodefs": newest, "/var/lib/zookeeper-new": target}))


def go_back(servers, users, exported):
    for server in servers:
        server.stop()
        server.settings.append(printed("session.zookeeperPasswords=true"))
        start([server], Server.start_znoded)
    users.check("restarted with ZooKeeper's passwords")

    stop(servers)
    said = export([server.data for server in servers], exported)
    assert len(servers) == 1 or "to the other members" in said, said
    for server in servers:
        server.use("zookeeper-new")
        shutil.copytree(exported, server.data)
        (server.data / "myid").write_text(f"{server.id}\n")
    start(servers, Server.start_zookeeper)


def pass_the_refusal(servers):
    """Keeps ZooKeeper's data with the command that each replica prints."""
    said = {}
    for server in servers:
        refusal = sh(f"znoded {server.config}", status=3)
        assert printed("Apache ZooKeeper has changes") in refusal, refusal
        moves, import_ = re.search(r"ZooKeeper's data.*?`(.*?)`, then `(.*?)`", refusal).groups()
        said[server] = sh(f"{moves}; {import_.replace('ZOO_CFG', str(server.config))}")
    catch_up(said, servers[0].data.name)
    start(servers, Server.start_znoded)


def round_trip(cleanup, directory, ids):
    servers = [Server(cleanup, directory, number, ids) for number in ids]
    start(servers, Server.start_zookeeper)
    users = Users(cleanup, directory, servers)
    users.write_some()
    users.check("on ZooKeeper")

    if len(servers) > 1:
        servers[0].stop()
        users.write_some()
    behind = move_in(servers, "znodefs")
    assert behind or len(servers) == 1, "no server was behind"
    users.check("moved in")

    go_back(servers, users, directory / "exported")
    users.check("back with an export")

    # The old files would lose writes, so the clients only reconnect.
    users.pause()
    move_in(servers, "zookeeper-new")
    users.check("in again, in the same directories")

    stop(servers)
    start(servers, Server.start_zookeeper)
    printed("restart all clients and mounts")
    users.disconnect()
    users.connect()
    users.write_some()
    users.check("back with the old files")

    stop(servers)
    pass_the_refusal(servers)
    users.check("in again, after the refusal")


def closed(cleanup, directory):
    """The hosts of a closed ensemble need new settings, so no client stays connected."""
    zookeeper = Server(cleanup, directory, 1, [1])
    hosts = ["127.0.0.11", "127.0.0.12", "127.0.0.13"]
    replicas = {directory / host: Program(cleanup, directory / f"{host}.log") for host in hosts}
    ports = f"--client-port {PORT + 1} --quorum-port {PORT + 4} --election-port {PORT + 7}"
    sh(f"znode ensemble init {directory}/prod {' '.join(hosts)} {ports}")
    for root in replicas:
        sh(f"znode ensemble join --root {root} {directory}/prod/{root.name}.bundle")
    old = f"znode --servers 127.0.0.1:{zookeeper.port}"
    admin = f"ZNODE_CONFIG={directory}/prod/client.conf znode --connect-timeout 60s"

    def start_replicas():
        for root, replica in replicas.items():
            replica.start("znoded", root / "etc/znodefs/zoo.cfg")
        sh(f"until {admin} ensemble status; do sleep 0.2; done")

    def import_on_all(aside):
        stop([zookeeper, *replicas.values()])
        ids = set()
        for root in replicas:
            paths = {"/var/lib/znodefs/znodefs-1": root / "var/lib/znodefs/znodefs-1", "/var/tmp/empty": root / aside}
            sh(printed("mv /var/lib/znodefs/znodefs-1 /var/tmp/empty", paths))
            paths = {"COPY": zookeeper.data, "/etc/znodefs/zoo.cfg": root / "etc/znodefs/zoo.cfg"}
            ids.add(ensemble_id(sh(printed("znoded import COPY /etc/znodefs/zoo.cfg", paths))))
        assert len(ids) == 1, ids
        start_replicas()

    def check(step, znode, names):
        assert sh(f"{znode} ls /app").split() == names
        print(f"ok  {step}", flush=True)

    start([zookeeper], Server.start_zookeeper)
    sh(f"{old} create -p /app/a")
    start_replicas()
    import_on_all("empty")
    sh(f"{admin} access /app --write writers; {admin} create /app/b")
    check("moved in", admin, ["a", "b"])

    stop(replicas.values())
    zookeeper.use("zookeeper-new")
    said = export([root / "var/lib/znodefs" for root in replicas], zookeeper.data)
    start([zookeeper], Server.start_zookeeper, *[printed(option) for option in re.findall(r"-D[\w.=]+", said)])
    sh(f"{old} create /app/c")
    check("back with an export", old, ["a", "b", "c"])

    import_on_all("outdated")
    check("in again", admin, ["a", "b", "c"])

    printed("import it into a temporary directory, back that up")
    sh(f"znoded import --id 0 {zookeeper.data} {directory}/temporary; znoded backup {directory}/temporary {directory}/backup")
    sh(f"{admin} rm /app/c; ZNODE_CONFIG={directory}/prod/client.conf znoded restore {directory}/backup --path /app")
    check("restored into the running ensemble", admin, ["a", "b", "c"])


def main():
    logging.disable()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.environ["ZNODE_CONFIG"] = ""
    os.environ.pop("ZNODE_SERVERS", None)
    for name in sys.argv[1:] or [*LAYOUTS, "closed"]:
        print(name, flush=True)
        directory = Path(tempfile.mkdtemp(prefix="znodefs-migration-"))
        try:
            with ExitStack() as cleanup:
                if name == "closed":
                    closed(cleanup, directory)
                else:
                    round_trip(cleanup, directory, LAYOUTS[name])
        except BaseException:
            print(f"FAILED: the logs are in {directory}", file=sys.stderr)
            raise
        shutil.rmtree(directory)


if __name__ == "__main__":
    main()
