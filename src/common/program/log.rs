//! Logging for all programs: a `tracing` subscriber that never blocks. Start with [`start`].
//!
//! Lines go into a bounded queue (`queue`), and a separate thread writes them (`sink`). Lines that
//! cannot be written are counted and reported when writing works again. Repeated lines are
//! rate-limited (`limit`).
//!
//! Text from clients and peers is sanitized here: control characters are escaped, fields are
//! truncated to 100 characters and messages and `LONG_FIELDS` to 1000.

mod limit;
mod queue;
mod sink;

use std::fmt::{self, Write as _};
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tracing::field::Field;
use tracing::{Level, Metadata};
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::{Writer, debug_fn};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use znodefs_client::escape::{Escaper, FOREIGN_LENGTH_MAX};

pub use limit::Limiter;
use queue::{LOG, LogQueue};
use sink::LogSink;

/// The `name:` of events that are not rate-limited, because each is the only record of something. Their
/// source must not repeat a line without limit.
pub const NEVER_SUPPRESSED: &str = "never suppressed";

/// The maximum length of a message in characters. Longer than a field, since untrusted text belongs
/// in fields.
const MESSAGE_LENGTH_MAX: usize = 1000;

/// Fields that may be as long as a message, since an operator needs their whole text.
const LONG_FIELDS: [&str; 3] = ["error", "reason", "members"];

/// How long a program waits at exit for the last lines to be written.
const EXIT_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// How long [`message`] waits for its text to be written.
const MESSAGE_FLUSH_TIMEOUT: Duration = Duration::from_millis(100);

/// Set if the process logs to standard error. [`message`] uses it.
static QUEUE: OnceLock<Arc<LogQueue>> = OnceLock::new();

/// The destination of log lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogTarget {
    /// Standard error, with colors on a terminal.
    StandardError,
    /// syslog(3) with facility `daemon`.
    Syslog,
    /// Append to this file. The path must be absolute.
    File(PathBuf),
}

/// Options of [`start`].
#[derive(Debug)]
pub struct LogOptions<'a> {
    /// The program name for syslog.
    pub program: &'static std::ffi::CStr,
    /// The destination.
    pub target: &'a LogTarget,
    /// The default filter in the syntax of [`Targets`]. `RUST_LOG` overrides it.
    pub filter: &'a str,
    /// Include the module path in each line.
    pub shows_module: bool,
}

/// Flushes the log when dropped, for at most a second.
#[must_use = "dropping it flushes the log"]
#[derive(Debug)]
pub struct LogEnd(Arc<LogQueue>);

impl Drop for LogEnd {
    fn drop(&mut self) {
        self.0.flush(EXIT_FLUSH_TIMEOUT);
    }
}

/// Waits until the thread of the log on standard error runs. While a thread starts, it holds a lock of
/// the standard library, and a fork that inherits the lock can never start a thread.
pub fn wait_for_thread() {
    if let Some(queue) = QUEUE.get() {
        queue.running.wait();
    }
}

/// Starts logging for the rest of the process, including panics.
///
/// # Errors
/// Fails if the log file cannot be opened or the log thread cannot be started.
pub fn start(options: &LogOptions<'_>) -> io::Result<LogEnd> {
    let sink = LogSink::open(options.target, options.program)?;
    // journald and syslog add their own timestamps.
    let is_timed = match options.target {
        LogTarget::StandardError => !stderr_is_journal(),
        LogTarget::Syslog => false,
        LogTarget::File(_) => true,
    };
    let is_terminal = *options.target == LogTarget::StandardError && io::stderr().is_terminal();
    let queue = LogQueue::start(sink, LOG)?;
    let given = std::env::var("RUST_LOG").ok().filter(|text| !text.is_empty());
    let filter: Option<Targets> = given.and_then(|text| text.parse().ok());
    let filter = filter.or_else(|| options.filter.parse().ok()).unwrap_or_default();
    let builder = tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_target(options.shows_module)
        .with_ansi(is_terminal)
        .fmt_fields(debug_fn(write_field).delimited(" "))
        .with_writer(LogWriter(Arc::clone(&queue)));
    // Fails only on a second call in the same process, which keeps the first subscriber.
    let _ = if is_timed {
        builder.finish().with(filter).try_init()
    } else {
        builder.without_time().finish().with(filter).try_init()
    };
    if *options.target == LogTarget::StandardError {
        let _ = QUEUE.set(Arc::clone(&queue));
    }
    log_panics(Arc::clone(&queue));
    Ok(LogEnd(queue))
}

/// Another file with lines, such as an audit log. Like the log, it never blocks; lines that cannot
/// be written are counted, and reported in the log.
#[derive(Debug)]
pub struct LineLog(Arc<LogQueue>);

