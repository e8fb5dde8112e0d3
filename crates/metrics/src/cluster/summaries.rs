//! A cache that keeps only what the series need of each object, for the kinds that every volume has.

use std::collections::BTreeMap;
use std::sync::Arc;

use kube::ResourceExt;
use kube::runtime::watcher::Event;

pub(crate) trait Summary: Sized + PartialEq {
    type Object: ResourceExt;

    /// `None` if no series concerns the object.
    fn of(object: Self::Object) -> Option<Self>;
}

/// Both maps are keyed by the object's name.
pub(crate) struct Summaries<S> {
    current: BTreeMap<String, Option<Arc<S>>>,
    /// Replaces `current` when the list is complete.
    listed: BTreeMap<String, Option<Arc<S>>>,
}

impl<S> Default for Summaries<S> {
    fn default() -> Self {
        Self { current: BTreeMap::new(), listed: BTreeMap::new() }
    }
}

impl<S: Summary> Summaries<S> {
    pub(crate) fn apply(&mut self, event: Event<S::Object>) {
        match event {
            Event::Init => self.listed.clear(),
            Event::InitApply(object) => {
                let (name, new) = (object.name_any(), S::of(object).map(Arc::new));
                let unchanged = self.current.get(&name).filter(|old| **old == new).cloned();
                self.listed.insert(name, unchanged.unwrap_or(new));
            }
            Event::InitDone => self.current = std::mem::take(&mut self.listed),
            Event::Apply(object) => _ = self.current.insert(object.name_any(), S::of(object).map(Arc::new)),
            Event::Delete(object) => _ = self.current.remove(&object.name_any()),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&S> {
        self.current.get(name)?.as_deref()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &S> {
        self.current.values().flatten().map(AsRef::as_ref)
    }
}
