//! A small map that forgets the least recently used entry.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

pub(crate) struct Recent<K, V> {
    entries: Mutex<VecDeque<(K, Arc<V>)>>,
    capacity: usize,
}

impl<K: PartialEq, V: Default> Recent<K, V> {
    pub(crate) const fn new(capacity: usize) -> Self {
        Self { entries: Mutex::new(VecDeque::new()), capacity }
    }

    /// Inserts the default value for an unknown key.
    pub(crate) fn get(&self, key: K) -> Arc<V> {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        let index = entries.iter().position(|(known, _)| *known == key);
        let value = index.and_then(|index| entries.remove(index)).map(|(_, value)| value).unwrap_or_default();
        entries.push_front((key, value.clone()));
        entries.truncate(self.capacity);
        value
    }
}
