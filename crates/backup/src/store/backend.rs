//! What a repository needs from a bucket or a directory.

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// The content of an object, in pieces.
#[derive(Clone, Debug, Default)]
pub(crate) struct Payload(pub(crate) Vec<Bytes>);

impl Payload {
    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }
}

impl<T: Into<Bytes>> From<T> for Payload {
    fn from(bytes: T) -> Self {
        Self(vec![bytes.into()])
    }
}

/// An object or a folder in a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Entry {
    /// Its path without the listed folder.
    pub(crate) name: String,
    pub(crate) size: u64,
    /// By the store's clock.
    pub(crate) modified_ms: i64,
    /// The ETag or its equivalent, if the store has one.
    pub(crate) tag: String,
}

impl Entry {
    /// Changes when the object is replaced.
    pub(crate) fn version(&self) -> String {
        format!("{} {} {:.64}", self.size, self.modified_ms, self.tag)
    }
}

/// What a listing returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listed {
    /// All objects below the folder.
    Objects,
    /// The folders directly in it.
    Folders,
}

/// Where the next page of a listing starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cursor {
    Token(String),
    /// After this key.
    Marker(String),
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Page {
    pub(crate) entries: Vec<Entry>,
    /// `None` only if the listing is known to be complete.
    pub(crate) next: Option<Cursor>,
}

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Missing,
    NoBucket,
    Denied,
    Full,
    /// No connection could be made.
    Unreachable,
    /// The server is failing, or the connection broke.
    Unavailable,
    /// The server asks for fewer requests.
    Throttled,
    /// The file system reports a bad sector or a wrong checksum.
    Media,
    /// The server does not accept something in the request, such as a header.
    BadRequest,
    /// The condition of a write does not hold.
    Exists,
    /// A range starts beyond the end of the object.
    OutOfRange,
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub(crate) struct Failure {
    pub(crate) cause: Cause,
    pub(crate) reason: String,
}

impl Cause {
    pub(crate) fn because(self, reason: impl ToString) -> Failure {
        Failure { cause: self, reason: reason.to_string() }
    }
}

pub(crate) type Reply<'a, T> = BoxFuture<'a, Result<T, Failure>>;

/// Each method makes one attempt. All of them may be repeated.
pub(crate) trait Backend: Send + Sync {
    /// Reads up to `len` bytes at `offset`, and returns them with the object's size. Without an offset,
    /// it reads from the start, and the size may be any lower bound that exceeds `len`.
    fn get<'a>(&'a self, path: &'a str, offset: Option<u64>, len: usize) -> Reply<'a, (Bytes, u64)>;

    /// Writes atomically and durably. `if_absent` asks for [`Cause::Exists`] instead of an overwrite,
    /// which a store may ignore.
    fn put<'a>(&'a self, path: &'a str, payload: &'a Payload, if_absent: bool) -> Reply<'a, ()>;

    fn delete<'a>(&'a self, path: &'a str) -> Reply<'a, ()>;

    fn list<'a>(&'a self, folder: &'a str, what: Listed, cursor: Option<&'a Cursor>) -> Reply<'a, Page>;

    /// Makes the deletions and renames in `folder` durable, also those of a process that was killed.
    fn sync<'a>(&'a self, _folder: &'a str) -> Reply<'a, ()> {
        Box::pin(async { Ok(()) })
    }

    /// Removes what killed writers left in `folder` and listings hide. Nothing may be writing there.
    fn remove_temporary_files<'a>(&'a self, _folder: &'a str) -> Reply<'a, ()> {
        Box::pin(async { Ok(()) })
    }

    /// The free space, if the store tells.
    fn free_bytes(&self) -> Reply<'_, Option<u64>> {
        Box::pin(async { Ok(None) })
    }

    /// Whether writes can succeed while the repository is absent, as in the mount point of a share.
    fn may_be_unmounted(&self) -> bool {
        false
    }

    /// Whether a response has shown that deleted objects keep their space.
    fn keeps_versions(&self) -> bool {
        false
    }
}
