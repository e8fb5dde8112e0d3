//! Interprets a server's listings and errors, without I/O.

use http::StatusCode;
use serde::Deserialize;

use crate::store::backend::{Cause, Cursor, Entry, Failure, Listed, Page};

/// The default and the greatest number of keys on a page.
const FULL_PAGE: usize = 1000;

/// The root element must be checked: a proxy's HTML page would otherwise be an empty listing.
#[derive(Deserialize)]
enum Root {
    ListBucketResult(Listing),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listing {
    #[serde(default)]
    contents: Vec<Object>,
    #[serde(default)]
    common_prefixes: Vec<Folder>,
    is_truncated: Option<bool>,
    next_continuation_token: Option<String>,
    next_marker: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Object {
    key: String,
    size: u64,
    last_modified: String,
    #[serde(default, rename = "ETag")]
    tag: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Folder {
    prefix: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ErrorDocument {
    code: String,
    message: String,
}

/// One page of the listing of `prefix`, which was requested at `cursor`. Unless the server says that the
/// listing is complete, it continues with a token or else with a marker, as in `ListObjects` version 1.
pub(crate) fn page(document: &[u8], prefix: &str, what: Listed, cursor: Option<&Cursor>) -> Result<Page, Failure> {
    let invalid = |why: &dyn std::fmt::Display| Cause::Other.because(format!("invalid listing: {why}"));
    let Root::ListBucketResult(listing) = quick_xml::de::from_reader(document).map_err(|error| invalid(&error))?;
    let objects = listing.contents.iter().map(|object| &object.key);
    let keys = objects.chain(listing.common_prefixes.iter().map(|folder| &folder.prefix));
    if keys.clone().any(|key| !key.starts_with(prefix)) {
        return Err(invalid(&"it has keys from outside the prefix"));
    }
    let may_go_on = listing.is_truncated.unwrap_or(keys.clone().next().is_some()) || keys.clone().count() >= FULL_PAGE;
    let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let next = match given(&listing.next_continuation_token) {
        Some(token) => Some(Cursor::Token(token)),
        None if may_go_on => keys.clone().max().cloned().or_else(|| given(&listing.next_marker)).map(Cursor::Marker),
        None => None,
    };
    let goes_back = matches!(cursor, Some(Cursor::Marker(marker)) if keys.clone().any(|key| key < marker));
    if goes_back || (may_go_on && next.is_none()) || (next.is_some() && next.as_ref() == cursor) {
        return Err(Cause::Other.because("the server truncates the listing and does not continue it"));
    }

    let name = |key: &str| key[prefix.len()..].to_owned();
    let folder = |folder: Folder| Entry { name: name(&folder.prefix).replace('/', ""), ..Entry::default() };
    let object = |object: Object| {
        let modified: jiff::Timestamp = object.last_modified.parse().map_err(|error| invalid(&error))?;
        Ok(Entry {
            name: name(&object.key),
            size: object.size,
            modified_ms: modified.as_millisecond(),
            tag: object.tag,
        })
    };
    // Some servers repeat the marker itself.
    let is_new = |key: &String| !matches!(cursor, Some(Cursor::Marker(marker)) if marker == key);
    let entries = match what {
        Listed::Folders => {
            listing.common_prefixes.into_iter().filter(|each| is_new(&each.prefix)).map(folder).collect()
        }
        Listed::Objects => {
            listing.contents.into_iter().filter(|each| is_new(&each.key)).map(object).collect::<Result<_, _>>()?
        }
    };
    Ok(Page { entries, next })
}

/// The first byte and the object's size, from `bytes FIRST-LAST/SIZE`.
pub(crate) fn content_range(header: &str) -> Option<(u64, u64)> {
    let (range, size) = header.trim().strip_prefix("bytes ")?.split_once('/')?;
    Some((range.split_once('-')?.0.parse().ok()?, size.parse().ok()?))
}

/// Classifies a response that is not a success.
pub(crate) fn failure(status: StatusCode, document: &[u8]) -> Failure {
    let ErrorDocument { code, message } = quick_xml::de::from_reader(document).unwrap_or_default();
    let cause = match (status.as_u16(), code.as_str()) {
        (_, "NoSuchBucket") => Cause::NoBucket,
        (507, _) | (_, "QuotaExceeded" | "XMinioStorageFull" | "XMinioAdminBucketQuotaExceeded") => Cause::Full,
        // The request was damaged or delayed on its way.
        (_, "RequestTimeout" | "IncompleteBody" | "BadDigest" | "XAmzContentSHA256Mismatch") => Cause::Unavailable,
        (404, _) => Cause::Missing,
        (401 | 403, _) => Cause::Denied,
        (304 | 412, _) => Cause::Exists,
        (416, _) => Cause::OutOfRange,
        (400 | 405 | 501, _) => Cause::BadRequest,
        // MinIO's `SlowDownRead` is no throttling: it reports an object that it cannot reconstruct.
        (429, _) | (_, "SlowDown") => Cause::Throttled,
        (408 | 409 | 500.., _) => Cause::Unavailable,
        _ => Cause::Other,
    };
    let hint = if status.is_redirection() { "; check the region, the endpoint and the addressing style" } else { "" };
    match code.is_empty() {
        true => cause.because(format!("HTTP {status}{hint}")),
        false => cause.because(format!("{code}: {message}{hint}")),
    }
}
