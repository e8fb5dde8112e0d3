//! Numbers whose value depends on the writer's locale.

use crate::names::quoted;

/// A number such as `1,000` or `1.000`, which is one in some countries and a thousand in others.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} is ambiguous; write no separator between thousands, and use a smaller unit instead of a fraction")]
pub struct Ambiguous(String);

/// Fails if a comma or point in `text` may separate thousands. `1.5`, `1,5` and `0.125` are fractions.
pub fn check_separators(text: &str) -> Result<(), Ambiguous> {
    let is_other = |each: char| !each.is_ascii_digit();
    for (at, separator) in text.match_indices([',', '.']) {
        let before = text[..at].rsplit(is_other).next().unwrap_or_default().trim_start_matches('0');
        let after = text[at + 1..].split(is_other).next().unwrap_or_default();
        let is_group = match separator {
            // This includes a group with a digit too few or too many.
            "," => after.len() >= 3 || (after.len() == 2 && after.ends_with('0')),
            _ => after.len() == 3 && before.len() <= 3,
        };
        if is_group && !before.is_empty() {
            return Err(Ambiguous(quoted(text)));
        }
    }
    Ok(())
}
