//! Certificates and keys as users make them with `openssl`: what replicas, `znode` and mounts
//! accept, and why they reject the rest.

use std::time::Duration;

use znodefs_tests::{
    Directory, Ensemble, Mount, Ran, SecureReplica, Shell, binary, free_port, wait_for,
};

use crate::tls::zk_cli_with_tls;

const LIMIT: Duration = Duration::from_secs(40);

/// Each function writes `NAME.key` and `NAME.crt`, and both in `NAME.pem`.
const FUNCTIONS: &str = r#"set -e
ec() { echo "-newkey ec -pkeyopt ec_paramgen_curve:$1"; }
key="$(ec P-256) -noenc" host=127.0.0.1 clock=
# Since OpenSSL 3.2, the default is version 3.
version_one=$(openssl req -help 2>&1 | grep -o -m1 -e -x509v1 || true)
leaf='-addext basicConstraints=CA:FALSE' authority='-addext basicConstraints=CA:TRUE'
combine() { cat $1.key $1.crt >$1.pem; }
self_signed() {  # NAME COMMON_NAME OPTION...
    $clock openssl req -x509 $key -subj "/CN=$2" -keyout $1.key -out $1.crt "${@:3}"
    combine $1
}
issue() {  # NAME COMMON_NAME ISSUER OPTION...
    openssl req $key -subj "/CN=$2" -keyout $1.key -out $1.csr
    $clock openssl req -config /dev/null -in $1.csr -CA $3.crt -CAkey $3.key -out $1.crt "${@:4}"
    combine $1
}
# Both make the files of two members and a client, and the trust store.
all_self_signed() {  # OPTION...
    for name in 1 2 client; do self_signed $name $host "$@"; done
    cat {1,2,client}.crt >trust.pem
}
all_issued() {  # OPTION...
    [ -e ca.crt ] || self_signed ca ca
    for name in 1 2 client; do issue $name $host ca "$@"; done
    cp ca.crt trust.pem
}
each() { for name in 1 2 client; do eval "$1"; combine $name; done; }
echo secret >password
"#;

const BOTH_VERSIONS: &[&str] = &["-tls1_2", "-tls1_3"];

pub fn make(script: &str) -> Directory {
    let directory = Directory::new();
    Shell::new(&directory).sh(&format!("{FUNCTIONS}{script}")).ok();
    directory
}

fn znode(directory: &Directory, arguments: &str) -> Ran {
    Shell::new(directory).sh(&format!("{} {arguments}", binary("znode").display()))
}

/// Returns the settings of the stores. `prefix` is `ssl` or `ssl.quorum`.
fn stores(directory: &Directory, prefix: &str, name: &str) -> String {
    let directory = directory.display();
    format!(
        "{prefix}.keyStore.location={directory}/{name}.pem\n\
         {prefix}.keyStore.passwordPath={directory}/password\n\
         {prefix}.trustStore.location={directory}/trust.pem\n"
    )
}

/// Configures two members at `host` with `1.pem` and `2.pem`. Also returns their ports for TLS.
fn ensemble(directory: &Directory, host: &str) -> (Ensemble, [u16; 2]) {
    let mut ensemble = Ensemble::configure(2, 0, "sslQuorum=true\n");
    let ports = [1, 2].map(|id| {
        let port = free_port();
        let stores = ["ssl", "ssl.quorum"].map(|prefix| stores(directory, prefix, &id.to_string()));
        ensemble.set_settings(
            id,
            &format!(
                "secureClientPort={port}\nsecureClientPortAddress=127.0.0.1\n{}",
                stores.concat()
            ),
        );
        let line = ensemble.line(id).replacen("127.0.0.1", host, 1);
        ensemble.set_line(id, &line);
        port
    });
    (ensemble, ports)
}

