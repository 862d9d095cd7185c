//! `znode txn`.

use znodefs_tests::{Server, on_every_server};

use crate::znode::Service;

fn a_transaction_is_applied_whole_or_names_the_failed_line(server: &mut dyn Server) {
    let service = Service::of(server);
    let txn = |lines: &str| service.sh(&format!("znode txn <<'END'\n{lines}\nEND"));
    let lines = "create /a\n# a comment\ncreate '/a/b c' '$x -y' # another\r\ncreate -s /a/n- -1\n\
                 create /gone ''\nset --base64 /a /wA=\ncheck --version 1 /a\ndelete /gone";
    assert_eq!(txn(lines).ok(), "/a\n/a/b c\n/a/n-0000000001\n/gone\n");
    let mut client = service.client();
    assert_eq!(client.data("/a").unwrap(), b"\xff\0"[..]);
    assert_eq!(client.data("/a/b c").unwrap(), "$x -y");
    for (last, code, message) in [
        ("check --version 0 /a", 1, "line 3: check /a: version conflict; nothing was changed"),
        ("check /gone", 1, "line 3: check /gone: no such znode"),
        ("set --version 7 /a x", 1, "line 3: set /a: version conflict"),
        ("create /a", 1, "line 3: create /a: znode already exists"),
        ("delete /a", 1, "line 3: delete /a: znode has children"),
        ("get /a", 2, "line 3: unrecognized subcommand 'get'"),
        ("set /a", 2, "line 3: the following required arguments"),
        ("set /a 'x", 2, "line 3: unfinished quote"),
        ("set --base64 /a !", 2, "line 3: invalid base64"),
        ("set /a --nul", 2, "line 3: unknown option '--nul'"),
        ("create /b -e", 2, "line 3: unknown option '-e'"),
        ("create --acl digest:bob:secret:r /b", 2, "openssl dgst"),
        ("create a", 2, "line 3: invalid path 'a'"),
    ] {
        txn(&format!("create /first\n\n{last}")).says_only(code, &[message]);
    }
    assert_eq!(client.stat("/first"), None);
    txn("set --null /a").ok();
    assert_eq!(client.get("/a").unwrap().0, None);
    txn("set /a '--nul'\nset /a -Xmx1g\nset /a -- --quiet").ok();
    assert_eq!(client.data("/a").unwrap(), "--quiet");
    for endless in ["yes \"set /a $(seq -s, 999)\" | znode txn", "yes | znode set /a -"] {
        service.sh(endless).ends_saying(1, &["request too large"]);
    }
    txn("").says_only(2, &["no operation"]);
}

on_every_server![steady; a_transaction_is_applied_whole_or_names_the_failed_line];
