//! The dashboard and the alerts at Prometheus's default scrape interval of one minute.

use crate::{assert_none, read};

#[test]
fn each_range_of_a_query_spans_four_scrapes() {
    let mut ranges = Vec::new();
    for file in ["dashboard.json", "alerts.yml"] {
        let text = read(format!("docs/prometheus/{file}"));
        let bracketed = text.split('[').skip(1).filter_map(|rest| Some(rest.split_once("])")?.0));
        ranges.extend(bracketed.map(|range| (file, range.to_string())));
    }
    assert!(ranges.len() >= 10, "{ranges:?}");

    let is_long = |range: &str| {
        range.ends_with('h')
            || range
                .strip_suffix('m')
                .is_some_and(|minutes| minutes.parse::<u32>().is_ok_and(|minutes| minutes >= 4))
    };
    let short = ranges.iter().filter(|(_, range)| !is_long(range));
    let findings = short.map(|(file, range)| format!("{file}: [{range}]")).collect();
    assert_none("a rate needs two samples, also if a scrape has failed", findings);
}