/// Writes through one member with `znode`, and reads from the other with a mount and `openssl`.
fn assert_accepted_at(host: &str, versions: &[&str], script: &str) {
    let directory = make(&format!("host={host}\n{script}"));
    let (mut ensemble, [first, second]) = ensemble(&directory, host);
    for id in [1, 2] {
        ensemble.start_member(id);
    }
    for id in [1, 2] {
        ensemble.wait_until_serving(id);
    }
    let tls = format!(
        "-s {host}:{first} --tls-ca trust.pem --tls-cert client.crt --tls-key client.key \
         --tls-password-file password"
    );
    znode(&directory, &format!("{tls} create /own --acl x509:CN={host}:r")).ok();
    znode(&directory, &format!("{tls} get /own")).ok();
    znode(&directory, &format!("{tls} create /file value")).ok();
    let options = format!(
        "tls_ca={0}/trust.pem,tls_cert={0}/client.pem,tls_password_file={0}/password",
        directory.display()
    );
    let mount = Mount::of(&format!("{host}:{second}"), &["-o", &options]);
    assert!(wait_for(LIMIT, || (mount.sh("cat file").stdout == "value").then_some(())).is_some());
    for version in versions {
        let ran = Shell::new(&directory).sh(&format!(
            "openssl s_client {version} -quiet -verify_return_error -partial_chain -no_check_time \
             -CAfile trust.pem -cert client.pem -cert_chain client.crt -pass file:password \
             -connect {host}:{second} <<<ruok"
        ));
        assert_eq!(ran.stdout, "imok", "{version}: {}{}", ran.output(), ensemble.log_text(2));
    }
}

fn assert_accepted(script: &str) {
    assert_accepted_at("127.0.0.1", BOTH_VERSIONS, script);
}

#[test]
fn self_signed_certificates_in_the_trust_store_are_accepted() {
    assert_accepted_at(
        "localhost",
        BOTH_VERSIONS,
        "key='-newkey rsa:2048 -noenc'; all_self_signed",
    );
    assert_accepted("all_self_signed -config /dev/null $version_one");
}

#[test]
fn pinned_certificates_are_accepted_without_their_authority() {
    let pinned = "all_issued $leaf; cat {1,2,client}.crt >trust.pem";
    assert_accepted(pinned);
    // `openssl s_client` accepts no chain beyond a pinned certificate.
    assert_accepted_at("127.0.0.1", &[], &format!("{pinned}; each 'cat ca.crt >>$name.crt'"));
}

#[test]
fn java_presents_a_pinned_certificate_on_p521() {
    let directory = make(
        r#"host=localhost key="$(ec P-521) -noenc"; all_issued $leaf
           issue client alice ca $leaf; cat {1,client}.crt >trust.pem"#,
    );
    let replica = SecureReplica::start(&stores(&directory, "ssl", "1"));
    let [key, trust] = ["client.pem", "trust.pem"].map(|name| directory.join(name));
    let output = zk_cli_with_tls(&replica, &key, &trust, "create /java x auth::r\ngetAcl /java");
    assert!(output.contains("'x509,'CN=alice"), "{output}");
}

#[test]
fn certificates_of_version_one_are_accepted_below_an_intermediate() {
    assert_accepted(
        "self_signed root root; issue ca ca root $authority; all_issued $version_one
         openssl x509 -in 1.crt -text | grep 'Version: 1 '
         each 'cat ca.crt >>$name.crt'; cp root.crt trust.pem",
    );
}

#[test]
fn each_authority_with_the_name_of_the_issuer_is_tried() {
    assert_accepted_at(
        "127.0.0.1",
        &[],
        "all_issued $version_one; self_signed old ca; self_signed new ca
         cat old.crt ca.crt new.crt >trust.pem",
    );
}

#[test]
fn the_dates_of_a_trusted_authority_do_not_count() {
    assert_accepted("clock='faketime -f -40d' self_signed ca ca; all_issued $leaf");
}

