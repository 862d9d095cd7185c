//! The mount with a malicious server: invalid names, contradictory stats, values with other
//! lengths. Simulates the kernel's requests.

use std::collections::VecDeque;
use std::ffi::OsStr;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fuser::{Errno, FileAttr, FileType, TimeOrNow};
use parking_lot::Mutex;
use serde::Deserialize;
use znodefs::client::{Error, Reply, SessionState};
use znodefs::recipe::EventHub;
use znodefs::wire::{MultiResult, Request, Response};
use znodefs::{Acl, ErrorCode, OpCode, SessionId, Stat, Zxid};
use znodefs_mount::harness::{
    AttributeChange, CacheableRequests, Caller, Filesystem, HandleNo, InodeNo, NAME_LENGTH_MAX,
    Opened, PendingReply, Proc, ROOT, RenameKind, SystemTimer, ThreadId,
};
use znodefs_mount::{MountOptions, Service};

use crate::steps::steps;

/// A step of the test.
#[derive(Debug, Deserialize)]
enum Step<'a> {
    /// Queues a reply of the server.
    Say(#[serde(borrow)] Lie<'a>),
    /// A request of the kernel.
    Call(#[serde(borrow)] Call<'a>),
}

/// A reply to any request. Each operation uses the fields that its record has.
#[derive(Clone, Debug, Default, Deserialize)]
struct Lie<'a> {
    error: i32,
    zxids: [i64; 3],
    time_ms: i64,
    versions: [i32; 3],
    owner: i64,
    data_length: i32,
    children: i32,
    data: Option<&'a [u8]>,
    #[serde(borrow)]
    names: Vec<&'a str>,
    permissions: i32,
}

/// A system call. Numbers select directories, files, open files and names that the kernel knows.
#[derive(Debug, Deserialize)]
enum Call<'a> {
    LookUp { directory: u8, name: u8 },
    GetAttributes { inode: u8 },
    Access { inode: u8, wanted: u8 },
    List { directory: u8 },
    Open { inode: u8, flags: u8 },
    Read { file: u8, offset: u64, length: u16 },
    Write { file: u8, offset: u64, bytes: &'a [u8] },
    Flush { file: u8 },
    Synchronize { file: u8 },
    Close { file: u8 },
    Create { directory: u8, name: u8, flags: u8 },
    MakeDirectory { directory: u8, name: u8 },
    MakeNode { directory: u8, name: u8 },
    Unlink { directory: u8, name: u8 },
    RemoveDirectory { directory: u8, name: u8 },
    Rename { directories: [u8; 2], names: [u8; 2], kind: u8 },
    Resize { inode: u8, size: u64 },
    Touch { inode: u8 },
    SetMode { inode: u8, mode: u16 },
    GetExtended { inode: u8, name: u8 },
    SetAcl { inode: u8, text: &'a str },
    Statistics,
    Forget { inode: u8, lookups: u8 },
}

/// Reserved names, in addition to those that the server has returned.
const NAMES: [&str; 12] = [
    "a", "b", "@data", "a@dir", "e@eph", "s-@seq", "f@fd", "t@ttl=1s", "@status", "state",
    "a@@dir", "",
];

const EXTENDED: [&str; 4] =
    ["user.znode.acl", "user.znode.ctime", "user.znode.ephemeral_owner", "user.other"];

/// How often an operation may be polled before it counts as blocked.
const POLLS_MAX: usize = 64;

const OURS: SessionId = SessionId(0x11);

struct Liar {
    answers: Mutex<VecDeque<Answer>>,
    events: EventHub,
}

/// A reply that does not borrow from the input.
#[derive(Clone, Debug, Default)]
struct Answer {
    error: i32,
    stat: Stat,
    data: Option<Bytes>,
    names: Vec<String>,
    acl: Vec<Acl>,
}

impl From<Lie<'_>> for Answer {
    fn from(lie: Lie<'_>) -> Answer {
        let acl = Acl {
            permissions: znodefs::Permissions(lie.permissions),
            scheme: "world".into(),
            id: "anyone".into(),
        };
        Answer {
            error: lie.error,
            stat: Stat {
                czxid: Zxid(lie.zxids[0]),
                mzxid: Zxid(lie.zxids[1]),
                pzxid: Zxid(lie.zxids[2]),
                ctime: lie.time_ms,
                mtime: lie.time_ms,
                version: lie.versions[0],
                cversion: lie.versions[1],
                aversion: lie.versions[2],
                ephemeral_owner: SessionId(lie.owner),
                data_length: lie.data_length,
                num_children: lie.children,
            },
            data: lie.data.map(Bytes::copy_from_slice),
            names: lie.names.iter().map(ToString::to_string).collect(),
            acl: vec![acl],
        }
    }
}

