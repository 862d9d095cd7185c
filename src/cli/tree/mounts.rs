//! Reads the reports of all mounts, and compares them with the hosts that should have one.

use std::collections::BTreeSet;

use serde::Serialize;
use znodefs_client::{Client, Error};
use znodefs_common::mount_report::MountReport;
use znodefs_wire::{ErrorCode, Request, Response, path, report};

use super::pipeline;

const DIRECTORY: &str = "/zookeeper";

/// A mount, a mirror, or a host without a mount.
#[derive(Default, Serialize)]
pub struct Row {
    /// The name in its certificate, or else that of its machine.
    pub host: String,
    pub machine: Option<String>,
    pub mountpoint: Option<String>,
    pub version: Option<String>,
    pub session: Option<String>,
    pub problems: Vec<String>,
    /// The znode of a mirror.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror_of: Option<String>,
    #[serde(skip)]
    expects_mount: bool,
}

pub async fn list(client: &Client, expected: Vec<String>) -> Result<Vec<Row>, Error> {
    let send = |request: Request<'_>| client.submit_absolute(&request);
    send(Request::Sync { path: DIRECTORY }).await?;
    let listed = send(Request::GetChildren { path: DIRECTORY, watch: false }).await?;
    let names = if let Response::Names(names) = listed.response { names } else { Vec::new() };
    let paths = names.iter().map(|name| path::join(DIRECTORY, name));
    let read = |path: &String| {
        let data = send(Request::GetData { path, watch: false });
        let acl = send(Request::GetAcl { path });
        async { Ok::<_, Error>((data.await?.response, acl.await?.response)) }
    };
    let mut rows = Vec::new();
    pipeline(paths.filter(|path| report::is_report(path)), read, |path, read| {
        match read {
            Ok(read) => rows.extend(row(&path, read)),
            Err(error) if matches!(error.code(), Some(ErrorCode::NoNode | ErrorCode::NoAuth)) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    })
    .await?;
    let present: BTreeSet<_> =
        rows.iter().filter(|row| !row.expects_mount).map(|row| row.host.clone()).collect();
    for host in expected.into_iter().filter(|host| !present.contains(host)) {
        rows.push(Row { host, problems: vec!["no mount".into()], ..Row::default() });
    }
    rows.sort_by_cached_key(|row| (row.host.clone(), row.machine.clone(), row.mountpoint.clone()));
    Ok(rows)
}

/// Decodes a mount's status report. Returns `None` unless the znode is an ephemeral one of the
/// session in its name.
fn row(path: &str, read: (Response, Response)) -> Option<Row> {
    let (Response::Data { data, stat }, Response::Acl { acl, .. }) = read else { return None };
    let report = MountReport::decode(&data.unwrap_or_default());
    let subject = acl.iter().find(|entry| entry.scheme == "x509");
    let certified = subject.map(|entry| entry.id.strip_prefix("CN=").unwrap_or(&entry.id));
    (stat.ephemeral_owner.0 != 0 && path == report::path_of(stat.ephemeral_owner)).then(|| Row {
        host: certified.unwrap_or(&report.machine).into(),
        machine: Some(report.machine),
        mountpoint: Some(report.mountpoint),
        version: Some(report.version),
        session: Some(stat.ephemeral_owner.to_string()),
        problems: report.problems,
        mirror_of: report.mirror_of,
        expects_mount: report.expects_mount,
    })
}