#[test]
fn p521_and_ecdsa_with_sha512_are_accepted() {
    let versions = ["-tls1_2 -groups P-521", "-tls1_3 -groups P-521"];
    assert_accepted_at("127.0.0.1", &versions, r#"key="$(ec P-521) -noenc"; all_issued -sha512"#);
    let versions = ["-tls1_2 -client_sigalgs ECDSA+SHA512", "-tls1_3"];
    assert_accepted_at("127.0.0.1", &versions, "all_issued -sha512 $leaf");
}

#[test]
fn rsa_pss_and_edwards_curves_are_accepted() {
    assert_accepted("key='-newkey rsa -noenc'; all_issued -sigopt rsa_padding_mode:pss");
    assert_accepted("key='-newkey ed25519 -noenc'; all_issued");
    for key in [
        "rsa-pss",
        "rsa-pss -pkeyopt rsa_pss_keygen_md:sha256 -pkeyopt rsa_pss_keygen_mgf1_md:sha256",
        "ed448",
    ] {
        let script = format!("key='-newkey {key} -noenc'; all_issued");
        // Not every configuration of OpenSSL offers these by default.
        assert_accepted_at("127.0.0.1", &["-tls1_3 -sigalgs rsa_pss_pss_sha256:ed448"], &script);
    }
}

#[test]
fn encrypted_and_traditional_keys_are_accepted() {
    assert_accepted(r#"key="$(ec P-256) -passout file:password"; all_self_signed"#);
    let convert = |key: &str, options: &str| {
        assert_accepted(&format!(
            r#"key="{key} -noenc"; all_self_signed
               each 'openssl pkey -traditional {options} -in $name.key -out new; mv new $name.key'"#
        ));
    };
    convert("$(ec P-521)", "");
    convert("$(ec P-384)", "-aes256 -passout file:password");
    convert("-newkey rsa", "");
    convert("-newkey rsa", "-des3 -passout file:password");
}

/// Presents `bad.pem` to a replica's port for clients, to its election port, and to `znode`.
fn assert_rejected(script: &str, reason: &str) {
    let directory = make(&format!("all_issued $leaf\n{script}"));
    let connect = |port: &str, name: &str| {
        let tls = format!("--tls-ca trust.pem --tls-cert {name}.pem --connect-timeout 5s");
        znode(&directory, &format!("-s 127.0.0.1:{port} {tls} ls /"))
    };
    let (mut ensemble, [port, _]) = ensemble(&directory, "127.0.0.1");
    for id in [1, 2] {
        ensemble.start_member(id);
    }
    ensemble.wait_until_serving(1);
    let election_port = ensemble.line(1).split([':', ';']).nth(2).expect("the election port");
    let replica = SecureReplica::start(&stores(&directory, "ssl", "bad"));
    // Each of them tries until its time limit.
    std::thread::scope(|scope| {
        scope.spawn(|| connect(&port.to_string(), "bad").fails("certificate (tls-cert)"));
        scope.spawn(|| connect(election_port, "bad").fails("certificate (tls-cert)"));
        let said = format!("the server's certificate {reason}");
        connect(&replica.secure.to_string(), "client").fails(&said);
    });
    for peer in ["client", "peer"] {
        ensemble.process(1).wait_for_log(&format!("the {peer}'s certificate {reason}"));
    }
}

#[test]
fn certificates_outside_their_dates_are_rejected_even_if_pinned() {
    assert_rejected("clock='faketime -f +2d' issue bad $host ca $version_one", "is not valid yet");
    assert_rejected(
        "clock='faketime -f -40d' self_signed bad $host; cat bad.crt >>trust.pem",
        "has expired",
    );
    assert_rejected(
        "clock='faketime -f -40d' issue old old ca $authority; issue bad $host old $leaf
         cat old.crt >>bad.pem",
        "depends on an intermediate certificate that has expired",
    );
}

#[test]
fn unknown_issuers_are_rejected_even_with_a_trusted_name() {
    let reason = "is not signed by a trusted authority";
    assert_rejected("self_signed other ca; issue bad $host other $version_one", reason);
    assert_rejected("all_self_signed; self_signed bad $host", reason);
    // Pinning a certificate does not trust its issuer.
    assert_rejected(
        "cat {1,2,client}.crt >trust.pem; issue bad $host ca $leaf; cat ca.crt >>bad.pem",
        reason,
    );
}

#[test]
fn a_leaf_is_rejected_as_an_authority_even_if_pinned() {
    let reason = "is signed by a certificate that is not an authority";
    for (options, place) in
        [("$leaf", "bad.pem"), ("$version_one", "bad.pem"), ("$leaf", "trust.pem")]
    {
        let script =
            format!("issue eve eve ca {options}; issue bad $host eve $leaf; cat eve.crt >>{place}");
        assert_rejected(&script, reason);
    }
}

#[test]
fn weak_signatures_and_other_purposes_are_rejected() {
    assert_rejected("issue bad $host ca -sha1", "is signed with SHA-1 or MD5");
    assert_rejected(
        "key='-newkey rsa:1024 -noenc' issue weak weak ca $authority; issue bad $host weak
         cat weak.crt >>bad.pem",
        "is signed with a weak key",
    );
    assert_rejected(
        "issue bad $host ca -addext extendedKeyUsage=codeSigning",
        "lacks an extended key usage",
    );
}

#[test]
fn a_common_name_outside_the_constraints_of_its_authority_is_rejected() {
    assert_rejected(
        "issue team team ca $authority -addext 'nameConstraints=permitted;DNS:team.example'
         issue bad zoo2 team $leaf; cat team.crt >>bad.pem",
        "has the common name 'zoo2', which the nameConstraints of its authority exclude",
    );
}

#[test]
fn a_certificate_for_another_host_is_rejected() {
    // The common name does not count beside a `subjectAltName`.
    for second in ["other ca $version_one", "$host ca -addext subjectAltName=DNS:other"] {
        let directory = make(&format!("all_issued; issue 2 {second}"));
        let (mut ensemble, [_, port]) = ensemble(&directory, "127.0.0.1");
        for id in [1, 2] {
            ensemble.start_member(id);
        }
        ensemble.process(1).wait_for_log("is for other, not for ");
        let tls = "--tls-ca trust.pem --tls-cert client.pem --connect-timeout 5s";
        znode(&directory, &format!("-s 127.0.0.1:{port} {tls} ls /"))
            .fails("the server's certificate is for other, not for 127.0.0.1");
        assert!(!ensemble.is_serving(1));
    }
}

#[test]
fn unusable_files_are_rejected_with_the_way_out() {
    let directory = make(
        r#"all_issued; echo wrong >wrong; printf 'sec\0ret' >nul
        key='-newkey rsa:1024 -noenc' self_signed short $host
        key="$(ec secp256k1) -noenc" self_signed curve $host
        key="$(ec P-256) -passout file:password" self_signed encrypted $host
        openssl x509 -in 1.crt -outform DER -out 1.der
        openssl pkcs8 -provider legacy -provider default -topk8 -v1 PBE-MD5-DES -in 1.key \
            -passout file:password -out obsolete.key"#,
    );
    for (options, reason) in [
        ("short.pem", "unsupported key: expected RSA with at least 2048 bits"),
        ("curve.pem", "unsupported key"),
        ("1.der", "the certificate is in DER: convert it with `openssl x509 -in 1.der"),
        ("1.crt --tls-key 2.key", "the private key does not match"),
        ("encrypted.pem", "is encrypted: configure its password (tls-password-file)"),
        ("encrypted.pem --tls-password-file wrong", "wrong tls-password-file"),
        ("encrypted.pem --tls-password-file nul", "invalid bytes for UTF-8"),
        ("encrypted.pem --tls-password-file absent", "cannot read tls-password-file absent"),
        ("1.crt --tls-key obsolete.key --tls-password-file password", "-provider legacy"),
    ] {
        let arguments =
            format!("-s 127.0.0.1:{} --tls-ca trust.pem --tls-cert {options} ls /", free_port());
        znode(&directory, &arguments).ends_saying(2, &[reason]);
    }
}
