//! Recognizes what a key that is not known may mean, from its words and its value.

use serde_json::Value;

use crate::names::{MAX_QUOTED_CHARS, fold, similarity};
use crate::{scalar, text};

/// One wrong letter in four.
const MIN_RESEMBLANCE: f64 = 0.75;
/// Shorter names occur inside too many other words, as `chap` does in `chapter`.
const MIN_PART: usize = 6;
/// In shorter names, one other letter gives another word, as with `protect` and `project`.
const MIN_MISSPELT: usize = 8;
/// No name has more words.
const MAX_PHRASE: usize = 6;
/// A short name is also recognized when it is joined to these, as in `denylist`.
const AFFIXES: [&str; 12] =
    ["", "s", "list", "limit", "max", "use", "user", "secret", "auth", "paths", "disks", "devices"];
const COMMENTS: [&str; 6] = ["comment", "comments", "note", "notes", "description", "todo"];
/// Keys with these words may have a value such as `ro`.
const ACCESS: [&str; 10] =
    ["access", "mode", "perm", "permission", "rights", "option", "opts", "flag", "mount", "policy"];
/// These add nothing to `write` in a key, whereas `writeCache` is another setting.
const FILLERS: [&str; 8] = ["allow", "allowed", "can", "enable", "enabled", "is", "access", "permission"];

/// The words at the start of a text, in lower case. Punctuation, digits and capitals separate them.
pub(crate) fn words(written: &str) -> Vec<String> {
    let letters: Vec<char> = written.chars().take(2 * MAX_QUOTED_CHARS).collect();
    let mut spaced = String::new();
    for (at, letter) in letters.iter().enumerate() {
        let is_lower = |at: usize| letters.get(at).is_some_and(|letter| letter.is_lowercase());
        if letter.is_uppercase() && (is_lower(at.wrapping_sub(1)) || is_lower(at + 1)) {
            spaced.push(' ');
        }
        spaced.extend(if letter.is_alphabetic() { *letter } else { ' ' }.to_lowercase());
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}

/// Whether consecutive words of `written` are `name`. A name of six letters or more may also be part of a
/// word, or be misspelt.
pub fn resembles(written: &str, name: &str) -> bool {
    let (words, name) = (words(written), fold(name));
    let is_match = |phrase: &str| match name.len() {
        ..4 => phrase == name,
        4..MIN_PART => {
            phrase.split_once(&name).is_some_and(|(start, end)| AFFIXES.contains(&start) && AFFIXES.contains(&end))
        }
        _ if phrase.starts_with(&name) => true,
        _ if phrase.len().abs_diff(name.len()) > name.len() / 5 => false,
        // A letter is missing, added or swapped with its neighbour.
        MIN_PART..MIN_MISSPELT => strsim::osa_distance(phrase, &name) == 1 && strsim::hamming(phrase, &name) != Ok(1),
        _ => similarity(phrase, &name) >= MIN_RESEMBLANCE,
    };
    let is_part = name.len() >= MIN_PART && words.iter().any(|word| word.contains(&name));
    is_part || (1..=MAX_PHRASE).any(|count| words.windows(count).any(|phrase| is_match(&phrase.concat())))
}

/// Whether all of `written` is a misspelling of a known key.
pub(crate) fn is_misspelling(written: &str, known: &str) -> bool {
    known.len() >= MIN_PART && similarity(written, known) >= MIN_RESEMBLANCE
}

/// Whether a key stands in for a comment, which JSON lacks.
pub(crate) fn is_comment(key: &str) -> bool {
    let words = words(key);
    key.starts_with('#')
        || key.starts_with("//")
        || [words.first(), words.last()].into_iter().flatten().any(|word| COMMENTS.contains(&word.as_str()))
}

/// Whether a key is `write`, `allowWrites` or the like.
pub(crate) fn is_write_permission(key: &str) -> bool {
    let mut words = words(key);
    words.retain(|word| !FILLERS.contains(&word.as_str()));
    matches!(words.concat().as_str(), "write" | "writes" | "writing")
}

/// Whether the value asks for read-only access, as in `"mode": "ro"`.
pub(crate) fn asks_for_read_only(key: &str, value: &Value) -> bool {
    fn says(value: &Value) -> bool {
        match value {
            Value::String(text) => {
                matches!(fold(text).as_str(), "r" | "read" | "rox")
                    || resembles(text, "ro")
                    || resembles(text, "readOnly")
            }
            Value::Array(items) => items.iter().any(says),
            Value::Object(fields) => fields.iter().any(|(key, value)| match is_write_permission(key) {
                true => !is_on(value),
                false => says(value) || (is_on(value) && (resembles(key, "ro") || resembles(key, "readOnly"))),
            }),
            Value::Null | Value::Bool(_) | Value::Number(_) => false,
        }
    }
    value.as_str().is_some_and(|text| fold(text) == "readonly")
        || (says(value) && ACCESS.iter().any(|word| resembles(key, word)))
}

pub(crate) fn is_on(value: &Value) -> bool {
    scalar::flag(value) == Some(true) || scalar::number(value) == Some(1)
}

pub(crate) fn is_off(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::String(word) => matches!(fold(word).as_str(), "" | "none") || text::flag(word) == Some(false),
        Value::Array(items) => items.is_empty(),
        Value::Bool(true) | Value::Number(_) | Value::Object(_) => false,
    }
}