impl Answer {
    /// Returns the reply to a request.
    fn response(&self, request: &Request<'_>) -> Response {
        use OpCode::*;
        let (stat, data) = (self.stat, self.data.clone());
        let path = || self.names.first().cloned().unwrap_or_default();
        match request.op_code() {
            Create | Sync => Response::Path(path()),
            Create2 | CreateContainer | CreateTtl => Response::Created { path: path(), stat },
            Exists | SetData | SetAcl => Response::Stat(stat),
            GetData | Reconfig => Response::Data { data, stat },
            GetAcl => Response::Acl { acl: self.acl.clone(), stat },
            GetChildren | GetEphemerals => Response::Names(self.names.clone()),
            GetChildren2 => Response::Children { names: self.names.clone(), stat },
            Multi | MultiRead => self.results(request),
            AddWatch | GetAllChildrenNumber => Response::Number(self.stat.num_children),
            _ => Response::Empty,
        }
    }

    /// Returns as many results as the reply has children, whatever the request.
    fn results(&self, request: &Request<'_>) -> Response {
        let (Request::Multi(operations) | Request::MultiRead(operations)) = request else {
            return Response::Empty;
        };
        let count = self.stat.num_children.clamp(0, 8) as usize;
        let result = |operation: &Request<'_>| match self.stat.version {
            0 => MultiResult::Ok(operation.op_code(), self.response(operation)),
            code => MultiResult::Error(code),
        };
        Response::Multi(operations.iter().cycle().take(count).map(result).collect())
    }
}

impl Service for Liar {
    fn submit(&self, request: &Request<'_>) -> PendingReply {
        let answer = self.answers.lock().pop_front().unwrap_or_default();
        let reply = match ErrorCode::from_code(answer.error) {
            None => Ok(Reply {
                zxid: answer.stat.pzxid,
                response: answer.response(request),
                length_max: None,
            }),
            Some(code) => {
                let path = request.path().unwrap_or_default().to_string();
                Err(Error::Service { code, operation: request.op_code(), path })
            }
        };
        Box::pin(std::future::ready(reply))
    }

    fn submit_absolute(&self, request: &Request<'_>) -> PendingReply {
        self.submit(request)
    }

    fn chroot(&self) -> &str {
        ""
    }

    fn events(&self) -> &EventHub {
        &self.events
    }

    fn session_id(&self) -> SessionId {
        OURS
    }

    fn state(&self) -> SessionState {
        SessionState::Connected
    }

    fn session_timeout(&self) -> Duration {
        Duration::from_secs(10)
    }

    fn server(&self) -> Option<SocketAddr> {
        None
    }

    fn last_zxid(&self) -> Zxid {
        Zxid(5)
    }
}

/// The state of the kernel.
struct Kernel {
    filesystem: Arc<Filesystem>,
    requests: CacheableRequests,
    caller: Caller,
    directories: Vec<InodeNo>,
    files: Vec<InodeNo>,
    open: Vec<HandleNo>,
    /// The handles with `O_APPEND`.
    appending: Vec<HandleNo>,
    names: Vec<String>,
}

pub fn run(input: &[u8]) {
    let (first, input) = input.split_first().unwrap_or((&0, &[]));
    let flag = |bit: u8| first >> bit & 1 == 1;
    let mut options = MountOptions {
        uid: Some(0),
        gid: Some(0),
        strict_chmod: flag(0),
        ..MountOptions::default()
    };
    if flag(1) {
        options.identities = vec![("digest".into(), "a:b".into())];
    }
    let uid = if flag(2) { 4711 } else { 0 };
    let liar = Arc::new(Liar { answers: Mutex::default(), events: EventHub::new() });
    let service: Arc<dyn Service> = liar.clone();
    let (clock, processes) = (Arc::new(SystemTimer::start()), Arc::new(Proc::default()));
    let filesystem = Arc::new(Filesystem::new(service, options, clock, processes));
    let mut kernel = Kernel {
        requests: CacheableRequests::new(filesystem.clone()),
        filesystem,
        caller: Caller { uid, gid: uid, thread: ThreadId(0) },
        directories: vec![ROOT],
        files: Vec::new(),
        open: Vec::new(),
        appending: Vec::new(),
        names: NAMES.map(String::from).to_vec(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime").block_on(async {
        for step in steps(input) {
            match step {
                Step::Say(lie) => liar.answers.lock().push_back(lie.into()),
                Step::Call(call) => {
                    // An operation that waits for the server's next event is interrupted as by a
                    // signal.
                    let _ = unless_it_waits(kernel.call(call)).await;
                }
            }
        }
    });
}

