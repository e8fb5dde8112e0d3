//! Formats errors whose messages omit their causes.

use std::error::Error;

/// The error's message, followed by each cause that it does not already contain.
pub(super) fn with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let own = error.to_string();
        if !text.contains(&own) {
            text = format!("{text}: {own}");
        }
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{text}")]
    struct Layer {
        text: &'static str,
        source: io::Error,
    }

    #[test]
    fn each_cause_appears_once() {
        let error = |text| Layer { text, source: io::Error::other("connection refused") };
        assert_eq!(with_causes(&error("cannot connect")), "cannot connect: connection refused");
        assert_eq!(with_causes(&error("no: connection refused")), "no: connection refused");
    }
}
