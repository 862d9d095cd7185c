//! The mount's mutex, which knows its place in the [lock order](order). Builds with debug
//! assertions can check that order. In a release build it is a plain mutex of `parking_lot`.
//!
//! A function that returns a guard needs `track_caller`, so that a report names its caller.

pub(crate) mod order;
#[cfg(test)]
mod tests;

use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};

use order::{Held, Leaf, Rank};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Debug)]
pub(crate) struct Mutex<T, R: Rank = Leaf>(parking_lot::Mutex<T>, PhantomData<R>);

impl<T, R: Rank> Mutex<T, R> {
    pub(crate) fn new(value: T) -> Self {
        Mutex(parking_lot::Mutex::new(value), PhantomData)
    }

    pub(crate) fn into_inner(self) -> T {
        self.0.into_inner()
    }

    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        let held = Held::check(R::POSITION, std::any::type_name::<T>());
        Guard { guard: self.0.lock(), held }
    }
}

impl<T: Default, R: Rank> Default for Mutex<T, R> {
    fn default() -> Self {
        Mutex::new(T::default())
    }
}

impl<T: Clone, R: Rank> Clone for Mutex<T, R> {
    fn clone(&self) -> Self {
        Mutex::new(self.lock().clone())
    }
}

impl<T: Serialize, R: Rank> Serialize for Mutex<T, R> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.lock().serialize(serializer)
    }
}

impl<'de, T: Deserialize<'de>, R: Rank> Deserialize<'de> for Mutex<T, R> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(Mutex::new)
    }
}

pub(crate) type MutexGuard<'a, T> = Guard<parking_lot::MutexGuard<'a, T>>;
pub(crate) type MappedMutexGuard<'a, T> = Guard<parking_lot::MappedMutexGuard<'a, T>>;

pub(crate) struct Guard<G> {
    guard: G,
    held: Held,
}

impl<'a, T> MutexGuard<'a, T> {
    /// Narrows a guard to a part of its value.
    pub(crate) fn map<U>(
        Guard { guard, held }: Self,
        part: impl FnOnce(&mut T) -> &mut U,
    ) -> MappedMutexGuard<'a, U> {
        Guard { guard: parking_lot::MutexGuard::map(guard, part), held }
    }

    /// Returns the guard as a `Condvar` needs it.
    pub(crate) fn for_wait(this: &mut Self) -> &mut parking_lot::MutexGuard<'a, T> {
        &mut this.guard
    }
}

impl<G: Deref> Deref for Guard<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.guard
    }
}

impl<G: DerefMut> DerefMut for Guard<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.guard
    }
}
