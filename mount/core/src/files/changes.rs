//! The uncommitted changes of an open file: writes, truncations and appends, which can be applied
//! to any value of the znode. No I/O.

use serde::{Deserialize, Serialize};

/// Changes to a value, recorded independently of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// How many bytes of the old value survive the truncations; `None` keeps all.
    keep: Option<usize>,
    /// The length that the last truncation has set. A shorter value is padded with zeros.
    length_min: usize,
    /// The written ranges, sorted and not adjacent.
    extents: Vec<Extent>,
    /// The bytes to append at the end.
    #[serde(with = "crate::state::binary")]
    appended: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Extent {
    start: usize,
    #[serde(with = "crate::state::binary")]
    bytes: Vec<u8>,
}

impl Extent {
    fn end(&self) -> usize {
        self.start + self.bytes.len()
    }
}

impl Changes {
    /// Creates a truncation to `length` bytes, or an extension with zeros.
    pub fn truncation(length: usize) -> Changes {
        let mut changes = Changes::default();
        changes.truncate(length);
        changes
    }

    /// Returns whether there are no changes.
    pub(crate) fn is_empty(&self) -> bool {
        self.keep.is_none() && self.length_min == 0 && !self.has_data()
    }

    /// Returns whether bytes were written, as opposed to a truncation only.
    pub fn has_data(&self) -> bool {
        !self.extents.is_empty() || !self.appended.is_empty()
    }

    /// Returns whether bytes were appended, whose offset depends on the value.
    pub(crate) fn has_appended(&self) -> bool {
        !self.appended.is_empty()
    }

    /// Returns whether appending is the only change.
    pub fn is_append(&self) -> bool {
        self.has_appended() && self.keep.is_none() && self.extents.is_empty()
    }

    /// Returns whether the result depends on the existing value.
    pub fn need_value(&self) -> bool {
        self.keep != Some(0)
    }

    /// Writes bytes at an offset. Must not be called after [`Changes::append`].
    pub(crate) fn write(&mut self, offset: usize, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }

        // Fast path: most writes continue the previous one.
        if let Some(last) = self.extents.last_mut()
            && last.end() == offset
        {
            last.bytes.extend_from_slice(bytes);
            return;
        }

        let end = offset + bytes.len();
        // The extents in `first..past_last` overlap the new range, or are adjacent to it.
        let first = self.extents.partition_point(|extent| extent.end() < offset);
        let past_last = self.extents.partition_point(|extent| extent.start <= end);
        if first == past_last {
            self.extents.insert(first, Extent { start: offset, bytes: bytes.to_vec() });
            return;
        }

        let inside = past_last - first == 1
            && self.extents[first].start <= offset
            && end <= self.extents[first].end();
        if inside {
            let extent = &mut self.extents[first];
            let start = offset - extent.start;
            extent.bytes[start..start + bytes.len()].copy_from_slice(bytes);
            return;
        }

