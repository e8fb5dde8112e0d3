//! Recognises the files that people and file managers leave among the records.
//!
//! Mistaking a damaged manifest for one would let a deletion reclaim its packs. So being unreadable is never
//! enough: whatever these rules do not identify counts as damage.

/// In lower case, like the other lists. Names that start with a dot are not valid backup names anyway.
const SYSTEM_FILES: [&str; 5] = ["thumbs.db", "ehthumbs.db", "ehthumbs_vista.db", "desktop.ini", "cachedir.tag"];
/// The last extension of a document, or its whole name.
const DOCUMENTS: &str = "readme notes todo license md5sums sha256sums txt md rtf log csv json xml yaml yml htm html ini \
                         url sh md5 sha256 tmp pdf png jpg jpeg zip docx xlsx odt lnk";
/// PDF, PNG, JPEG, zip and Windows shortcuts.
const SIGNATURES: [&[u8]; 5] = [b"%PDF-", b"\x89PNG", b"\xff\xd8\xff", b"PK\x03\x04", b"L\0\0\0\x01\x14"];
const COPIES: [&str; 7] = ["bak", "backup", "old", "orig", "copy", "save", "tmp"];

pub(crate) fn is_system_file(name: &str) -> bool {
    SYSTEM_FILES.iter().any(|known| known.eq_ignore_ascii_case(name))
}

fn has_document_name(name: &str) -> bool {
    let extension = name.rsplit('.').next().unwrap_or(name);
    DOCUMENTS.split(' ').any(|known| known.eq_ignore_ascii_case(extension))
}

/// Whether both the name and the start of the content are a document's. Rot does not turn a record into text.
pub(crate) fn is_document(name: &str, start: &[u8]) -> bool {
    if start.is_empty() {
        // A crash can empty a record too, so fewer names count.
        return name.ends_with(".txt") || name.starts_with("README");
    }
    let is_plain = |text: String| text.chars().all(|each| each.is_whitespace() || !each.is_control());
    let is_text = ballast_input::text::decode(start).is_some_and(is_plain);
    has_document_name(name) && (is_text || SIGNATURES.iter().any(|signature| start.starts_with(signature)))
}

/// The record of which `name` would be a copy.
pub(crate) fn original(name: &str) -> Option<&str> {
    let (original, extension) = name.rsplit_once('.')?;
    let is_copy = COPIES.iter().any(|known| known.eq_ignore_ascii_case(extension));
    (is_copy || extension.starts_with("sync-conflict-")).then_some(original)
}

/// Whether any rule can apply. Other objects need not be read.
pub(crate) fn is_candidate(name: &str) -> bool {
    is_system_file(name) || has_document_name(name) || original(name).is_some()
}