/// Returns the result of a future, or `None` if it blocks.
async fn unless_it_waits<T>(future: impl Future<Output = T>) -> Option<T> {
    let waits = async {
        for _ in 0..POLLS_MAX {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        biased;
        result = future => Some(result),
        () = waits => None,
    }
}

fn pick<T: Clone>(all: &[T], number: u8) -> Option<T> {
    all.get(usize::from(number) % all.len().max(1)).cloned()
}

impl Kernel {
    fn directory(&self, number: u8) -> InodeNo {
        pick(&self.directories, number).unwrap_or(ROOT)
    }

    fn file(&self, number: u8) -> Result<InodeNo, Errno> {
        pick(&self.files, number).ok_or(Errno::ENOENT)
    }

    /// Returns a directory or file.
    fn inode(&self, number: u8) -> InodeNo {
        let file = self.file(number / 2).ok().filter(|_| number % 2 == 1);
        file.unwrap_or_else(|| self.directory(number / 2))
    }

    fn name(&self, number: u8) -> String {
        pick(&self.names, number).unwrap_or_default()
    }

    fn handle(&self, number: u8) -> Result<HandleNo, Errno> {
        pick(&self.open, number).ok_or(Errno::EBADF)
    }

    fn shown(&mut self, attributes: &FileAttr) {
        assert!(attributes.size <= i64::MAX as u64, "{attributes:?}");
        let inode = InodeNo(attributes.ino.0);
        let (same, other) = match attributes.kind {
            FileType::Directory => (&mut self.directories, &mut self.files),
            _ => (&mut self.files, &mut self.directories),
        };
        // The kernel drops an inode whose file type has changed.
        other.retain(|known| *known != inode);
        if !same.contains(&inode) {
            same.push(inode);
        }
    }

    fn opened(&mut self, opened: &Opened, flags: i32) {
        self.appending.extend((flags & libc::O_APPEND != 0).then_some(opened.handle));
        self.open.push(opened.handle);
    }

    async fn call(&mut self, call: Call<'_>) -> Result<(), Errno> {
        match call {
            Call::LookUp { .. }
            | Call::GetAttributes { .. }
            | Call::Access { .. }
            | Call::List { .. }
            | Call::Statistics
            | Call::Forget { .. } => self.look(call).await,
            Call::Open { .. }
            | Call::Read { .. }
            | Call::Write { .. }
            | Call::Flush { .. }
            | Call::Synchronize { .. }
            | Call::Close { .. } => self.use_file(call).await,
            Call::Resize { .. }
            | Call::Touch { .. }
            | Call::SetMode { .. }
            | Call::GetExtended { .. }
            | Call::SetAcl { .. } => self.use_attributes(call).await,
            _ => self.change_names(call).await,
        }
    }

    async fn look(&mut self, call: Call<'_>) -> Result<(), Errno> {
        let caller = self.caller;
        match call {
            Call::LookUp { directory, name } => {
                let (parent, name) = (self.directory(directory), self.name(name));
                let entry = self.filesystem.lookup(caller, parent, OsStr::new(&name)).await?;
                self.shown(&entry.attributes);
            }
            Call::GetAttributes { inode } => {
                let (attributes, _) = self.requests.stat(caller, self.inode(inode)).await?;
                self.shown(&attributes);
            }
            Call::Access { inode, wanted } => {
                self.filesystem.access(caller, self.inode(inode), u16::from(wanted & 7)).await?;
            }
            Call::List { directory } => self.list(self.directory(directory)).await?,
            Call::Statistics => drop(self.filesystem.statfs().await),
            Call::Forget { inode, lookups } => {
                let inode = self.inode(inode);
                if inode != ROOT {
                    self.filesystem.forget(inode, lookups.into());
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Reads a directory in parts. The kernel rejects a whole listing that contains a name with a
    /// slash.
    async fn list(&mut self, inode: InodeNo) -> Result<(), Errno> {
        let (handle, _) = self.filesystem.opendir(self.caller, inode).await?;
        let mut offset = 0;
        let result = loop {
            let entries = match self.requests.readdir(self.caller, handle, offset, 3).await {
                Ok((entries, _)) if !entries.is_empty() => entries,
                end => break end.map(drop),
            };
            for entry in entries {
                let name = entry.name.as_str();
                assert!(!name.is_empty() && name.len() <= NAME_LENGTH_MAX, "{entry:?}");
                assert!(!name.contains(['/', '\0']), "{entry:?}");
                assert!(!matches!(name, "." | "..") || entry.next_offset <= 2, "{entry:?}");
                assert!(entry.next_offset > offset, "{entry:?}");
                self.names.push(name.to_string());
                offset = entry.next_offset;
            }
        };
        self.filesystem.releasedir(handle);
        result
    }

    async fn use_file(&mut self, call: Call<'_>) -> Result<(), Errno> {
        let filesystem = &self.filesystem;
        let requests = &self.requests;
        match call {
            Call::Open { inode, flags } => {
                let flags = open_flags(flags);
                let opened = filesystem.open(self.caller, self.file(inode)?, flags).await?;
                self.opened(&opened, flags);
            }
            Call::Read { file, offset, length } => {
                let (handle, length) = (self.handle(file)?, length.into());
                let data = requests.read(self.caller, handle, offset, length).await?;
                assert!(data.len() <= length);
            }
            Call::Write { file, offset, bytes } => {
                let handle = self.handle(file)?;
                let append = self.appending.contains(&handle);
                filesystem.write_as(self.caller, handle, offset, bytes, append).await?;
            }
            Call::Flush { file } => requests.flush(self.caller, self.handle(file)?, 0).await?,
            Call::Synchronize { file } => filesystem.fsync(self.handle(file)?).await?,
            Call::Close { file } => {
                let handle = self.handle(file)?;
                self.open.retain(|open| *open != handle);
                requests.release(handle).await;
            }
            _ => {}
        }
        Ok(())
    }

    async fn change_names(&mut self, call: Call<'_>) -> Result<(), Errno> {
        let (filesystem, caller) = (&self.filesystem, self.caller);
        let place = |directory, name| (self.directory(directory), self.name(name));
        match call {
            Call::Create { directory, name, flags } => {
                let (parent, name) = place(directory, name);
                let flags = open_flags(flags) | libc::O_CREAT;
                let made = filesystem.create(caller, parent, OsStr::new(&name), 0o644, flags);
                let (entry, opened) = made.await?;
                self.shown(&entry.attributes);
                self.opened(&opened, flags);
            }
            Call::MakeDirectory { directory, name } => {
                let (parent, name) = place(directory, name);
                let entry = filesystem.mkdir(caller, parent, OsStr::new(&name), 0o755).await?;
                self.shown(&entry.attributes);
            }
            Call::MakeNode { directory, name } => {
                let (parent, name) = place(directory, name);
                let entry = filesystem.mknod(caller, parent, OsStr::new(&name), 0o644).await?;
                self.shown(&entry.attributes);
            }
            Call::Unlink { directory, name } => {
                let (parent, name) = place(directory, name);
                filesystem.unlink(caller, parent, OsStr::new(&name)).await?;
            }
            Call::RemoveDirectory { directory, name } => {
                let (parent, name) = place(directory, name);
                filesystem.rmdir(caller, parent, OsStr::new(&name)).await?;
            }
            Call::Rename { directories, names, kind } => {
                let (from, name) = place(directories[0], names[0]);
                let (to, new_name) = place(directories[1], names[1]);
                let kinds = [RenameKind::Replace, RenameKind::NoReplace, RenameKind::Exchange];
                let kind = kinds[usize::from(kind) % kinds.len()];
                let (from, to) = ((from, OsStr::new(&name)), (to, OsStr::new(&new_name)));
                filesystem.rename(caller, from, to, kind).await?;
            }
            _ => {}
        }
        Ok(())
    }

    async fn use_attributes(&mut self, call: Call<'_>) -> Result<(), Errno> {
        let (filesystem, caller) = (&self.filesystem, self.caller);
        let (inode, change) = match call {
            Call::Resize { inode, size } => {
                (inode, AttributeChange { size: Some(size), ..Default::default() })
            }
            Call::Touch { inode } => {
                (inode, AttributeChange { mtime: Some(TimeOrNow::Now), ..Default::default() })
            }
            Call::SetMode { inode, mode } => {
                (inode, AttributeChange { mode: Some(mode.into()), ..Default::default() })
            }
            Call::GetExtended { inode, name } => {
                let name = OsStr::new(EXTENDED[usize::from(name) % EXTENDED.len()]);
                filesystem.getxattr(caller, self.inode(inode), name).await?;
                return Ok(());
            }
            Call::SetAcl { inode, text } => {
                let (inode, name) = (self.inode(inode), OsStr::new(EXTENDED[0]));
                return filesystem.setxattr(caller, inode, name, text.as_bytes(), 0).await;
            }
            _ => return Ok(()),
        };
        let attributes = filesystem.setattr(caller, self.inode(inode), None, change).await?;
        self.shown(&attributes);
        Ok(())
    }
}

fn open_flags(flags: u8) -> i32 {
    let access = [libc::O_RDONLY, libc::O_WRONLY, libc::O_RDWR][usize::from(flags % 3)];
    let others = [libc::O_TRUNC, libc::O_APPEND, libc::O_EXCL, libc::O_SYNC];
    let set = others.iter().enumerate().filter(|(bit, _)| flags >> (bit + 2) & 1 == 1);
    set.fold(access, |all, (_, flag)| all | flag)
}