        // Merges all ranges that touch the new one.
        let touched: Vec<Extent> = self.extents.drain(first..past_last).collect();
        let start = touched[0].start.min(offset);
        let merged_end = touched[touched.len() - 1].end().max(end);
        let mut merged = vec![0; merged_end - start];
        for extent in &touched {
            merged[extent.start - start..extent.end() - start].copy_from_slice(&extent.bytes);
        }
        merged[offset - start..end - start].copy_from_slice(bytes);
        self.extents.insert(first, Extent { start, bytes: merged });
    }

    /// Appends bytes to the end of the value.
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        self.appended.extend_from_slice(bytes);
    }

    pub(crate) fn appended(&self) -> &[u8] {
        &self.appended
    }

    /// Removes and returns the last appended bytes.
    pub(crate) fn split_off_appended(&mut self, length: usize) -> Vec<u8> {
        self.appended.split_off(self.appended.len().saturating_sub(length))
    }

    /// Removes the first appended bytes.
    pub(crate) fn skip_appended(&mut self, length: usize) {
        self.appended.drain(..length.min(self.appended.len()));
    }

    /// Sets the length. Must not be called after [`Changes::append`].
    pub(crate) fn truncate(&mut self, length: usize) {
        self.keep = Some(self.keep.map_or(length, |keep| keep.min(length)));
        self.length_min = length;
        self.extents.retain_mut(|extent| {
            extent.bytes.truncate(length.saturating_sub(extent.start));
            !extent.bytes.is_empty()
        });
    }

    /// Applies `later` on top of the recorded changes.
    pub(crate) fn extend(&mut self, later: &Changes) {
        if let Some(keep) = later.keep {
            self.truncate(keep);
            self.truncate(later.length_min);
        }
        for extent in &later.extents {
            self.write(extent.start, &extent.bytes);
        }
        self.append(&later.appended);
    }

    /// Returns whether the changes include a write at offset 0.
    pub(crate) fn writes_start(&self) -> bool {
        self.extents.first().is_some_and(|extent| extent.start == 0)
    }

    /// Returns whether a truncation makes a value of this length longer and keeps all of it.
    pub(crate) fn pads(&self, value_length: usize) -> bool {
        self.keep.is_some_and(|keep| keep > value_length)
    }

    /// Makes the changes replace the value instead of modifying it.
    pub(crate) fn replace_value(&mut self) {
        self.keep = Some(0);
    }

    /// Returns the resulting length for a value of `value_length` bytes.
    pub fn length(&self, value_length: usize) -> usize {
        let kept = self.keep.map_or(value_length, |keep| keep.min(value_length));
        let written = self.extents.last().map_or(0, Extent::end);
        kept.max(self.length_min).max(written) + self.appended.len()
    }

    /// Returns the result of applying the changes to a value.
    pub fn apply(&self, value: &[u8]) -> Vec<u8> {
        let kept = self.keep.map_or(value.len(), |keep| keep.min(value.len()));
        let length = self.length(value.len());
        let mut result = Vec::with_capacity(length);
        result.extend_from_slice(&value[..kept]);
        result.resize(length - self.appended.len(), 0);
        for extent in &self.extents {
            result[extent.start..extent.end()].copy_from_slice(&extent.bytes);
        }
        result.extend_from_slice(&self.appended);
        result
    }

    /// Returns whether the changes leave everything alone in which `found` differs from `known`.
    /// Values of different lengths never qualify, since their bytes may have moved.
    pub(crate) fn avoid_differences(&self, known: &[u8], found: &[u8]) -> bool {
        let length = known.len();
        let written = self.extents.iter().map(|extent| (extent.start, extent.end()));
        let truncated = self.keep.map(|keep| (keep, length));
        let is_same = |(start, end): (usize, usize)| {
            let range = start.min(length)..end.min(length);
            known[range.clone()] == found[range]
        };
        found.len() == length && written.chain(truncated).all(is_same)
    }

    /// Returns whether the changes keep no byte of a value with this length.
    pub(crate) fn overwrite_all(&self, length: usize) -> bool {
        let kept = self.keep.map_or(length, |keep| keep.min(length));
        self.extents.first().is_some_and(|first| first.start == 0 && first.end() >= kept)
    }

    /// Returns the new value without copying if it is contiguous and does not depend on the old
    /// one.
    pub(crate) fn take_whole(&mut self) -> Option<Vec<u8>> {
        let [extent] = self.extents.as_mut_slice() else { return None };
        let whole = self.keep == Some(0)
            && extent.start == 0
            && self.length_min <= extent.bytes.len()
            && self.appended.is_empty();
        whole.then(|| std::mem::take(&mut extent.bytes))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn writes_overlay_the_value() {
        let mut changes = Changes::default();
        changes.write(2, b"XX");
        assert_eq!(changes.apply(b"abcdef"), b"abXXef");
        assert_eq!(changes.apply(b"a"), b"a\0XX");
        assert!(changes.need_value() && changes.has_data());
    }

    #[test]
    fn a_truncation_alone_has_no_data() {
        let mut changes = Changes::truncation(0);
        assert!(!changes.is_empty() && !changes.has_data() && !changes.need_value());
        changes.write(0, b"new");
        assert_eq!(changes.apply(b"something old"), b"new");
        assert_eq!(changes.take_whole(), Some(b"new".to_vec()));
    }

    #[test]
    fn appended_bytes_come_last_whatever_the_value_is() {
        let mut changes = Changes::default();
        changes.append(b"12");
        changes.append(b"3");
        assert_eq!(changes.apply(b"0"), b"0123");
        assert_eq!(changes.apply(b""), b"123");
        assert_eq!(changes.length(4), 7);
    }

    #[test]
    fn differences_are_spared_outside_the_written_and_truncated_ranges() {
        let mut changes = Changes::truncation(4);
        changes.write(1, b"XX");
        changes.write(8, b"XX");
        assert!(changes.avoid_differences(b"abcdef", b"?bc?ef"));
        for found in ["a?cdef", "ab?def", "abcde?", "abcde", "abcdefg"] {
            assert!(!changes.avoid_differences(b"abcdef", found.as_bytes()), "{found}");
        }
    }

    #[derive(Clone, Debug)]
    enum Edit {
        Write(usize, Vec<u8>),
        Truncate(usize),
    }

    fn change() -> impl Strategy<Value = Edit> {
        prop_oneof![
            3 => (0..40_usize, proptest::collection::vec(1..255_u8, 0..12))
                .prop_map(|(offset, bytes)| Edit::Write(offset, bytes)),
            1 => (0..40_usize).prop_map(Edit::Truncate),
        ]
    }

    proptest! {
        #[test]
        fn combined_changes_equal_individual_ones(
            value in proptest::collection::vec(1..255_u8, 0..40),
            steps in proptest::collection::vec(change(), 0..20),
            appended in proptest::collection::vec(1..255_u8, 0..5),
        ) {
            let mut expected = value.clone();
            let mut changes = Changes::default();
            for step in &steps {
                match step {
                    Edit::Write(offset, bytes) => {
                        if !bytes.is_empty() {
                            let end = offset + bytes.len();
                            expected.resize(expected.len().max(end), 0);
                            expected[*offset..end].copy_from_slice(bytes);
                        }
                        changes.write(*offset, bytes);
                    }
                    Edit::Truncate(length) => {
                        expected.resize(*length, 0);
                        changes.truncate(*length);
                    }
                }
            }
            expected.extend_from_slice(&appended);
            changes.append(&appended);
            prop_assert_eq!(changes.length(value.len()), expected.len());
            prop_assert_eq!(changes.apply(&value), expected.clone());
            let ordered = changes.extents.windows(2).all(|pair| pair[0].end() < pair[1].start);
            prop_assert!(ordered, "extents touch: {:?}", changes.extents);
            if let Some(whole) = changes.take_whole() {
                prop_assert_eq!(whole, expected);
            }
        }
    }
}
