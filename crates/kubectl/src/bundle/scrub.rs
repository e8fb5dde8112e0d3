//! Removes secrets from objects and logs.
//!
//! Fields that can hold anything are removed whatever their content. Other text is cut after a word that announces a
//! secret. A secret that was removed from an object is also removed wherever else it appears.

use std::collections::BTreeSet;

use serde_json::Value;

const REDACTED: &str = "[redacted]";
/// Compared in lower case, without dashes and underscores.
const SENSITIVE: [&str; 10] = [
    "password",
    "passwd",
    "passphrase",
    "secret",
    "token",
    "credential",
    "accesskey",
    "apikey",
    "privatekey",
    "authorization",
];
/// Fields that name a Secret, and do not hold one.
const REFERENCES: [&str; 3] = ["secretname", "secretnamespace", "secretref"];
/// Searching for shorter values would remove ordinary words and numbers.
const MIN_KNOWN: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Scrubber {
    known: BTreeSet<String>,
}

fn is_sensitive(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace(['-', '_'], "");
    SENSITIVE.iter().any(|word| name.contains(word)) && !REFERENCES.iter().any(|word| name.ends_with(word))
}

/// Only the annotations of Ballast and Kubernetes are kept. Others, such as last-applied, can hold whole manifests.
fn is_safe_annotation(key: &str, value: &str) -> bool {
    let domain = key.split_once('/').map_or("", |(domain, _)| domain);
    let within = |parent: &str| domain == parent || domain.ends_with(&format!(".{parent}"));
    // The setting ChapSecret is the name of a Secret.
    let suspicious = is_sensitive(key) || value.replace("ChapSecret", "").split_whitespace().any(is_sensitive);
    (within("openebs.io") || within("kubernetes.io")) && domain != "kubectl.kubernetes.io" && !suspicious
}

impl Scrubber {
    /// The first pass, over every object: removes fields, and learns the secrets among them.
    pub(super) fn fields(&mut self, value: &mut Value) {
        match value {
            Value::Object(fields) => {
                fields.remove("managedFields");
                for (key, field) in fields {
                    self.field(key, field);
                }
            }
            Value::Array(items) => {
                for item in items {
                    self.fields(item);
                }
            }
            _ => {}
        }
    }

    fn field(&mut self, key: &str, field: &mut Value) {
        match (key, &mut *field) {
            ("annotations", Value::Object(annotations)) => {
                for (key, value) in annotations {
                    if !is_safe_annotation(key, value.as_str().unwrap_or_default()) {
                        self.redact(value, false);
                    }
                }
            }
            // The publish context of a VolumeAttachment has the CHAP secret.
            ("attachmentMetadata", Value::Object(context)) => {
                for (key, value) in context {
                    self.redact(value, is_sensitive(key));
                }
            }
            ("env" | "httpHeaders", Value::Array(variables)) => {
                for variable in variables {
                    let sensitive = is_sensitive(variable["name"].as_str().unwrap_or_default());
                    if let Some(value) = variable.get_mut("value") {
                        self.redact(value, sensitive);
                    }
                }
            }
            ("args" | "command", Value::Array(words)) => {
                let mut announced = false;
                for word in words {
                    let text = word.as_str().unwrap_or_default().to_owned();
                    let (flag, value) = text.split_once('=').map_or((text.as_str(), None), |(f, v)| (f, Some(v)));
                    if announced {
                        self.redact(word, true);
                    } else if let Some(value) = value.filter(|_| is_sensitive(flag)) {
                        self.learn(value);
                    }
                    announced = value.is_none() && flag.starts_with('-') && is_sensitive(flag);
                }
            }
            (_, Value::String(_)) if is_sensitive(key) => self.redact(field, true),
            _ => self.fields(field),
        }
    }

    fn redact(&mut self, value: &mut Value, is_secret: bool) {
        if let Some(secret) = value.as_str().filter(|_| is_secret) {
            self.learn(secret);
        }
        *value = Value::from(REDACTED);
    }

    fn learn(&mut self, secret: &str) {
        self.known.extend(secret.lines().map(str::trim).filter(|line| line.len() >= MIN_KNOWN).map(str::to_owned));
    }

    /// The second pass: applies [`Self::text`] to every string.
    pub(super) fn strings(&self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.text(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.strings(item)),
            Value::Object(fields) => fields.values_mut().for_each(|field| self.strings(field)),
            _ => {}
        }
    }

    /// A log or a message without known secrets, private keys, passwords in URLs, and what follows `password=`.
    pub(super) fn text(&self, text: &str) -> String {
        let mut text = text.to_owned();
        // One secret may contain another.
        let mut known: Vec<&String> = self.known.iter().filter(|secret| text.contains(secret.as_str())).collect();
        known.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        for secret in known {
            text = text.replace(secret, REDACTED);
        }
        let mut in_key = false;
        let lines = text.split('\n').map(|line| {
            let hidden = in_key || (line.contains("-----BEGIN") && line.contains("PRIVATE KEY"));
            in_key = hidden && !line.contains("-----END");
            if hidden { REDACTED.to_owned() } else { without_userinfo(&cut_after_keyword(line)) }
        });
        lines.collect::<Vec<_>>().join("\n")
    }
}

/// Where a value ends is not known, so the rest of the line goes.
fn cut_after_keyword(line: &str) -> String {
    let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    for (at, _) in line.match_indices(['=', ':', ' ']) {
        let spaced = line[at..].starts_with(' ');
        let before = if spaced { &line[..at] } else { line[..at].trim_end_matches(['"', '\'', '\\', ' ']) };
        let name = &before[before.trim_end_matches(is_name).len()..];
        let announces = if spaced {
            name == "Bearer" || (name.starts_with("--") && is_sensitive(name))
        } else {
            is_sensitive(name)
        };
        if announces {
            return format!("{}{REDACTED}", &line[..=at]);
        }
    }
    line.to_owned()
}

fn without_userinfo(line: &str) -> String {
    let mut parts = line.split("://");
    let mut clean = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        // A password may contain a slash, so this looks at the whole word.
        let word = part.split([' ', '"']).next().unwrap_or_default();
        match word.rfind('@') {
            Some(at) => clean += &format!("://{REDACTED}{}", &part[at..]),
            None => clean += &format!("://{part}"),
        }
    }
    clean
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    #[test]
    fn ordinary_text_stays() {
        for text in [
            "2026-01-01T00:00:00Z INFO listening address=[::]:3260 url=http://10.0.0.1:9500/metrics\n",
            "secret \"s3-keys\" not found",
            "secretName: s3-keys",
        ] {
            assert_eq!(Scrubber::default().text(text), text);
        }
    }

    proptest! {
        #![proptest_config(Config { cases: 64, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

        #[test]
        fn announced_secrets_are_removed(before in "[a-z é=:]{0,20}", secret in "[A-Z/+]{12}") {
            for form in [
                "password={}", "AWS_SECRET_ACCESS_KEY={} x", "{\"chapSecret\": \"{}\"}", "{\\\"token\\\":\\\"{}\\\"}",
                "node.session.auth.password_in = {}", "--passphrase {}", "Bearer {}", "https://me:{}@host/path",
                "-----BEGIN EC PRIVATE KEY-----\n{}\n-----END EC PRIVATE KEY-----",
            ] {
                let clean = Scrubber::default().text(&format!("{before} {}\nnext", form.replace("{}", &secret)));
                prop_assert!(!clean.contains(&secret) && clean.ends_with("\nnext"), "{}", clean);
            }
        }
    }
}
