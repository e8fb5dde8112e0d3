//! Watch caches that stay small and quick with thousands of volumes.

mod index;
mod packed;
mod replica;

use std::collections::HashSet;
use std::hash::BuildHasher as _;

use futures_util::StreamExt as _;
use kube::Api;
use kube::runtime::reflector::store::Writer;
use kube::runtime::reflector::{Lookup, ObjectRef, Store};
use kube::runtime::watcher::Event;
use kube::runtime::{WatchStreamExt as _, watcher};
use tokio::task::JoinSet;

pub(crate) use self::index::Index;
pub(crate) use self::packed::Packed;
pub(crate) use self::replica::{CachedReplica, ReplicaSummary};
use crate::api::Object;

/// Objects in one response. All kinds are listed together, and a page is decoded before it is trimmed.
pub(crate) const PAGE_SIZE: u32 = 40;

/// An object as a cache holds it.
pub(crate) trait Entry: Lookup<DynamicType = ()> + Clone + Send + Sync + 'static {}

impl<T: Lookup<DynamicType = ()> + Clone + Send + Sync + 'static> Entry for T {}

/// A change that the cache already shows, unless it is part of the first list.
pub(crate) struct Change<'a, T> {
    pub(crate) old: Option<&'a T>,
    pub(crate) new: Option<&'a T>,
    pub(crate) is_initial: bool,
}

impl<'a, T> Change<'a, T> {
    pub(crate) fn versions(&self) -> impl Iterator<Item = &'a T> + use<'a, T> {
        self.old.into_iter().chain(self.new)
    }
}

/// Spawns a watch of the objects that `selector` matches, and returns their cache.
pub(crate) fn watch<K: Object, T: Entry>(
    tasks: &mut JoinSet<()>,
    api: Api<K>,
    selector: Option<&str>,
    mut convert: impl FnMut(K) -> T + Send + 'static,
    on_change: impl Fn(&Change<'_, T>) + Send + 'static,
) -> Store<T> {
    let mut updater = Updater { writer: Writer::default(), phase: Phase::FirstList, on_change: Box::new(on_change) };
    let store = updater.writer.as_reader();
    let config = watcher::Config { label_selector: selector.map(str::to_owned), ..Default::default() };
    let mut convert = move |mut object: K| {
        // These are often larger than the rest of the object.
        object.meta_mut().managed_fields = None;
        convert(object)
    };
    tasks.spawn(watcher(api, config.page_size(PAGE_SIZE)).default_backoff().for_each(move |event| {
        match event {
            Ok(Event::Init) => updater.begin_list(),
            Ok(Event::InitApply(object) | Event::Apply(object)) => updater.put(object, &mut convert),
            Ok(Event::InitDone) => updater.end_list(),
            Ok(Event::Delete(object)) => updater.remove(&convert(object)),
            Err(error) => tracing::warn!(kind = %T::kind(&()), %error, "watch failed; retrying"),
        }
        std::future::ready(())
    }));
    store
}

enum Phase {
    FirstList,
    Watching,
    /// A later list updates the cache in place. kube would keep two copies until it ends, and report no deletion.
    Relisting {
        /// The hashes of the listed objects' names.
        seen: HashSet<u64>,
    },
}

type Listener<T> = dyn Fn(&Change<'_, T>) + Send;

struct Updater<T: Entry> {
    writer: Writer<T>,
    phase: Phase,
    on_change: Box<Listener<T>>,
}

impl<T: Entry> Updater<T> {
    fn begin_list(&mut self) {
        match self.phase {
            Phase::FirstList => self.writer.apply_watcher_event(&Event::Init),
            Phase::Watching | Phase::Relisting { .. } => self.phase = Phase::Relisting { seen: HashSet::new() },
        }
    }

    fn put<K: Object>(&mut self, object: K, convert: impl FnOnce(K) -> T) {
        let mut key = ObjectRef::new(object.meta().name.as_deref().unwrap_or_default());
        key.namespace.clone_from(&object.meta().namespace);
        let old = self.writer.as_reader().get(&key);
        match &mut self.phase {
            Phase::FirstList => {
                let new = convert(object);
                (self.on_change)(&Change { old: None, new: Some(&new), is_initial: true });
                return self.writer.apply_watcher_event(&Event::InitApply(new));
            }
            Phase::Relisting { seen } => _ = seen.insert(seen.hasher().hash_one(&key)),
            Phase::Watching => {}
        }
        // Replacing every object in a list would take long, and fragment the heap.
        if old.as_deref().is_some_and(|old| old.resource_version() == object.resource_version()) {
            return;
        }
        let new = convert(object);
        self.writer.apply_watcher_event(&Event::Apply(new.clone()));
        (self.on_change)(&Change { old: old.as_deref(), new: Some(&new), is_initial: false });
    }

    fn end_list(&mut self) {
        match std::mem::replace(&mut self.phase, Phase::Watching) {
            Phase::FirstList => self.writer.apply_watcher_event(&Event::InitDone),
            Phase::Relisting { seen } => {
                for gone in self
                    .writer
                    .as_reader()
                    .state_filter(|entry| !seen.contains(&seen.hasher().hash_one(entry.to_object_ref(()))))
                {
                    self.remove(&gone);
                }
            }
            Phase::Watching => {}
        }
    }

    fn remove(&mut self, last: &T) {
        let old = self.writer.as_reader().get(&last.to_object_ref(()));
        self.writer.apply_watcher_event(&Event::Delete(last.clone()));
        (self.on_change)(&Change { old: old.as_deref(), new: None, is_initial: false });
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Node;
    use serde_json::{from_value, json};

    use super::*;

    fn node(name: &str, rack: &str) -> Node {
        from_value(json!({ "metadata": { "name": name, "resourceVersion": rack, "labels": { "rack": rack } } }))
            .unwrap()
    }

    #[test]
    fn an_index_follows_interrupted_and_repeated_lists() {
        let index = Index::new(None, |node: &Node| node.metadata.labels.as_ref()?.get("rack").cloned());
        let listener = index.clone();
        let on_change = Box::new(move |change: &Change<'_, Node>| listener.update(change.old, change.new));
        let mut updater = Updater { writer: Writer::default(), phase: Phase::FirstList, on_change };
        let store = updater.writer.as_reader();
        let names = |rack| index.get(&store, rack).iter().filter_map(|node| node.name()).collect::<String>();
        let mut list = |nodes: &[(&str, &str)], is_complete: bool| {
            updater.begin_list();
            nodes.iter().for_each(|(name, rack)| updater.put(node(name, rack), std::convert::identity));
            if is_complete {
                updater.end_list();
            }
            [names("1"), names("2")]
        };
        assert_eq!(list(&[("a", "2"), ("z", "1")], false), ["", ""]);
        assert_eq!(list(&[("a", "1"), ("b", "1"), ("c", "2")], true), ["ab", "c"]);
        assert_eq!(list(&[("a", "1")], false), ["ab", "c"]);
        assert_eq!(list(&[("b", "2"), ("c", "2")], true), ["", "bc"]);
        assert_eq!(store.len(), 2);
        updater.put(node("b", "2"), |_| panic!("an unchanged object was converted"));
    }
}
