//! Evaluates the rules of `docs/prometheus/alerts.yml` that depend on earlier samples, so that a
//! single `znode ensemble status` can report them. Periods and thresholds are those of the rules.
//!
//! The warnings contain no colon: zktop splits each line of `stat` into exactly a key and a value.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use znodefs_wire::Zxid;

use crate::shared::SharedState;
use crate::shared::status::Trends;

const INTERVAL: Duration = Duration::from_secs(5);
const SAMPLES_PER_MINUTE: usize = 60 / INTERVAL.as_secs() as usize;

const OUTSTANDING_MAX: u64 = 500;
const REJECTION_MINUTES: usize = 5;
const ELECTION_MINUTES: usize = 15;
const ELECTIONS_MAX: u64 = 5;

#[derive(Clone, Copy, Default)]
struct Sample {
    zxid: Zxid,
    outstanding: u64,
    rejections: u64,
    elections: u64,
}

/// The newest first.
#[derive(Default)]
struct Samples(VecDeque<Sample>);

/// Takes samples until the task is dropped.
pub(crate) async fn run(shared: Arc<SharedState>) {
    let mut samples = Samples::default();
    loop {
        let zxid = shared.database.tree.read().last_applied();
        *shared.trends.lock() = samples.add(Sample {
            zxid,
            outstanding: shared.metrics.outstanding(),
            rejections: shared.metrics.connections_rejected.get(),
            elections: shared.metrics.elections.get(),
        });
        tokio::time::sleep(INTERVAL).await;
    }
}

impl Samples {
    fn add(&mut self, sample: Sample) -> Trends {
        self.0.truncate(ELECTION_MINUTES * SAMPLES_PER_MINUTE);
        self.0.push_front(sample);

        let mut warnings = Vec::new();
        let overloaded = self.0.iter().take_while(|sample| sample.outstanding > OUTSTANDING_MAX);
        if overloaded.count() > SAMPLES_PER_MINUTE {
            warnings.push(format!(
                "more than {OUTSTANDING_MAX} requests have been queued for a minute (see 'znode \
                 ensemble clients')"
            ));
        }
        if self.increase(REJECTION_MINUTES, |sample| sample.rejections) > 0 {
            warnings.push(format!(
                "rejected clients in the last {REJECTION_MINUTES} minutes (its log names the limit)"
            ));
        }
        let elections = self.increase(ELECTION_MINUTES, |sample| sample.elections);
        if elections > ELECTIONS_MAX {
            warnings.push(format!(
                "{elections} elections in the last {ELECTION_MINUTES} minutes (its log says why)"
            ));
        }

        Trends {
            warning: (!warnings.is_empty()).then(|| warnings.join("; ")),
            zxid_minute_ago: self.0.get(SAMPLES_PER_MINUTE).map_or(Zxid::ZERO, |old| old.zxid),
        }
    }

    /// Adds up the steps of a counter, which `srst` may have reset in between.
    fn increase(&self, minutes: usize, counter: fn(&Sample) -> u64) -> u64 {
        let steps = self.0.iter().zip(self.0.iter().skip(1)).take(minutes * SAMPLES_PER_MINUTE);
        steps.map(|(new, old)| counter(new).saturating_sub(counter(old))).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the minutes that begin with a warning, if a quiet replica changes to `sample`.
    fn warned_minutes(sample: Sample) -> Vec<usize> {
        let mut samples = Samples::default();
        samples.add(Sample::default());
        let all: Vec<_> = (0..20 * SAMPLES_PER_MINUTE).map(|_| samples.add(sample)).collect();
        (0..20).filter(|minute| all[minute * SAMPLES_PER_MINUTE].warning.is_some()).collect()
    }

    #[test]
    fn warnings_begin_and_end_with_their_alerts() {
        let quiet = Sample::default();
        for (sample, minutes) in [
            (Sample { outstanding: 500, elections: 5, ..quiet }, 0..0),
            (Sample { outstanding: 501, ..quiet }, 1..20),
            (Sample { rejections: 1, ..quiet }, 0..5),
            (Sample { elections: 6, ..quiet }, 0..15),
        ] {
            assert_eq!(warned_minutes(sample), Vec::from_iter(minutes));
        }
    }

    #[test]
    fn the_zxid_of_a_minute_ago_is_remembered() {
        let mut samples = Samples::default();
        for second in (0..100).step_by(5) {
            let trends = samples.add(Sample { zxid: Zxid(second), ..Sample::default() });
            assert_eq!(trends.zxid_minute_ago, Zxid((second - 60).max(0)));
        }
    }
}
