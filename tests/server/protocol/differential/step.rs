//! The steps of a run, which both servers get. Paths, zxids and ports in them are relative, because
//! they differ between servers.

use bytes::Bytes;
use znodefs::wire::Request;

/// The number of clients of a run.
pub const CLIENTS: usize = 3;

/// A step of one client.
#[derive(Clone, Debug)]
pub struct Step {
    pub client: usize,
    pub action: Action,
}

#[derive(Clone, Debug)]
pub enum Action {
    /// Sends requests at once, then receives the replies. A client without a connection connects
    /// first.
    Send(Vec<Call>),
    /// Replaces the client's connection, or tries to.
    Connect(Connect),
}

/// How a client connects.
#[derive(Clone, Copy, Debug)]
pub enum Connect {
    /// Continues the session.
    Resume,
    /// Presents the session with a wrong password.
    WrongPassword,
    /// Claims to have seen a transaction that does not exist yet.
    NewerZxid,
    /// Opens another session and closes it.
    Briefly { timeout_ms: i32, read_only: Option<bool> },
}

/// A request.
#[derive(Clone, Debug)]
pub enum Call {
    Valid {
        scope: Scope,
        request: Request<'static>,
    },
    /// A record that may be malformed.
    Raw {
        op_code: i32,
        body: Bytes,
    },
}

/// The directory to which the paths of a request are relative.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The directory of the run.
    Run,
    /// The quotas of this directory.
    Quota,
    /// The root.
    Root,
}

impl Call {
    /// Returns the name of the operation.
    pub fn name(&self) -> String {
        match self {
            Call::Valid { request, .. } => request.op_code().name().to_string(),
            Call::Raw { op_code, .. } => format!("raw {op_code}"),
        }
    }

    /// Returns the operations of a `multi` or `multiRead`.
    pub fn operations(&self) -> &[Request<'static>] {
        match self {
            Call::Valid { request: Request::Multi(all) | Request::MultiRead(all), .. } => all,
            _ => &[],
        }
    }

    /// Returns the path if it is relative to the root. An empty one also means the root.
    pub fn absolute_path(&self) -> Option<&str> {
        let path = match self {
            Call::Valid { scope: Scope::Root, request } => request.path()?,
            Call::Valid { .. } => return None,
            Call::Raw { .. } => "",
        };
        Some(if path.is_empty() { "/" } else { path })
    }
}

impl Step {
    /// Returns the requests.
    pub fn calls(&self) -> &[Call] {
        match &self.action {
            Action::Send(calls) => calls,
            Action::Connect(_) => &[],
        }
    }

    /// Returns all steps with one request or one operation less.
    pub fn simpler(&self) -> Vec<Step> {
        let mut found = Vec::new();
        let calls = self.calls();
        let mut add = |calls: Vec<Call>| {
            found.push(Step { client: self.client, action: Action::Send(calls) });
        };
        for index in 0..calls.len() {
            if calls.len() > 1 {
                let mut fewer = calls.to_vec();
                fewer.remove(index);
                add(fewer);
            }
            for operation in 0..calls[index].operations().len() {
                let mut fewer = calls.to_vec();
                if let Call::Valid {
                    request: Request::Multi(all) | Request::MultiRead(all), ..
                } = &mut fewer[index]
                {
                    all.remove(operation);
                }
                add(fewer);
            }
        }
        found
    }
}
