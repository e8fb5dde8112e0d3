//! Interprets a server's listings and errors, without I/O.

use http::StatusCode;
use quick_xml::Reader;
use quick_xml::events::Event;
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

/// The name of the root element, if the body is XML or HTML.
fn root(body: &[u8]) -> Option<String> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body).trim_ascii_start();
    let mut reader = Reader::from_reader(body);
    loop {
        match reader.read_event().ok()? {
            Event::Start(tag) | Event::Empty(tag) => {
                return Some(tag.local_name().as_ref().to_ascii_lowercase());
            }
            Event::Decl(_) | Event::DocType(_) | Event::Comment(_) => {}
            Event::Text(text) if text.trim_ascii().is_empty() => {}
            _ => return None,
        }
    }
}

/// Fails if the body of a successful response is an error or a web page. No object of a repository is either.
pub(crate) fn check_content(status: StatusCode, body: &[u8]) -> Result<(), Failure> {
    match root(body).as_deref() {
        Some("error") => Err(failure(status, body)),
        Some("html") => Err(foreign(status)),
        _ => Ok(()),
    }
}

/// Fails unless the body of a successful response to a write or deletion confirms it. A server may send the
/// status before it knows the outcome, and a proxy may respond in its place.
pub(crate) fn check_acknowledgement(status: StatusCode, body: &[u8]) -> Result<(), Failure> {
    check_content(status, body)?;
    let is_receipt = |root: String| root.starts_with("putobject") || root.starts_with("delete");
    if body.trim_ascii().is_empty() || root(body).is_some_and(is_receipt) { Ok(()) } else { Err(foreign(status)) }
}

fn foreign(status: StatusCode) -> Failure {
    Cause::Other
        .because(format!("HTTP {status} is not a response of an object store; check the endpoint and the proxy"))
}

/// Classifies an error response. Google Cloud Storage and Azure send the same kind of document as S3.
pub(crate) fn failure(status: StatusCode, document: &[u8]) -> Failure {
    let ErrorDocument { code, message } = quick_xml::de::from_reader(document).unwrap_or_default();
    let cause = match (status.as_u16(), code.as_str()) {
        (_, "NoSuchBucket" | "ContainerNotFound") => Cause::NoBucket,
        (507, _) | (_, "QuotaExceeded" | "XMinioStorageFull" | "XMinioAdminBucketQuotaExceeded") => Cause::Full,
        // The request was damaged or delayed on its way.
        (_, "RequestTimeout" | "IncompleteBody" | "BadDigest" | "XAmzContentSHA256Mismatch") => Cause::Unavailable,
        (404, "NoSuchKey" | "NoSuchObject" | "NotFound" | "BlobNotFound") => Cause::Missing,
        // A proxy without a route sends this for objects that exist.
        (404, "") => return foreign(status),
        (401 | 403, _) | (200..300, "AccessDenied") => Cause::Denied,
        (304 | 412, _) | (409, "BlobAlreadyExists") => Cause::Exists,
        (416, _) => Cause::OutOfRange,
        (400 | 405 | 501, _) => Cause::BadRequest,
        // MinIO's `SlowDownRead` is no throttling: it reports an object that it cannot reconstruct.
        (429, _) | (_, "SlowDown" | "ServerBusy") => Cause::Throttled,
        (200..300 | 408 | 409 | 500.., _) => Cause::Unavailable,
        _ => Cause::Other,
    };
    let hint = if status.is_redirection() { "; check the region, the endpoint and the addressing style" } else { "" };
    match code.is_empty() {
        true => cause.because(format!("HTTP {status}{hint}")),
        false => cause.because(format!("{code}: {message}{hint}")),
    }
}
