//! Pages of children. The protocol only lists all children at once, so recent listings are kept
//! until their znode changes.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use percent_encoding::percent_decode_str;
use serde::Deserialize;
use znodefs_client::{Client, Error, Operations};
use znodefs_wire::{Stat, path};

use crate::cli::tree::is_marker;

/// The number of names on a page.
pub const PAGE_LENGTH: usize = 50;
/// The number of listings to keep.
const LISTINGS_MAX: usize = 8;

/// Which children of a znode to show.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Selection {
    pub path: String,
    /// Text that the names contain, in any case, and also in percent-encoding.
    filter: String,
    /// Counted from 0. Without it, the page that has the name `around`.
    page: Option<usize>,
    around: String,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Page<'a> {
    pub number: usize,
    /// The number of names that pass the filter, on all pages.
    pub matches: usize,
    pub names: Vec<&'a str>,
}

impl Selection {
    /// Selects from sorted names. A page beyond the end is the last one.
    pub fn apply<'a>(&self, names: &'a [String]) -> Page<'a> {
        let filter = self.filter.trim().to_lowercase();
        let has_filter = |name: &str| name.to_lowercase().contains(&filter);
        let passes = |name: &&str| {
            filter.is_empty()
                || has_filter(name)
                || name.contains('%') && has_filter(&percent_decode_str(name).decode_utf8_lossy())
        };
        let names: Vec<&str> = names.iter().map(String::as_str).filter(passes).collect();
        let around = || names.partition_point(|name| *name < self.around.as_str()) / PAGE_LENGTH;
        let last = names.len().saturating_sub(1) / PAGE_LENGTH;
        let number = self.page.unwrap_or_else(around).min(last);
        let page = names.chunks(PAGE_LENGTH).nth(number).unwrap_or_default();
        Page { number, matches: names.len(), names: page.to_vec() }
    }
}

struct Listing {
    path: String,
    stat: Stat,
    names: Rc<[String]>,
}

#[derive(Default)]
pub struct Listings {
    /// The newest first.
    recent: RefCell<VecDeque<Listing>>,
}

impl Listings {
    /// Returns the sorted names of a znode's children.
    pub async fn names(&self, client: &Client, path: &str) -> Result<Rc<[String]>, Error> {
        let now = client.stat(path, false).await?;
        let key = |stat: &Stat| (stat.pzxid, stat.cversion, stat.aversion);
        let is_current = |kept: &&Listing| kept.path == path && key(&kept.stat) == key(&now);
        if let Some(kept) = self.recent.borrow().iter().find(is_current) {
            return Ok(Rc::clone(&kept.names));
        }
        let (mut names, stat) = client.get_children(path, false).await?;
        names.retain(|name| !is_marker(client, &path::join(path, name)));
        names.sort_unstable();
        let names = Rc::from(names);
        let mut recent = self.recent.borrow_mut();
        recent.retain(|kept| kept.path != path);
        recent.push_front(Listing { path: path.into(), stat, names: Rc::clone(&names) });
        recent.truncate(LISTINGS_MAX);
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_selected_by_number_name_or_filter() {
        let names: Vec<String> = (0..120).map(|number| format!("N{number:03}")).collect();
        let select = |selection: Selection| {
            let page = selection.apply(&names);
            (page.number, page.matches, page.names.len(), page.names.first().copied())
        };
        let all = Selection::default;
        assert_eq!(select(all()), (0, 120, 50, Some("N000")));
        assert_eq!(
            select(Selection { page: Some(usize::MAX), ..all() }),
            (2, 120, 20, Some("N100"))
        );
        assert_eq!(
            select(Selection { around: "N050".into(), ..all() }),
            (1, 120, 50, Some("N050"))
        );
        assert_eq!(
            select(Selection { filter: " n11 ".into(), ..all() }),
            (0, 10, 10, Some("N110"))
        );
        assert_eq!(select(Selection { filter: "x".into(), ..all() }), (0, 0, 0, None));
    }
}
