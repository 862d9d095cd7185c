//! Checks whether peers and clients would accept this replica's certificates. Established
//! connections do not show that, so a fault would otherwise appear only at the next election. No
//! I/O.

use znodefs_common::timestamp::format_time;

/// How many seconds before its expiry a certificate is reported.
const NOTICE_SECONDS: i64 = 14 * 24 * 60 * 60;

/// What is known of a certificate in use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CertificateState {
    /// In seconds since 1970.
    pub expiry: i64,
    /// Why others reject it. Completes a sentence that begins with "the certificate".
    pub defect: Option<String>,
    /// Why newer files are not in use.
    pub reload_failure: Option<String>,
}

/// The certificates of a replica; `None` where it has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CertificateHealth {
    pub for_replicas: Option<CertificateState>,
    pub for_clients: Option<CertificateState>,
}

impl CertificateHealth {
    fn each(&self) -> impl Iterator<Item = (&'static str, &CertificateState)> {
        let both = [("replicas", &self.for_replicas), ("clients", &self.for_clients)];
        both.into_iter().filter_map(|(peers, state)| Some((peers, state.as_ref()?)))
    }

    /// Returns whether new connections fail, or would after a restart; `None` without certificates.
    pub(crate) fn has_problem(&self, now_ms: i64) -> Option<bool> {
        let has_problem = |state: &CertificateState| {
            state.expiry < now_ms / 1000 || state.defect.is_some() || state.reload_failure.is_some()
        };
        self.each().map(|(_, state)| has_problem(state)).max()
    }

    /// Describes the problems and approaching expiries in one line.
    pub(crate) fn warning(&self, now_ms: i64) -> Option<String> {
        let mut warnings = Vec::new();
        for (peers, state) in self.each() {
            let time = format_time(state.expiry.saturating_mul(1000));
            let expiry = match state.expiry - now_ms / 1000 {
                ..0 => Some(format!("has expired at {time}")),
                0..NOTICE_SECONDS => Some(format!("expires at {time}")),
                _ => None,
            };
            let reload =
                state.reload_failure.as_ref().map(|why| format!("was not reloaded: {why}"));
            let all = [&expiry, &state.defect, &reload].into_iter().flatten();
            warnings.extend(all.map(|what| format!("the certificate for {peers} {what}")));
        }
        (!warnings.is_empty())
            .then(|| znodefs_client::escape::whole(warnings.join("; ")).to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_is_a_warning_before_it_is_a_problem() {
        const DAY_MS: i64 = 86_400_000;
        let state = CertificateState { expiry: 20 * DAY_MS / 1000, ..CertificateState::default() };
        let health = CertificateHealth { for_replicas: None, for_clients: Some(state) };
        assert_eq!(health.warning(5 * DAY_MS), None);
        let warning = health.warning(7 * DAY_MS).unwrap();
        assert!(warning.starts_with("the certificate for clients expires at 1970-01-21T"));
        assert_eq!(health.has_problem(7 * DAY_MS), Some(false));
        assert!(health.warning(21 * DAY_MS).unwrap().contains("has expired"));
        assert_eq!(health.has_problem(21 * DAY_MS), Some(true));
        assert_eq!(CertificateHealth::default().has_problem(0), None);
    }
}
