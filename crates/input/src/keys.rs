//! Matches written keys to known ones.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::names::{fold, nearest, quoted};
use crate::words::{self, is_off, is_on, resembles};
use crate::{json, text};

/// A Kubernetes event is limited to 1 KiB, and each warning may be one API request.
const MAX_WARNINGS: usize = 16;

/// A key that must not be ignored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// An unknown key that looks like a safety setting.
    #[error(
        "unknown {noun} {written} looks like a safety setting; correct or remove it. The nearest known name is {nearest}"
    )]
    Unsafe {
        /// What the key is called, such as `parameter`.
        noun: &'static str,
        /// The key, quoted.
        written: String,
        /// The closest known key.
        nearest: &'static str,
    },
    /// One key has two values.
    #[error("{0} is given more than once; keep one")]
    Conflict(&'static str),
}

impl KeyError {
    /// An [`Self::Unsafe`] error for the key `written`.
    pub fn unsafe_key(noun: &'static str, written: &str, nearest: &'static str) -> Self {
        Self::Unsafe { noun, written: quoted(written), nearest }
    }
}

/// What has no effect, and why. It holds a bounded number of distinct messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Warnings(Vec<String>);

impl Warnings {
    /// Adds a message.
    pub fn push(&mut self, warning: String) {
        if self.0.len() == MAX_WARNINGS {
            self.0.push(String::from("more settings have problems; fix these first"));
        } else if self.0.len() < MAX_WARNINGS && !self.0.contains(&warning) {
            self.0.push(warning);
        }
    }

    /// Adds the message for an unknown key.
    pub fn unknown(&mut self, noun: &str, written: &str, nearest: &str) {
        self.push(format!("unknown {noun} {} is ignored; the nearest known name is {nearest}", quoted(written)));
    }

    /// The messages, in order.
    pub fn into_vec(self) -> Vec<String> {
        self.0
    }
}

/// The keys that one kind of object may have.
#[derive(Clone, Copy, Debug)]
pub struct Keys<'a> {
    noun: &'static str,
    known: &'a [&'static str],
    safety: &'a [&'static str],
    permissions: &'a [&'static str],
    synonyms: &'a [(&'static str, &'a [&'static str])],
    foreign: &'a [&'static str],
}

impl<'a> Keys<'a> {
    /// `noun` is what messages call a key, such as `parameter`.
    pub const fn new(noun: &'static str, known: &'a [&'static str]) -> Self {
        Self { noun, known, safety: &[], permissions: &[], synonyms: &[], foreign: &[] }
    }

    /// An unknown key that [`resembles`] one of these words is an error, unless its value is empty or off.
    #[must_use]
    pub const fn safety(mut self, words: &'a [&'static str]) -> Self {
        self.safety = words;
        self
    }

