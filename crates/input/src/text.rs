//! Text files and single values.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

/// The byte order mark, which Windows editors put at the start of a file.
pub const BOM: char = '\u{feff}';

/// Reads a file of at most `limit` bytes.
pub fn read_bytes(path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > limit {
        return Err(io::Error::new(ErrorKind::FileTooLarge, format!("the file exceeds the limit of {limit} bytes")));
    }
    Ok(bytes)
}

/// Reads and [decodes](decode) a file of at most `limit` bytes.
pub fn read(path: &Path, limit: usize) -> io::Result<String> {
    decode(&read_bytes(path, limit)?)
        .ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "the file is not UTF-8 text"))
}

/// The sorted names in a directory of settings, such as a mounted Secret. Hidden files are left out.
pub fn file_names(directory: &Path) -> io::Result<Vec<String>> {
    const MAX_FILES: usize = 1024;
    let entries =
        directory.read_dir()?.take(MAX_FILES + 1).map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names: Vec<String> = entries.collect::<io::Result<_>>()?;
    if names.len() > MAX_FILES {
        return Err(io::Error::other(format!("the directory exceeds the limit of {MAX_FILES} files")));
    }
    names.retain(|name| !name.starts_with('.'));
    names.sort();
    Ok(names)
}

/// Decodes UTF-8, or UTF-16 that starts with a byte order mark, and removes the mark.
pub fn decode(bytes: &[u8]) -> Option<String> {
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| match rest.as_chunks::<2>() {
        (pairs, []) => char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>().ok(),
        _ => None,
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => Some(std::str::from_utf8(bytes).ok()?.trim_start_matches(BOM).to_owned()),
    }
}

/// Whether this is white space, or an invisible character that comes with pasted text.
pub fn is_blank(each: char) -> bool {
    each.is_whitespace() || matches!(each, BOM | '\u{200b}')
}

/// A value without the blanks around it.
pub fn trim(text: &str) -> &str {
    text.trim_matches(is_blank)
}

/// Prepares JSON or YAML for its parser: no byte order mark, and spaces instead of no-break spaces.
pub fn document(text: &str) -> String {
    text.trim_start_matches(BOM).replace('\u{a0}', " ")
}

/// A boolean in any of YAML's spellings.
pub fn flag(text: &str) -> Option<bool> {
    match trim(text).to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => Some(true),
        "false" | "no" | "n" | "off" => Some(false),
        _ => None,
    }
}
