//! Caches the values of recently read files. A reported change invalidates a value, but its last
//! state remains available for files that are removed while in use. Bounded in bytes, least
//! recently used first out. No I/O; time is an input.

use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lru::LruCache;

use crate::znode::Content;

/// The memory for a value in addition to its bytes.
const OVERHEAD: usize = 256;

/// The maximum age of a value without a new request. If an ACL denies the mount access, the servers
/// silently stop reporting the znode's changes.
pub(crate) const AGE_MAX: Duration = Duration::from_secs(60);

struct Kept {
    value: Content,
    since: Duration,
    /// Whether no watch event has invalidated the value.
    is_current: bool,
}

impl Kept {
    fn is_recent(&self, now: Duration, age_max: Duration) -> bool {
        self.is_current && now.saturating_sub(self.since) <= age_max
    }
}

/// Values by the path of their znode or another key.
pub(crate) struct ValueCache<K: Hash + Eq + ?Sized> {
    values: LruCache<Arc<K>, Kept>,
    /// The used and the maximum number of bytes.
    size: usize,
    size_max: usize,
}

fn cost(value: &Content) -> usize {
    OVERHEAD + value.data.as_ref().map_or(0, Bytes::len)
}

impl<K: Hash + Eq + ?Sized> ValueCache<K> {
    /// Creates an empty cache for this many bytes; 0 disables it.
    pub(crate) fn new(size_max: usize) -> ValueCache<K> {
        ValueCache { values: LruCache::unbounded(), size: 0, size_max }
    }

    pub(crate) fn insert(&mut self, key: Arc<K>, value: Content, now: Duration) {
        let cost = cost(&value);
        self.remove(&*key);
        if cost > self.size_max {
            return;
        }
        self.values.put(key, Kept { value, since: now, is_current: true });
        self.size += cost;
        while self.size > self.size_max {
            let Some((_, kept)) = self.values.pop_lru() else { return };
            self.size -= self::cost(&kept.value);
        }
    }

    /// Returns a value that is up to date and not older than `age_max`.
    pub(crate) fn get(&mut self, key: &K, now: Duration, age_max: Duration) -> Option<Content> {
        let kept = self.values.get(key)?;
        kept.is_recent(now, age_max).then(|| kept.value.clone())
    }

    /// Returns whether [`ValueCache::get`] would return a value, without updating the LRU order.
    pub(crate) fn has(&self, key: &K, now: Duration, age_max: Duration) -> bool {
        self.values.peek(key).is_some_and(|kept| kept.is_recent(now, age_max))
    }

    /// Returns the last known value of any age without updating the LRU order.
    pub(crate) fn peek(&self, key: &K) -> Option<&Content> {
        self.values.peek(key).map(|kept| &kept.value)
    }

    /// Returns the last known value of any age.
    pub(crate) fn last(&mut self, key: &K) -> Option<Content> {
        self.values.get(key).map(|kept| kept.value.clone())
    }

    /// Marks a value as outdated after a reported change.
    pub(crate) fn outdate(&mut self, key: &K) {
        if let Some(kept) = self.values.peek_mut(key) {
            kept.is_current = false;
        }
    }

    /// Marks all values as outdated, since changes are no longer reported.
    pub(crate) fn outdate_all(&mut self) {
        for (_, kept) in &mut self.values {
            kept.is_current = false;
        }
    }

    /// Keeps only some values, and frees the space of the others.
    pub(crate) fn retain(&mut self, mut stays: impl FnMut(&K) -> bool) {
        let mut old = std::mem::replace(&mut self.values, LruCache::unbounded());
        while let Some((key, kept)) = old.pop_lru() {
            if stays(&key) {
                self.values.put(key, kept);
            } else {
                self.size -= cost(&kept.value);
            }
        }
    }

    /// Removes a value and returns it.
    pub(crate) fn remove(&mut self, key: &K) -> Option<Content> {
        let kept = self.values.pop(key)?;
        self.size -= cost(&kept.value);
        Some(kept.value)
    }

    pub(crate) fn size_max(&self) -> usize {
        self.size_max
    }

    /// Returns the number of bytes used.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Returns the values, least recently used first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &Content)> {
        self.values.iter().rev().map(|(key, kept)| (&**key, &kept.value))
    }
}

#[cfg(test)]
mod tests {
    use znodefs_wire::Stat;

    use super::*;

    fn value(length: usize) -> Content {
        Content { data: Some(vec![7; length].into()), stat: Stat::default() }
    }

    fn now() -> Duration {
        Duration::from_secs(100)
    }

    #[test]
    fn values_are_cached_until_a_change_is_reported() {
        let mut cache = ValueCache::new(10_000);
        cache.insert("/a".into(), value(10), now());
        assert_eq!(cache.get("/a", now(), AGE_MAX), Some(value(10)));
        cache.insert("/a".into(), value(20), now());
        assert_eq!(cache.size(), OVERHEAD + 20);
        cache.outdate("/a");
        assert_eq!((cache.get("/a", now(), AGE_MAX), cache.last("/a")), (None, Some(value(20))));
        cache.insert("/a".into(), value(10), now());
        cache.outdate_all();
        assert_eq!((cache.get("/a", now(), AGE_MAX), cache.last("/a")), (None, Some(value(10))));
        assert_eq!((cache.remove("/a"), cache.size()), (Some(value(10)), 0));
    }

    #[test]
    fn memory_is_bounded_and_recent_values_are_kept() {
        let mut cache = ValueCache::new(3 * (OVERHEAD + 100));
        for path in ["/a", "/b", "/c"] {
            cache.insert(path.into(), value(100), now());
        }
        cache.get("/a", now(), AGE_MAX);
        cache.insert("/d".into(), value(100), now());
        let kept = ["/a", "/b", "/c", "/d"].map(|path| cache.get(path, now(), AGE_MAX).is_some());
        assert_eq!(kept, [true, false, true, true]);
        cache.insert("/large".into(), value(10_000), now());
        assert!(
            cache.get("/large", now(), AGE_MAX).is_none()
                && cache.get("/d", now(), AGE_MAX).is_some()
        );
        let mut nothing = ValueCache::<str>::new(0);
        nothing.insert("/a".into(), value(0), now());
        assert_eq!(nothing.size(), 0);
    }

    #[test]
    fn old_values_are_requested_again() {
        let mut cache = ValueCache::new(10_000);
        let since = now();
        cache.insert("/a".into(), value(10), since);
        assert!(cache.get("/a", since + AGE_MAX, AGE_MAX).is_some());
        assert!(cache.get("/a", since + AGE_MAX + Duration::from_millis(1), AGE_MAX).is_none());
    }
}
