//! Names in text for people.

use std::collections::BTreeMap;

use crate::command;
use crate::model::{Event, Volume};

/// The first `limit` names, and the number of the others.
pub fn abridge(names: impl IntoIterator<Item = impl AsRef<str>>, limit: usize) -> String {
    let mut names = names.into_iter();
    let shown: Vec<String> = names.by_ref().take(limit).map(|name| name.as_ref().to_owned()).collect();
    match names.count() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// Replaces each `pvc-UUID` in the messages with `NAMESPACE/CLAIM`, except in commands and paths.
pub fn use_claim_names(events: &mut [Event], volumes: &[Volume]) {
    // A name that a user chose may also be an ordinary word.
    let generated = volumes.iter().filter(|volume| volume.name.starts_with("pvc-"));
    let by_name: BTreeMap<&str, &Volume> = generated.map(|volume| (volume.name.as_str(), volume)).collect();
    let translate = |word: &str| match by_name.get(word.trim_matches([' ', '"', '(', ')', ',', '.', ':', ';'])) {
        Some(volume) => word.replace(&volume.name, &volume.title()),
        None => word.to_owned(),
    };
    for event in events {
        let mut rest = event.message.as_str();
        let mut message = String::new();
        while !rest.is_empty() {
            let command = command::find(rest).unwrap_or(rest.len()..rest.len());
            message.extend(rest[..command.start].split_inclusive(' ').map(translate));
            message += &rest[command.clone()];
            rest = &rest[command.end..];
        }
        event.message = message;
    }
}
