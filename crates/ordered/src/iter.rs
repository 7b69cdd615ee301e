//! The iterators of maps and sets.

use std::{slice, vec};

use crate::chunks::Place;

/// Iterates over the rest of one chunk, then over whole chunks, and then over a part of another.
///
/// `chain` and `flatten` would do the same, but they compile to several times as much code.
#[derive(Clone, Debug)]
struct Chunked<C, I> {
    front: I,
    middle: C,
    back: I,
}

impl<C, I> Chunked<C, I>
where
    C: DoubleEndedIterator<Item: IntoIterator<IntoIter = I>>,
    I: DoubleEndedIterator + Default,
{
    fn new(middle: C) -> Self {
        let (front, back) = Default::default();
        Chunked {
            front,
            middle,
            back,
        }
    }

    fn next(&mut self) -> Option<I::Item> {
        loop {
            if let Some(entry) = self.front.next() {
                return Some(entry);
            }
            match self.middle.next() {
                Some(chunk) => self.front = chunk.into_iter(),
                None => return self.back.next(),
            }
        }
    }

    fn next_back(&mut self) -> Option<I::Item> {
        loop {
            if let Some(entry) = self.back.next_back() {
                return Some(entry);
            }
            match self.middle.next_back() {
                Some(chunk) => self.back = chunk.into_iter(),
                None => return self.front.next_back(),
            }
        }
    }
}

type Chunk<K, V> = Vec<(K, V)>;
type Shared<'a, T> = Chunked<slice::Iter<'a, Vec<T>>, slice::Iter<'a, T>>;
type Mutable<'a, T> = Chunked<slice::IterMut<'a, Vec<T>>, slice::IterMut<'a, T>>;
type Owned<T> = Chunked<vec::IntoIter<Vec<T>>, vec::IntoIter<T>>;

/// The entries of a map, or those in a range.
#[derive(Debug)]
pub struct Iter<'a, K, V>(Shared<'a, (K, V)>);

impl<'a, K, V> Iter<'a, K, V> {
    pub(crate) fn new(chunks: &'a [Chunk<K, V>]) -> Self {
        Iter(Chunked::new(chunks.iter()))
    }

    #[inline(never)]
    pub(crate) fn between(chunks: &'a [Chunk<K, V>], start: Place, end: Place) -> Self {
        let mut entries = Self::new(&[]);
        if start < end {
            match &chunks[start.chunk..=end.chunk] {
                [first, middle @ .., last] => {
                    entries.0.front = first[start.index..].iter();
                    entries.0.middle = middle.iter();
                    entries.0.back = last[..end.index].iter();
                }
                only => entries.0.front = only[0][start.index..end.index].iter(),
            }
        }
        entries
    }
}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Iter(self.0.clone())
    }
}

/// Like [`Iter`], with mutable values.
#[derive(Debug)]
pub struct IterMut<'a, K, V>(Mutable<'a, (K, V)>);

impl<'a, K, V> IterMut<'a, K, V> {
    pub(crate) fn new(chunks: &'a mut [Chunk<K, V>]) -> Self {
        IterMut(Chunked::new(chunks.iter_mut()))
    }

    #[inline(never)]
    pub(crate) fn between(chunks: &'a mut [Chunk<K, V>], start: Place, end: Place) -> Self {
        let mut entries = Self::new(&mut []);
        if start < end {
            match &mut chunks[start.chunk..=end.chunk] {
                [first, middle @ .., last] => {
                    entries.0.front = first[start.index..].iter_mut();
                    entries.0.middle = middle.iter_mut();
                    entries.0.back = last[..end.index].iter_mut();
                }
                only => entries.0.front = only[0][start.index..end.index].iter_mut(),
            }
        }
        entries
    }
}

/// The entries of a map that has been consumed.
#[derive(Debug)]
pub struct IntoIter<K, V>(Owned<(K, V)>);

impl<K, V> IntoIter<K, V> {
    pub(crate) fn new(chunks: Vec<Chunk<K, V>>) -> Self {
        IntoIter(Chunked::new(chunks.into_iter()))
    }
}

/// The keys of a map, or the values of a set.
#[derive(Debug)]
pub struct Keys<'a, K, V>(pub(crate) Iter<'a, K, V>);

impl<K, V> Clone for Keys<'_, K, V> {
    fn clone(&self) -> Self {
        Keys(self.0.clone())
    }
}

/// The keys of a map that has been consumed, or the values of such a set.
#[derive(Debug)]
pub struct IntoKeys<K, V>(pub(crate) IntoIter<K, V>);

/// Makes a wrapper an iterator over the converted items of its field.
macro_rules! iterator {
    ($name:ident<$($life:lifetime,)? K, V> -> $item:ty, $convert:expr) => {
        impl<$($life,)? K, V> Iterator for $name<$($life,)? K, V> {
            type Item = $item;

            fn next(&mut self) -> Option<$item> {
                self.0.next().map($convert)
            }

            fn last(mut self) -> Option<$item> {
                self.next_back()
            }
        }

        impl<$($life,)? K, V> DoubleEndedIterator for $name<$($life,)? K, V> {
            fn next_back(&mut self) -> Option<$item> {
                self.0.next_back().map($convert)
            }
        }
    };
}

iterator!(Iter<'a, K, V> -> (&'a K, &'a V), |(key, value)| (key, value));
iterator!(IterMut<'a, K, V> -> (&'a K, &'a mut V), |(key, value)| (&*key, value));
iterator!(IntoIter<K, V> -> (K, V), |entry| entry);
iterator!(Keys<'a, K, V> -> &'a K, |(key, _)| key);
iterator!(IntoKeys<K, V> -> K, |(key, _)| key);
