//! The environment variables with which long scripts set the rounds, durations and seeds of tests.

use std::str::FromStr;

/// Returns the number in a variable, if that is set.
///
/// # Panics
///
/// If it is not a number, so that a mistyped long run does not pass as a short one.
pub fn number_in<T: FromStr>(variable: &str) -> Option<T> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, not {text:?}")))
}