impl LineLog {
    /// Opens the file, or standard error. `name` appears in messages.
    ///
    /// # Errors
    /// Fails if the file cannot be opened or the thread cannot be started.
    pub fn open(target: &LogTarget, name: &'static str) -> io::Result<LineLog> {
        LogQueue::start(LogSink::open(target, c"")?, name).map(LineLog)
    }

    /// Adds a line, including its newline.
    pub fn push(&self, line: Vec<u8>) {
        self.0.push(Level::INFO, line);
    }

    /// Waits until all lines are written, for at most a second.
    pub fn flush(&self) {
        self.0.flush(EXIT_FLUSH_TIMEOUT);
    }
}

/// Returns whether standard error goes to journald. Compares device and inode with
/// `JOURNAL_STREAM`, since a child process may inherit the variable but write elsewhere.
fn stderr_is_journal() -> bool {
    let Some(stream) = std::env::var_os("JOURNAL_STREAM") else { return false };
    nix::sys::stat::fstat(io::stderr())
        .is_ok_and(|stat| stream == *format!("{}:{}", stat.st_dev, stat.st_ino))
}

/// Writes a message for the user to standard error. Waits up to 100 ms, so that the message usually
/// appears before later output, but a stalled reader cannot block the program. Ignores errors.
pub fn message(text: impl fmt::Display) {
    let line = format!("{text}\n").into_bytes();
    match QUEUE.get() {
        Some(queue) => {
            queue.push(Level::ERROR, line);
            queue.flush(MESSAGE_FLUSH_TIMEOUT);
        }
        None => drop(io::stderr().write_all(&line)),
    }
}

/// Opens a log file like [`start`], to check that it can be opened.
///
/// # Errors
/// The system's error.
pub fn open_log_file(path: &Path) -> io::Result<File> {
    // With O_NONBLOCK, opening a FIFO without a reader fails instead of blocking.
    let mut options = File::options();
    options.append(true).create(true).mode(0o640).custom_flags(libc::O_NONBLOCK).open(path)
}

/// Replaces the default panic hook, which writes to standard error and may block.
fn log_panics(queue: Arc<LogQueue>) {
    std::panic::set_hook(Box::new(move |panic| {
        let thread = std::thread::current();
        tracing::error!(thread = thread.name().unwrap_or("unnamed"), "{panic}");
        let backtrace = std::backtrace::Backtrace::capture();
        if backtrace.status() == std::backtrace::BacktraceStatus::Captured {
            queue.push(Level::ERROR, format!("{backtrace}").into_bytes());
        }
    }));
}

/// Formats a field or the message of an event. All text from clients and peers is sanitized here.
fn write_field(out: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    match field.name() {
        "message" => write!(Escaper::new(out, MESSAGE_LENGTH_MAX), "{value:?}"),
        // Added by the bridge from the `log` crate; the formatter prints it separately.
        name if name.starts_with("log.") => Ok(()),
        name => {
            write!(out, "{name}=")?;
            let is_long = LONG_FIELDS.contains(&name);
            let length_max = if is_long { MESSAGE_LENGTH_MAX } else { FOREIGN_LENGTH_MAX };
            write!(Escaper::new(out, length_max), "{value:?}")
        }
    }
}

/// Creates a writer for each event, which drops rate-limited lines.
struct LogWriter(Arc<LogQueue>);

/// Receives one line; the formatter writes it in one call.
struct LineWriter<'a> {
    queue: Option<&'a LogQueue>,
    level: Level,
}

impl<'a> MakeWriter<'a> for LogWriter {
    type Writer = LineWriter<'a>;

    fn make_writer(&'a self) -> LineWriter<'a> {
        LineWriter { queue: Some(&self.0), level: Level::INFO }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> LineWriter<'a> {
        let queue = self.0.admits(metadata).then_some(&*self.0);
        LineWriter { queue, level: *metadata.level() }
    }
}

impl Write for LineWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if let Some(queue) = self.queue {
            queue.push(self.level, line.to_vec());
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn untrusted_text_is_escaped_and_truncated() {
        let lines = Lines::default();
        let writer = lines.clone();
        let subscriber = tracing_subscriber::fmt()
            .without_time()
            .with_target(false)
            .with_ansi(false)
            .fmt_fields(debug_fn(write_field).delimited(" "))
            .with_writer(move || writer.clone())
            .finish();
        let attack = format!("x\nERROR forged\x1b[2J{}", "a".repeat(5000));
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!(path = %attack, client = ?attack, text = attack.as_str(), "one {attack}");
        });
        let text = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
        assert_eq!(text.matches('\n').count(), 1, "{text}");
        assert!(!text.contains('\x1b') && text.starts_with(r" INFO one x\nERROR forged\u{1b}[2J"));
        let longest = MESSAGE_LENGTH_MAX + 4 * FOREIGN_LENGTH_MAX;
        assert!(text.len() < longest, "{} bytes: {text}", text.len());
    }
}
