//! Kubernetes events, written with kube's [`Recorder`].
//!
//! The recorder creates an Event and counts repeats in its series. This module adds a rate limit and
//! keeps names and notes within the API's limits. An event that cannot be written is logged and
//! dropped.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kube::runtime::events::{self, Event, EventType, Recorder};
use kube::{Client, Resource};
use tokio::time::Instant;

/// A message is not repeated within this time. It must be below the six minutes for which a recorder
/// remembers an Event, or every repeat would create a new one.
const REPEAT_AFTER: Duration = Duration::from_secs(300);
/// A message that has not been written for this long is forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(3000);
/// A recorder takes several KiB. Beyond this many messages, a repetition is a new event instead of a higher count.
const MAX_RECORDERS: usize = 500;
/// Beyond this many, the oldest message is forgotten early.
const MAX_MESSAGES: usize = 10_000;
/// The longest note that the API accepts, in bytes.
const MAX_NOTE: usize = 1024;
/// The recorder names an Event after its object and appends 17 bytes; a name can have 253.
const MAX_OBJECT_NAME: usize = 253 - 17;

#[derive(PartialEq, Eq, Hash)]
struct Message {
    uid: String,
    reason: String,
    note: String,
}

#[derive(Clone)]
struct Written {
    /// One per message: a recorder merges events that differ only in their note, and keeps the first.
    recorder: Option<Box<Recorder>>,
    at: Instant,
}

/// Writes events for one controller. Clones share the rate limit.
#[derive(Clone)]
pub struct Reporter {
    client: Client,
    source: events::Reporter,
    logs: bool,
    written: Arc<Mutex<HashMap<Message, Written>>>,
}

impl Reporter {
    /// `controller` is shown under "From" ("openebs.io/provisioner-iscsi"); `instance` names the process.
    pub fn new(client: Client, controller: &str, instance: &str) -> Self {
        let source = events::Reporter { controller: controller.to_owned(), instance: Some(instance.to_owned()) };
        Self { client, source, logs: false, written: Arc::default() }
    }

    /// Also logs each event. An event that cannot be written is then still in the log, so it is
    /// rate-limited as if it had been written.
    #[must_use]
    pub fn with_logging(self) -> Self {
        Self { logs: true, ..self }
    }

    /// Writes an event of type Normal.
    pub async fn normal<K: Resource<DynamicType = ()>>(&self, about: &K, reason: &str, note: &str) {
        self.publish(EventType::Normal, about, reason, note).await;
    }

    /// Writes an event of type Warning. The note should say what to do.
    pub async fn warning<K: Resource<DynamicType = ()>>(&self, about: &K, reason: &str, note: &str) {
        self.publish(EventType::Warning, about, reason, note).await;
    }

    fn written(&self) -> MutexGuard<'_, HashMap<Message, Written>> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn publish<K: Resource<DynamicType = ()>>(&self, type_: EventType, about: &K, reason: &str, note: &str) {
        let mut object = about.object_ref(&());
        // The event is about the object, not about one version of it.
        object.resource_version = None;
        object.name = object.name.map(|name| shorten(&name, MAX_OBJECT_NAME).trim_end_matches(['.', '-']).to_owned());
        let (full_note, note) = (note, shorten(note, MAX_NOTE));
        let uid = object.uid.clone().unwrap_or_default();
        let message = Message { uid, reason: reason.to_owned(), note: note.to_owned() };
        let now = Instant::now();
        let previous = self.written().get(&message).filter(|written| written.at + FORGET_AFTER > now).cloned();
        if previous.as_ref().is_some_and(|written| written.at + REPEAT_AFTER > now) {
            return;
        }
        if self.logs {
            let (kind, name) = (K::kind(&()), about.meta().name.as_deref());
            match type_ {
                EventType::Warning => tracing::warn!(%kind, name, reason, "{full_note}"),
                EventType::Normal => tracing::info!(%kind, name, reason, "{full_note}"),
            }
        }
        let event = Event {
            type_,
            reason: reason.to_owned(),
            action: reason.to_owned(),
            note: Some(note.to_owned()),
            secondary: None,
        };
        let is_repeat = previous.is_some();
        let new_recorder = || Recorder::new(self.client.clone(), self.source.clone());
        let mut recorder = previous.and_then(|written| written.recorder).map_or_else(new_recorder, |kept| *kept);
        let mut result = recorder.publish(&event, &object).await;
        if is_repeat && crate::write::is_status(&result, 404) {
            // The Event has expired or was deleted, and this recorder would keep trying to patch it.
            recorder = new_recorder();
            result = recorder.publish(&event, &object).await;
        }
        if let Err(error) = &result {
            tracing::warn!(%error, reason, note, "cannot write an event");
        }
        if result.is_ok() || self.logs {
            self.remember(message, recorder);
        }
    }

    fn remember(&self, message: Message, recorder: Recorder) {
        let (mut all, now) = (self.written(), Instant::now());
        let evicted = if all.len() < MAX_MESSAGES { None } else { all.values().map(|written| written.at).min() };
        all.retain(|_, written| {
            let lifetime = if written.recorder.is_some() { FORGET_AFTER } else { REPEAT_AFTER };
            written.at + lifetime > now && Some(written.at) != evicted
        });
        let recorder = (all.len() < MAX_RECORDERS).then(|| Box::new(recorder));
        all.insert(message, Written { recorder, at: now });
    }
}

fn shorten(text: &str, max_bytes: usize) -> &str {
    &text[..text.floor_char_boundary(max_bytes)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_note_is_truncated_at_a_character_boundary() {
        assert_eq!(shorten("a", MAX_NOTE), "a");
        assert_eq!(shorten(&"ä".repeat(600), MAX_NOTE).len(), 1024);
        assert_eq!(shorten(&format!("x{}", "ä".repeat(600)), MAX_NOTE).len(), 1023);
    }
}
