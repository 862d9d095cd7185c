//! Decides by its headers whether a request is answered. No I/O.
//!
//! The token alone protects the tree. It travels in a header and never in a cookie, so a browser
//! adds it to no request of another site, or to another port. The checks of host and origin are a
//! second line against DNS rebinding and cross-site requests.

use std::net::IpAddr;

use hyper::header::{AUTHORIZATION, HOST, ORIGIN};
use hyper::http::uri::Authority;
use hyper::{HeaderMap, StatusCode};
use subtle::ConstantTimeEq;
use znodefs_client::escape::foreign;

use super::problem::Problem;

/// The page uses this header, since a proxy may need `Authorization` for its own login.
const TOKEN: &str = "x-znode-token";

pub struct Guard {
    pub token: String,
    /// Names of this server besides `localhost`.
    pub hosts: Vec<String>,
}

impl Guard {
    /// Accepts IP addresses, which no site can rebind, and known names. The port is not checked,
    /// since tunnels change it.
    pub fn check_host(&self, headers: &HeaderMap) -> Result<(), Problem> {
        let authority = text(headers, HOST.as_str()).and_then(|host| host.parse().ok());
        let authority: Authority =
            authority.ok_or_else(|| Problem::invalid("missing or invalid header Host"))?;
        let host = authority.host();
        let mut names = self.hosts.iter().map(String::as_str).chain(["localhost"]);
        if host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || names.any(|name| name.eq_ignore_ascii_case(host))
        {
            return Ok(());
        }
        let message = format!(
            "unknown host '{}' (if this name is yours, start znode web with --allow-host)",
            foreign(host)
        );
        Err(Problem::new(StatusCode::FORBIDDEN, message))
    }

    /// Accepts a call with the token, unless a browser says that another site makes it.
    pub fn check_call(&self, headers: &HeaderMap) -> Result<(), Problem> {
        let is_own = |origin: &str| {
            let host = origin.strip_prefix("http://").or(origin.strip_prefix("https://"));
            host.is_some() && host == text(headers, HOST.as_str())
        };
        // A browser's own verdict also holds behind a proxy that changes the host or its port.
        let is_same_origin = match text(headers, "sec-fetch-site") {
            Some(site) => site == "same-origin",
            None => text(headers, ORIGIN.as_str()).is_none_or(is_own),
        };
        if !is_same_origin {
            let message = "request from another site (a proxy must pass the header Host on)";
            return Err(Problem::new(StatusCode::FORBIDDEN, message));
        }
        let bearer = || text(headers, AUTHORIZATION.as_str())?.strip_prefix("Bearer ");
        let token = text(headers, TOKEN).or_else(bearer).unwrap_or_default();
        if !bool::from(token.as_bytes().ct_eq(self.token.as_bytes())) {
            let message = "missing or wrong token (open the address that znode web has printed)";
            return Err(Problem::new(StatusCode::UNAUTHORIZED, message));
        }
        Ok(())
    }
}

/// Returns the value of a header; empty if it is not text, so that it matches nothing.
fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}
