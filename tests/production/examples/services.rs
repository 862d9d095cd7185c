//! Services behind a load balancer, and their rollout.
//!
//! No request fails while the servers are restarted in turn, and one that hangs leaves the list. A rollout
//! takes no second host down until the first is healthy again. A wait for a dependency outlasts an outage.
//! nginx's list stays valid whatever is registered, and does not shrink below its least number.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::mpsc::{self, TryRecvError};
use std::time::{Duration, Instant};

use znodefs_tests::deadline::pause;
use znodefs_tests::free_port;

use super::fleet::{FAULTY, Fleet, HEALTHY, rounds};
use super::pages::{script, scripts};
use super::run::{LIMIT, Run};

const PAGE: &str = "docs/recipes.md";
const REGISTER: &str = "List a server only while it works";
const UPDATE: &str = "Keep nginx's list up to date";
const KILLS: u64 = 6;

/// Without `proxy_next_upstream off`, nginx would hide a server that refuses connections.
const NGINX: &str = r#"cd
printf '#!/bin/sh\nexec ~/nginx -e stderr -p ~ -c nginx.conf "$@"\n' > bin/nginx
chmod +x bin/nginx
cat > nginx.conf <<END
daemon off; pid nginx.pid; events {}
http {
    access_log off;
    $(printf '%s_temp_path temporary;' client_body proxy fastcgi uwsgi scgi)
    upstream web { include web.servers; }
    server { listen 127.0.0.1:$port; location / { proxy_pass http://web; proxy_next_upstream off; } }
}
END
until [ -s web.servers ]; do sleep 0.1; done
exec bin/nginx"#;

/// Saves a script in `~/bin` of a host.
fn install(fleet: &Fleet, host: usize, name: &str, script: &str) {
    let save = format!("mkdir -p ~/bin; cat > ~/bin/{name} <<'END'\n{script}\nEND");
    fleet.ok(host, &format!("{save}\nchmod +x ~/bin/{name}"));
}

/// Installs the guide's script, and starts nginx as soon as it has a list.
fn start_nginx(fleet: &Fleet, port: u16) -> Run {
    // The user may not reach the build.
    let path = std::env::var_os("PATH").unwrap();
    let mut programs = std::env::split_paths(&path).map(|directory| directory.join("nginx"));
    let home = fleet.host(HEALTHY).home();
    std::fs::copy(programs.find(|file| file.exists()).expect("nginx"), home.join("nginx")).unwrap();
    install(fleet, HEALTHY, "update-web", &script(PAGE, UPDATE).replace("/etc/nginx", "~"));
    let nginx = fleet.run(HEALTHY, &format!("port={port}\n{NGINX}"));
    nginx.wait_until("it is set up", || home.join("nginx.conf").exists());
    nginx
}

/// Starts a server that answers with its port.
fn start_server(fleet: &Fleet, port: u16) -> Run {
    let server = format!(
        "sh -c 'echo $$ > pid; exec python3 -m http.server -b 127.0.0.1 {port} > /dev/null 2>&1'"
    );
    let address = format!("127.0.0.1:{port}");
    let register = script(PAGE, REGISTER).replace("10.0.0.1:80", &address);
    let register = register.replace("localhost", &address).replace("run-server", &server);
    let prelude = format!(
        "mkdir -p ~/{port}; cd ~/{port}; echo {port} > health; echo $$ > znode.pid
        export no_proxy='*'; uname() {{ echo {port}; }}"
    );
    fleet.run(FAULTY, &format!("{prelude}\nexec {register}"))
}

/// Returns the port of the server that has answered, or else the response.
fn request(balancer: u16) -> Result<u16, String> {
    let mut response = String::new();
    let result = TcpStream::connect(("127.0.0.1", balancer)).and_then(|mut stream| {
        stream.set_read_timeout(Some(LIMIT))?;
        stream.write_all(b"GET /health HTTP/1.0\r\n\r\n")?;
        stream.read_to_string(&mut response)
    });
    result.map_err(|error| error.to_string())?;
    response.lines().last().and_then(|body| body.parse().ok()).ok_or(response)
}

#[test]
fn nginx_fails_no_request_while_its_servers_restart_and_drops_one_that_hangs() {
    let fleet = Fleet::start();
    let (balancer, ports) = (free_port(), [(); 3].map(|()| free_port()));
    let nginx = start_nginx(&fleet, balancer);
    let watch = scripts(PAGE, UPDATE).remove(1).replace("/etc/nginx", "~");
    let watch = fleet.run(HEALTHY, &format!("PATH=~/bin:$PATH\n{watch}"));
    let serves = |port| watch.wait_until("it gets requests", || request(balancer) == Ok(port));
    let mut servers = ports.map(|port| start_server(&fleet, port));
    ports.into_iter().for_each(serves);
    fleet.ok(HEALTHY, "echo no address at all > web/@data");

    let (stop, stopped) = mpsc::channel::<()>();
    let load = std::thread::spawn(move || {
        while stopped.try_recv() == Err(TryRecvError::Empty) {
            request(balancer).expect("no request fails");
            pause(Duration::from_millis(10));
        }
    });
    for _ in 0..rounds() {
        for (server, port) in servers.iter_mut().zip(ports) {
            fleet.ok(FAULTY, &format!("kill $(cat ~/{port}/znode.pid)"));
            server.wait_until("it has stopped", || server.is_over());
            *server = start_server(&fleet, port);
            serves(port);
        }
    }
    drop(stop);
    assert!(load.join().is_ok(), "{}{}", nginx.output(), watch.output());

    let list = || std::fs::read_to_string(fleet.host(HEALTHY).home().join("web.servers")).unwrap();
    fleet.ok(FAULTY, &format!("kill -STOP $(cat ~/{}/pid)", ports[0]));
    servers[0].wait_until("it leaves", || !list().contains(&format!(":{};", ports[0])));
    fleet.ok(FAULTY, &format!("kill -CONT $(cat ~/{}/pid)", ports[0]));
    serves(ports[0]);
}

#[test]
fn nginx_keeps_a_valid_list_with_the_least_number_of_servers() {
    let fleet = Fleet::start();
    let nginx = start_nginx(&fleet, free_port());
    let home = fleet.host(HEALTHY).home();
    let update = || fleet.run(HEALTHY, "PATH=~/bin:$PATH; update-web").finish();
    let ports = || {
        let list = fleet.ok(HEALTHY, "~/bin/nginx -qt; sort ~/web.servers");
        list.replace("server 127.0.0.1:", "").replace(";\n", " ")
    };
    let change = |script: &str| {
        fleet.ok(HEALTHY, &format!("up() {{ printf 127.0.0.1:$1 > web/$1; }}; {script}"));
    };

    change("mkdir web; touch web/empty");
    assert_ne!(update().code, Some(0));
    assert_eq!(fleet.ok(HEALTHY, "cat ~/web.servers"), "");
    change("rm web/empty; up 1");
    // The reload fails if nginx has not started yet.
    update();
    nginx
        .wait_until("it runs", || home.join("nginx.pid").metadata().is_ok_and(|pid| pid.len() > 0));
    assert_eq!(ports(), "1 ");

    // The resolver rejects an empty label without asking a name server.
    let bad = "echo no..where:80 > web/0; up 99999; echo '}' > web/brace; mkdir web/directory";
    for (script, expected) in [
        ("up 2; up 3", "1 2 3 "),
        (&format!("{bad}; up 4; rm web/1"), "2 3 4 "),
        ("rm web/2", "3 4 "),
        ("rm web/3; cp web/4 web/twin", "3 4 "),
        ("rm -r web/*", "3 4 "),
        // A listed name has stopped resolving.
        ("echo 'server no..where:80;' >> ~/web.servers; up 5", "3 4 5 "),
        ("up 6", "5 6 "),
        (
            "echo '127.0.0.1:1 backup' > web/1; printf 127.0.0.1:2 > two; ln -s ../two web/2; up 99999",
            "1 backup 2 5 6 ",
        ),
        ("rm web/1 web/2 web/99999", "5 6 "),
    ] {
        change(script);
        let outcome = update();
        assert_eq!(outcome.code, Some(0), "{script}: {outcome:#?}");
        assert_eq!(ports(), expected, "{script}");
    }

    // An outage may begin between two reads, and a missing mount has no directory.
    // Each backup is valid, but a list needs another server too.
    let backups = "for n in 5 6; do echo 127.0.0.1:$n backup > web/$n; done";
    for script in [backups, "up 7; up 8; chmod 0 web/5", "rm -rf web"] {
        change(script);
        assert_ne!(update().code, Some(0), "{script}");
        assert_eq!(ports(), "5 6 ", "{script}");
    }
}

/// Installs the guide's script, and stand-ins for its commands. `$STATE` is the home.
fn install_rollout(fleet: &Fleet, host: usize) {
    let rollout = script(PAGE, "Roll out to one host at a time").replace(" /run/", " $STATE/");
    install(fleet, host, "rollout", &rollout);
    let systemctl = "cd $STATE; if [ $1 = stop ] || [ -e broken ]; then rm -f up; else : > up; fi";
    for (name, script) in [
        ("uname", format!("echo {host}").as_str()),
        ("run-deploy", "echo deploying; test ! -e /proc/self/fd/9"),
        ("systemctl", systemctl),
    ] {
        install(fleet, host, name, &format!("#!/bin/sh\n{script}"));
    }
}

/// The faulty host runs the script as a unit without `User=` does.
fn roll_out(fleet: &Fleet, host: usize) -> Run {
    let clear = if host == FAULTY { "-i" } else { "" };
    fleet.run(
        host,
        &format!(r#"cd /; exec env {clear} STATE=~ PATH=~/bin:"$PATH" sh ~/bin/rollout"#),
    )
}

#[test]
fn a_rollout_stops_at_a_broken_host_until_that_is_healthy_again() {
    let fleet = Fleet::start();
    let _services = [FAULTY, HEALTHY].map(|host| {
        install_rollout(&fleet, host);
        let register = "znode fs register --check 'test -e ~/up' --check-interval 50ms";
        let service = fleet.run(host, &format!(": > ~/up; exec {register} web/{host} sleep 10000"));
        fleet.ok(host, &format!("znode fs wait --exists web/{host}"));
        service
    });
    let succeeds = |run: Run| {
        let outcome = run.finish();
        assert_eq!(outcome.code, Some(0), "{outcome:#?}");
    };
    let start = Instant::now();
    succeeds(roll_out(&fleet, FAULTY));
    let span = start.elapsed();

    for _ in 0..rounds() {
        fleet.ok(FAULTY, ": > ~/broken");
        let broken = roll_out(&fleet, FAULTY);
        broken.wait_for("deploying");
        let is_waiting = || fleet.ok(HEALTHY, "znode fs locks .").contains(" holds ");
        let cancelled = roll_out(&fleet, HEALTHY);
        cancelled.wait_until("it waits", is_waiting);
        cancelled.kill_shell();
        broken.wait_until("nothing waits for the killed script", || !is_waiting());
        let next = roll_out(&fleet, HEALTHY);
        next.wait_until("it waits", is_waiting);
        // Like a reboot, this ends the script and the session.
        fleet.outage(|| broken.kill_all(), |()| ());
        fleet.ok(FAULTY, "rm ~/broken");
        assert_eq!(next.output(), "");
        [roll_out(&fleet, FAULTY), roll_out(&fleet, FAULTY), next].into_iter().for_each(succeeds);

        for index in 0..KILLS {
            let victim = roll_out(&fleet, FAULTY);
            fleet.pause_within(span, index, KILLS);
            victim.kill_all();
            victim.finish();
            fleet.ok(FAULTY, &format!("test -e ~/up || test -e rollout/{FAULTY}"));
            succeeds(roll_out(&fleet, FAULTY));
        }
        assert_eq!(fleet.ok(HEALTHY, "ls rollout; ls web"), "0\n1\n");
    }
}

#[test]
fn a_wait_for_a_dependency_outlasts_an_outage() {
    let fleet = Fleet::start();
    let script = script("docs/events.md", "Wait for another service").replace("run-server", "echo");
    for _ in 0..rounds() {
        let start = || fleet.run(FAULTY, &script);
        let waiter = fleet.outage(start, |waiter| {
            fleet.ok(HEALTHY, "mkdir db; : > db/primary");
            assert!(!waiter.is_over(), "{}", waiter.output());
        });
        assert_eq!(waiter.finish().code, Some(0));
        fleet.ok(HEALTHY, "rm -r db");
    }
}
