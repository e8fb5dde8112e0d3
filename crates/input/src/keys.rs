//! Matches written keys to known ones.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::text;

/// A Kubernetes event is limited to 1 KiB, and each warning may be one API request.
const MAX_WARNINGS: usize = 16;
const MAX_QUOTED_CHARS: usize = 64;
/// One wrong letter in four.
const MIN_RESEMBLANCE: f64 = 0.75;
/// Shorter words occur inside too many others.
const MIN_PART: usize = 4;

/// A name without letter case, blanks and separators.
pub fn fold(name: &str) -> String {
    name.chars().filter(|c| !text::is_blank(*c) && !matches!(c, '-' | '_')).flat_map(char::to_lowercase).collect()
}

/// The start of a user's text, escaped for a message.
pub fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(MAX_QUOTED_CHARS).collect::<String>())
}

/// From 0 for unrelated names to 1 for names that [`fold`] makes equal.
pub fn similarity(written: &str, name: &str) -> f64 {
    let written: String = fold(written).chars().take(MAX_QUOTED_CHARS).collect();
    strsim::normalized_damerau_levenshtein(&written, &fold(name))
}

/// The name in `known` that is closest to `written`.
pub fn nearest<'a>(written: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    known.into_iter().max_by(|a, b| similarity(written, a).total_cmp(&similarity(written, b)))
}

/// Whether `written` contains `name` or is a misspelling of it.
pub fn resembles(written: &str, name: &str) -> bool {
    (name.len() >= MIN_PART && fold(written).contains(&fold(name))) || similarity(written, name) >= MIN_RESEMBLANCE
}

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
    /// Two spellings of one key conflict.
    #[error("{0} is given more than once; keep one spelling")]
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
}

impl<'a> Keys<'a> {
    /// `noun` is what messages call a key, such as `parameter`.
    pub const fn new(noun: &'static str, known: &'a [&'static str]) -> Self {
        Self { noun, known, safety: &[], permissions: &[] }
    }

    /// An unknown key that [`resembles`] one of these words is an error, unless its value is empty or off.
    #[must_use]
    pub const fn safety(mut self, words: &'a [&'static str]) -> Self {
        self.safety = words;
        self
    }

    /// Likewise for words such as `writable`, which restrict when they are off. Every value is an error.
    #[must_use]
    pub const fn permissions(mut self, words: &'a [&'static str]) -> Self {
        self.permissions = words;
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
        if let Some(name) = self.find(written) {
            return Ok(Some(name));
        }
        let (noun, nearest) = (self.noun, self.nearest(written));
        let is_like = |words: &[&str]| words.iter().any(|word| resembles(written, word));
        if is_like(self.permissions) || (is_like(self.safety) && !is_off(value)) {
            return Err(KeyError::unsafe_key(noun, written, nearest));
        }
        warnings.unknown(noun, written, nearest);
        Ok(None)
    }

    /// Matches the file names of a directory, or the keys of a Secret. Returns the written name of each
    /// known key. A copy beside its original, such as `password.old`, only gets a warning.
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
        for written in names.iter().filter(|written| self.find(written).is_none()) {
            let is_copy = found.values().any(|original| written.contains(original));
            self.resolve(written, &Value::Bool(!is_copy), warnings)?;
        }
        Ok(found)
    }

    /// Keeps the known fields of an object, in their standard spelling and with trimmed text. Any other
    /// kind of value stays as it is, for the caller's type check to refuse.
    pub fn normalize(&self, value: &mut Value, warnings: &mut Warnings) -> Result<(), KeyError> {
        let Value::Object(fields) = value else { return Ok(()) };
        let mut standard = Map::new();
        for (written, mut value) in std::mem::take(fields) {
            let Some(name) = self.resolve(&written, &value, warnings)? else { continue };
            if let Value::String(written) = &mut value {
                *written = text::trim(written).to_owned();
            }
            if standard.get(name).is_some_and(|other| *other != value) {
                return Err(KeyError::Conflict(name));
            }
            standard.insert(name.to_owned(), value);
        }
        *fields = standard;
        Ok(())
    }
}

fn is_off(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::String(word) => matches!(fold(word).as_str(), "" | "none") || text::flag(word) == Some(false),
        Value::Array(items) => items.is_empty(),
        Value::Bool(true) | Value::Number(_) | Value::Object(_) => false,
    }
}
