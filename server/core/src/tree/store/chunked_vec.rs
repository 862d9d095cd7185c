//! A vector that grows by fixed-size chunks: growing neither copies elements nor doubles the
//! capacity. No I/O.

use std::ops::{Index, IndexMut};

const CHUNK_BITS: u32 = 10;
const CHUNK_LENGTH: usize = 1 << CHUNK_BITS;

#[derive(Debug)]
pub(crate) struct ChunkedVec<T> {
    chunks: Vec<Vec<T>>,
    length: u32,
}

impl<T> Default for ChunkedVec<T> {
    fn default() -> Self {
        ChunkedVec { chunks: Vec::new(), length: 0 }
    }
}

fn split(place: u32) -> (usize, usize) {
    ((place >> CHUNK_BITS) as usize, place as usize % CHUNK_LENGTH)
}

impl<T> ChunkedVec<T> {
    pub(crate) fn length(&self) -> u32 {
        self.length
    }

    pub(crate) fn get(&self, place: u32) -> Option<&T> {
        let (chunk, place) = split(place);
        self.chunks.get(chunk)?.get(place)
    }

    /// Appends an element and returns its index.
    ///
    /// # Panics
    ///
    /// If there are already 2^32 - 1 elements.
    pub(crate) fn push(&mut self, element: T) -> u32 {
        let place = self.length;
        assert!(place != u32::MAX, "more than 2^32 - 1 elements");
        if place as usize == self.chunks.len() * CHUNK_LENGTH {
            self.chunks.push(Vec::with_capacity(CHUNK_LENGTH));
        }
        self.chunks[split(place).0].push(element);
        self.length += 1;
        place
    }
}

impl<T> Index<u32> for ChunkedVec<T> {
    type Output = T;

    fn index(&self, place: u32) -> &T {
        let (chunk, place) = split(place);
        &self.chunks[chunk][place]
    }
}

impl<T> IndexMut<u32> for ChunkedVec<T> {
    fn index_mut(&mut self, place: u32) -> &mut T {
        let (chunk, place) = split(place);
        &mut self.chunks[chunk][place]
    }
}