    /// Likewise for words such as `writable`, which are an error unless they are on. With these, other ways
    /// to ask for read-only access are errors too, such as `"write": false` and `"mode": "ro"`.
    #[must_use]
    pub const fn permissions(mut self, words: &'a [&'static str]) -> Self {
        self.permissions = words;
        self
    }

    /// For known keys, the safety words that mean the same. In an object that has the known key, an unknown
    /// one with these words only gets a warning. Lists must not be named, because the second would be lost.
    #[must_use]
    pub const fn synonyms(mut self, synonyms: &'a [(&'static str, &'a [&'static str])]) -> Self {
        self.synonyms = synonyms;
        self
    }

    /// Names of other programs. A key that starts with one of them only gets a warning.
    #[must_use]
    pub const fn foreign(mut self, programs: &'a [&'static str]) -> Self {
        self.foreign = programs;
        self
    }

    /// The standard spelling of a known key.
    pub fn find(&self, written: &str) -> Option<&'static str> {
        let folded = fold(written);
        self.known.iter().copied().find(|name| fold(name) == folded)
    }

    /// The known key that is closest to `written`.
    pub fn nearest(&self, written: &str) -> &'static str {
        nearest(written, self.known.iter().copied()).unwrap_or_default()
    }

    /// The standard spelling of a key, or `None` after a warning. No message contains the value.
    pub fn resolve(
        &self,
        written: &str,
        value: &Value,
        warnings: &mut Warnings,
    ) -> Result<Option<&'static str>, KeyError> {
        let name = self.find(written);
        if name.is_none() {
            self.ignore(written, &self.concerns(written, value), warnings)?;
        }
        Ok(name)
    }

    /// Matches the file names of a directory, or the keys of a Secret. Returns the written name of each
    /// known key. A name such as `password` only gets a warning if the safety setting that it may mean is there.
    pub fn select<'n>(
        &self,
        names: &[&'n str],
        warnings: &mut Warnings,
    ) -> Result<BTreeMap<&'static str, &'n str>, KeyError> {
        let mut found = BTreeMap::new();
        for (name, written) in names.iter().filter_map(|written| Some((self.find(written)?, *written))) {
            if found.insert(name, written).is_some() {
                return Err(KeyError::Conflict(name));
            }
        }
        let safety_keys = self.known.iter().copied().filter(|name| self.is_safety_key(name));
        let (present, absent): (Vec<_>, Vec<_>) = safety_keys.partition(|name| found.contains_key(name));
        let mut only_absent: Vec<String> = absent.iter().flat_map(|name| words::words(name)).collect();
        only_absent.retain(|word| !present.iter().any(|name| resembles(name, word)));
        for written in names.iter().filter(|written| self.find(written).is_none()) {
            let is_copy = found.values().any(|original| written.contains(original));
            let nearest = self.nearest(written);
            let may_be_absent = present.is_empty()
                || only_absent.iter().any(|word| resembles(written, word))
                || (absent.contains(&nearest) && words::is_misspelling(written, nearest));
            let concerns =
                if may_be_absent && !is_copy { self.concerns(written, &Value::Bool(true)) } else { Vec::new() };
            self.ignore(written, &concerns, warnings)?;
        }
        Ok(found)
    }

    /// Keeps the known fields of an object, in their standard spelling and with trimmed text. Any other
    /// kind of value stays as it is, for the caller's type check to refuse.
    pub fn normalize(&self, value: &mut Value, warnings: &mut Warnings) -> Result<(), KeyError> {
        let Value::Object(fields) = value else { return Ok(()) };
        let (mut standard, mut unknown) = (Map::new(), Vec::new());
        for (written, mut value) in std::mem::take(fields) {
            let Some(name) = self.find(&written) else {
                unknown.push((written, value));
                continue;
            };
            if let Value::String(written) = &mut value {
                *written = text::trim(written).to_owned();
            }
            if standard.get(name).is_some_and(|other| *other != value) {
                return Err(KeyError::Conflict(name));
            }
            standard.insert(name.to_owned(), value);
        }
        for (written, value) in unknown {
            let is_switch = json::flag(&value).is_some() || words::asks_for_read_only(&written, &value);
            let is_settled = |word: &&str| {
                let keys = self.synonyms.iter().filter(|(_, words)| words.contains(word));
                // A switch that contradicts the known key is not settled by it.
                keys.filter_map(|(name, _)| standard.get(*name)).any(|known| !(is_switch && is_off(known)))
            };
            let mut concerns = self.concerns(&written, &value);
            concerns.retain(|word| !is_settled(word));
            self.ignore(text::trim(&written), &concerns, warnings)?;
        }
        *fields = standard;
        Ok(())
    }

    fn is_safety_key(&self, known: &str) -> bool {
        self.safety.iter().any(|word| resembles(known, word))
    }

    /// The safety words and keys that an unknown key may ask for.
    fn concerns(&self, written: &str, value: &Value) -> Vec<&'static str> {
        let mut found = Vec::new();
        let is_foreign = words::words(written).first().is_some_and(|word| self.foreign.contains(&word.as_str()));
        if is_foreign || words::is_comment(written) {
            return found;
        }
        if !is_off(value) {
            found.extend(self.safety.iter().filter(|word| resembles(written, word)));
            found.extend(
                self.known.iter().filter(|name| words::is_misspelling(written, name) && self.is_safety_key(name)),
            );
        }
        if !is_on(value) {
            found.extend(self.permissions.iter().filter(|word| resembles(written, word)));
            if words::is_write_permission(written) || words::asks_for_read_only(written, value) {
                found.extend(self.permissions.first());
            }
        }
        found
    }

    /// Warns about an unknown key, or fails if it has any [concern](Self::concerns).
    fn ignore(&self, written: &str, concerns: &[&str], warnings: &mut Warnings) -> Result<(), KeyError> {
        if let Some(concern) = concerns.first() {
            let meant = self.find("readOnly").filter(|_| self.permissions.contains(concern));
            return Err(KeyError::unsafe_key(self.noun, written, meant.unwrap_or_else(|| self.nearest(written))));
        }
        warnings.unknown(self.noun, written, self.nearest(written));
        Ok(())
    }
}
