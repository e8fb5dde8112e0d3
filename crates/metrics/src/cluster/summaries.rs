//! A cache that keeps only what the series need of each object, for the kinds that every volume has.

use std::collections::BTreeMap;

use kube::ResourceExt;
use kube::runtime::watcher::Event;

pub(crate) trait Summary: Sized {
    type Object: ResourceExt;

    /// `None` if no series concerns the object.
    fn of(object: Self::Object) -> Option<Self>;
}

/// Both maps are keyed by the object's name.
pub(crate) struct Summaries<S> {
    current: BTreeMap<String, Option<S>>,
    /// Replaces `current` when the list is complete.
    listed: BTreeMap<String, Option<S>>,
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
            Event::InitApply(object) => _ = self.listed.insert(object.name_any(), S::of(object)),
            Event::InitDone => self.current = std::mem::take(&mut self.listed),
            Event::Apply(object) => _ = self.current.insert(object.name_any(), S::of(object)),
            Event::Delete(object) => _ = self.current.remove(&object.name_any()),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&S> {
        self.current.get(name)?.as_ref()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &S> {
        self.current.values().flatten()
    }
}
