//! Chains of certificates get the verdicts of Java's trust manager, which ZooKeeper uses, except for
//! the differences that `docs/tls.md` summarizes.

use std::path::Path;
use std::process::Command;

use rustls::pki_types::UnixTime;
use znodefs::tls::certificate::check_host;
use znodefs::tls::{Side, StoreFile, Verifier, server_name, store};
use znodefs_tests::Shell;
use znodefs_tests::binaries::source_directory;

use crate::certificates::make;

/// `chain NAME LEAF [INTERMEDIATE [ROOT]]` takes the extensions of each, separated by blanks.
const CHAIN: &str = r#"
ca=basicConstraints=CA:TRUE
team="$ca nameConstraints=critical,permitted;DNS:team.example"
explicit="$ca certificatePolicies=1.2.3.4 policyConstraints=critical,requireExplicitPolicy:0"
extensions() { for one in $1; do echo -addext $one; done; }
chain() {
    self_signed root root -config /dev/null $(extensions "${4:-$ca}")
    issue middle middle.team.example root $(extensions "${3:-$ca}")
    issue own "$1" middle $(extensions "basicConstraints=CA:FALSE $2")
    cat own.crt middle.crt >chain.pem; cp root.crt trust.pem
}
set -f
"#;

/// Each script with the sides for which its chain is valid, `c` for clients and `s` for servers.
const AGREED: &[(&str, &str)] = &[
    ("chain zoo2", "cs"),
    ("chain zoo2 '' \"$team\"", ""),
    ("chain zoo2.other.example '' \"$team\"", ""),
    ("chain zoo2.team.example '' \"$team\"", "cs"),
    ("chain zoo2 subjectAltName=DNS:zoo2.team.example \"$team\"", "cs"),
    ("chain zoo2 subjectAltName=email:a@b.example \"$team\"", ""),
    ("chain zoo2 subjectAltName=IP:10.0.0.1 \"$team\"", ""),
    ("chain 'Ann Lee' '' \"$team\"", "cs"),
    ("chain zoo2 '' \"$ca nameConstraints=excluded;DNS:zoo2\"", ""),
    ("chain zoo1 '' \"$ca nameConstraints=excluded;DNS:zoo2\"", "cs"),
    ("chain 10.0.0.1 '' \"$ca nameConstraints=permitted;IP:10.0.0.0/255.0.0.0\"", "cs"),
    ("chain 11.0.0.1 '' \"$ca nameConstraints=permitted;IP:10.0.0.0/255.0.0.0\"", ""),
    ("chain zoo2 '' \"$ca nameConstraints=permitted;email:team.example\"", "cs"),
    ("chain a.team.example '' \"$team,excluded;DNS:a.team.example\"", ""),
    ("chain zoo2 2.25.329800735698586629295641978511506172918=DER:0500", "cs"),
    ("chain zoo2 keyUsage=digitalSignature", "cs"),
    ("chain zoo2 keyUsage=keyEncipherment,keyAgreement", ""),
    ("chain zoo2 extendedKeyUsage=anyExtendedKeyUsage", "cs"),
    ("chain zoo2 extendedKeyUsage=serverAuth", "s"),
    ("chain zoo2 extendedKeyUsage=clientAuth", "c"),
    ("chain zoo2 nsCertType=server", "s"),
    ("chain zoo2 '' \"$ca extendedKeyUsage=serverAuth\"", "cs"),
    ("chain zoo2 'extendedKeyUsage=serverAuth keyUsage=keyAgreement'; cp own.crt trust.pem", "cs"),
    ("chain zoo2 '' keyUsage=keyCertSign", ""),
    ("chain zoo2 '' '' keyUsage=keyCertSign", ""),
    ("chain zoo2 '' '' nsCertType=sslCA", ""),
    ("chain zoo2 '' \"$ca keyUsage=digitalSignature\"", ""),
    ("chain zoo2 '' '' \"$ca keyUsage=digitalSignature\"", ""),
    ("chain zoo2 '' \"$explicit\"", ""),
    ("chain zoo2 certificatePolicies=1.2.3.5 \"$explicit\"", ""),
    ("chain zoo2 certificatePolicies=1.2.3.4 \"$explicit\"", "cs"),
    ("chain zoo2 certificatePolicies=1.2.3.5 \"$ca certificatePolicies=1.2.3.4\"", "cs"),
    ("chain zoo2 1.2.3.4=critical,DER:0500", ""),
];

/// Java accepts these for both sides.
const STRICTER: &[(&str, &str)] = &[
    ("chain zoo2 '' '' \"$team\"", "c"),
    ("chain zoo2 subjectAltName=DNS:zoo2 '' \"$team\"", ""),
    ("chain zoo2 '' '' $ca,pathlen:0", ""),
    ("chain zoo2 '' \"$ca extendedKeyUsage=codeSigning\"", ""),
];

fn file(directory: &Path, name: &str) -> StoreFile {
    StoreFile { path: directory.join(name), named_by: name.into(), password: None }
}

fn verdict(directory: &Path) -> String {
    let verifier = Verifier::load(&file(directory, "trust.pem")).unwrap();
    let files = ["chain.pem", "own.key"].map(|name| file(directory, name));
    let chain = store::credentials_of_two(&files[0], &files[1]).unwrap().chain;
    let is_valid = |side| verifier.check(&chain[0], &chain[1..], side, UnixTime::now()).is_ok();
    let sides = [('c', Side::Client), ('s', Side::Server)];
    sides.into_iter().filter(|(_, side)| is_valid(*side)).map(|(letter, _)| letter).collect()
}

#[test]
fn chains_get_the_verdicts_of_java() {
    let cases = || AGREED.iter().chain(STRICTER);
    let directories: Vec<_> =
        cases().map(|(script, _)| make(&format!("{CHAIN}{script}"))).collect();
    let mut java = Command::new("java");
    java.arg(source_directory().join("tests/server/third_party_clients/Chains.java"));
    java.args(directories.iter().map(|directory| directory.to_path_buf()));
    let of_java = Shell::new(Path::new("/")).run(&mut java).ok();
    assert_eq!(of_java.lines().count(), directories.len());
    let mut wrong = Vec::new();
    for (index, ((script, sides), java)) in cases().zip(of_java.lines()).enumerate() {
        let own = verdict(&directories[index]);
        if own != *sides || java != if index < AGREED.len() { sides } else { "cs" } {
            wrong.push(format!("{script}: expected '{sides}', got '{own}', Java '{java}'"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_common_name_is_the_host_beside_alternative_names_of_other_kinds() {
    let directory = make(&format!("{CHAIN}chain zoo2 subjectAltName=URI:spiffe://example/zk"));
    let chain = store::credentials(&file(&directory, "own.pem")).unwrap().chain;
    assert!(check_host(&chain[0], &server_name("zoo2").unwrap()).is_ok());
}

#[test]
fn malformed_name_constraints_admit_no_common_name() {
    // They exclude the name "a", exclude a name that is not ASCII, and end early.
    for (encoded, sides) in
        [("3007a1053003820161", "cs"), ("3007a10530038201ff", ""), ("3003a00130", "")]
    {
        let directory =
            make(&format!("{CHAIN}chain zoo2 '' \"$ca nameConstraints=DER:{encoded}\""));
        assert_eq!(verdict(&directory), sides, "{encoded}");
    }
}
