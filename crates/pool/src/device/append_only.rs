//! A list that only grows and is read without a lock.

use std::ops::Index;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

pub(crate) struct AppendOnly<T> {
    slots: Box<[OnceLock<T>]>,
    len: AtomicUsize,
}

impl<T> AppendOnly<T> {
    /// A list of `items` that can grow to `capacity`.
    pub(crate) fn new(items: Vec<T>, capacity: usize) -> Self {
        let len = AtomicUsize::new(items.len());
        let rest = (items.len()..capacity).map(|_| OnceLock::new());
        Self { slots: items.into_iter().map(OnceLock::from).collect::<Vec<_>>().into_iter().chain(rest).collect(), len }
    }

    pub(crate) fn len(&self) -> usize {
        self.len.load(Ordering::Acquire)
    }

    pub(crate) fn get(&self, at: usize) -> Option<&T> {
        self.slots.get(at)?.get()
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &T> + ExactSizeIterator {
        self.slots[..self.len()].iter().map(|slot| match slot.get() {
            Some(item) => item,
            None => unreachable!("`len` counts only initialized slots"),
        })
    }

    /// Appends an item, or returns `false` if the list is full. Only one thread may call this at a
    /// time.
    pub(crate) fn push(&self, item: T) -> bool {
        let at = self.len();
        let is_new = self.slots.get(at).is_some_and(|slot| slot.set(item).is_ok());
        self.len.store(at + usize::from(is_new), Ordering::Release);
        is_new
    }
}

impl<T> Index<usize> for AppendOnly<T> {
    type Output = T;

    fn index(&self, at: usize) -> &T {
        match self.get(at) {
            Some(item) => item,
            None => panic!("number {at} of {}", self.len()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pushes_succeed_up_to_the_capacity() {
        let list = AppendOnly::new(vec![1, 2], 3);
        assert_eq!((list.len(), list[1], list.get(2)), (2, 2, None));
        assert!(list.push(3) && !list.push(4));
        assert_eq!(list.iter().copied().collect::<Vec<_>>(), [1, 2, 3]);
    }
}
