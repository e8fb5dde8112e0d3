//! Finds cached objects by another key than their name.

use std::collections::HashMap;
use std::sync::{Arc, PoisonError, RwLock};

use kube::runtime::reflector::{Lookup, ObjectRef, Store};

/// An index of one cache, whose objects are all in one namespace or in none. Clones share their state.
#[derive(Clone)]
pub(crate) struct Index<T> {
    namespace: Option<String>,
    key_of: fn(&T) -> Option<String>,
    /// Each list is sorted. Most have one name, for which a set would take several times the memory.
    names: Arc<RwLock<HashMap<String, Vec<String>>>>,
}

impl<T: Lookup<DynamicType = ()> + Clone + 'static> Index<T> {
    pub(crate) fn new(namespace: Option<&str>, key_of: fn(&T) -> Option<String>) -> Self {
        Self { namespace: namespace.map(str::to_owned), key_of, names: Arc::default() }
    }

    pub(crate) fn update(&self, old: Option<&T>, new: Option<&T>) {
        let [old, new] = [old, new].map(|entry| Some(((self.key_of)(entry?)?, entry?.name()?.into_owned())));
        let mut all = self.names.write().unwrap_or_else(PoisonError::into_inner);
        if let Some((key, name)) = old
            && let Some(names) = all.get_mut(&key)
        {
            names.retain(|other| *other != name);
            if names.is_empty() {
                all.remove(&key);
            }
        }
        if let Some((key, name)) = new {
            let names = all.entry(key).or_insert_with(|| Vec::with_capacity(1));
            if let Err(at) = names.binary_search(&name) {
                names.insert(at, name);
            }
        }
    }

    /// The objects with this key, ordered by name.
    pub(crate) fn get(&self, store: &Store<T>, key: &str) -> Vec<Arc<T>> {
        let all = self.names.read().unwrap_or_else(PoisonError::into_inner);
        let found = all.get(key).into_iter().flatten().filter_map(|name| {
            let mut reference = ObjectRef::new(name);
            reference.namespace.clone_from(&self.namespace);
            store.get(&reference)
        });
        // The index lags the store for a moment, and keeps names from an interrupted first list.
        found.filter(|entry| (self.key_of)(entry).as_deref() == Some(key)).collect()
    }
}
