//! The median and the range of a benchmark's rounds.

use std::fmt;

/// Displayed as `median (least–most)`, with the precision of the format.
#[derive(Clone, Copy, Debug)]
pub struct Spread {
    /// The smallest value.
    pub least: f64,
    /// The middle value, or the mean of the two in the middle.
    pub median: f64,
    /// The largest value.
    pub most: f64,
}

impl Spread {
    /// # Panics
    ///
    /// If there are no values.
    pub fn of(values: impl IntoIterator<Item = f64>) -> Spread {
        let mut sorted: Vec<f64> = values.into_iter().collect();
        sorted.sort_by(f64::total_cmp);
        let last = sorted.len().checked_sub(1).expect("at least one round");
        let median = sorted[last / 2].midpoint(sorted[last.div_ceil(2)]);
        Spread { least: sorted[0], median, most: sorted[last] }
    }

    /// Returns the median with its 95 % confidence interval by the sign test, which assumes no
    /// distribution. Fewer than six values have no such interval.
    pub fn of_median(values: impl IntoIterator<Item = f64>) -> Option<Spread> {
        let mut sorted: Vec<f64> = values.into_iter().collect();
        sorted.sort_by(f64::total_cmp);
        let count = sorted.len() as f64;
        // The normal approximation of the binomial distribution, with continuity correction.
        let tail = (count - 1.96 * count.sqrt() - 1.0) / 2.0;
        let tail = (tail >= 0.0).then_some(tail as usize)?;
        Some(Spread::of(sorted[tail..sorted.len() - tail].iter().copied()))
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Spread { least, median, most } = self;
        let decimals = formatter.precision().unwrap_or(0);
        write!(formatter, "{median:.decimals$} ({least:.decimals$}–{most:.decimals$})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_comes_before_the_range() {
        assert_eq!(Spread::of([9.0, 1.0, 2.0]).to_string(), "2 (1–9)");
        assert_eq!(format!("{:.1}", Spread::of([9.0, 1.0, 2.0, 3.0])), "2.5 (1.0–9.0)");
    }

    #[test]
    fn the_interval_of_a_median_has_the_ranks_of_the_sign_test() {
        let ranks = |count: u8| {
            Spread::of_median((1..=count).rev().map(f64::from)).map(|it| (it.least, it.most))
        };
        assert_eq!([0, 5].map(ranks), [None, None]);
        assert_eq!([6, 9, 100].map(ranks), [(1.0, 6.0), (2.0, 8.0), (40.0, 61.0)].map(Some));
    }
}
