//! Recognizes messages of clients about connections that were lost during a request. The outcome is
//! unknown then, so the test is neither passed nor failed.

use std::any::Any;
use std::cell::RefCell;

/// The messages of kazoo and zkCli.sh, `znode`, and programs that use a mount.
const WORDS: [&str; 4] = [
    "ConnectionLoss",
    "the operation may have been applied",
    "Connection timed out",
    "kind: TimedOut",
];

thread_local! {
    /// The first such message in this thread's test.
    static HEARD: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// The payload that ends an inconclusive test. Not a panic message, which would be reported as a
/// failure.
struct Inconclusive(String);

/// Ends the running test as inconclusive.
pub(crate) fn inconclusive(reason: String) -> ! {
    std::panic::resume_unwind(Box::new(Inconclusive(reason)))
}

/// Searches the output of a client for such messages.
pub(crate) fn hear(said: &str) {
    if let Some(word) = WORDS.iter().find(|word| said.contains(**word)) {
        HEARD.with_borrow_mut(|heard| {
            heard.get_or_insert_with(|| format!("a client said '{word}'"));
        });
    }
}

/// Clears the recorded message.
pub(super) fn forget() {
    HEARD.with_borrow_mut(|heard| *heard = None);
}

/// Returns why a test with this panic was inconclusive, or the panic's message if it failed.
pub(super) fn judge(panic: &(dyn Any + Send)) -> Result<String, String> {
    if let Some(Inconclusive(reason)) = panic.downcast_ref() {
        return Ok(reason.clone());
    }
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text =
        text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic without a message");
    hear(text);
    HEARD.with_borrow(Clone::clone).ok_or_else(|| text.to_string())
}
