//! Compares and quotes names.

use crate::text;

pub(crate) const MAX_QUOTED_CHARS: usize = 64;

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
