//! A repository in an S3 bucket. It adapts to what the server needs, and relies on no optional feature.

mod address;
mod client;
pub(crate) mod documents;
pub(crate) mod keys;

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use data_encoding::BASE64;
use http::header::{CONTENT_RANGE, IF_NONE_MATCH, RANGE};
use http::{Method, StatusCode};
use md5::{Digest as _, Md5};

use self::address::Address;
use self::client::{Client, MAX_ERROR_DOCUMENT, Request};
use super::backend::{Backend, Cause, Cursor, Failure, Listed, Page, Payload, Reply};
use crate::error::Result;
use crate::settings::{Settings, Tuning};

/// A page of 1000 keys of the greatest length is smaller.
const MAX_LISTING: usize = 16 << 20;

pub(super) struct S3 {
    address: Address,
    client: Client,
    /// Learnt from the server. A bucket with Object Lock needs `Content-MD5`, which is too slow to send to all.
    needs_md5: AtomicBool,
    refuses_conditions: AtomicBool,
    keeps_versions: AtomicBool,
}

impl S3 {
    pub(super) fn new(settings: &Settings, tuning: &Tuning, bucket: &str, prefix: &str) -> Result<Self> {
        let region = address::region(settings)?;
        let address = Address::new(settings, &region, bucket, prefix)?;
        Ok(Self {
            client: Client::new(settings, region, address.is_tls(), tuning.stall_timeout)?,
            address,
            needs_md5: AtomicBool::new(false),
            refuses_conditions: AtomicBool::new(false),
            keeps_versions: AtomicBool::new(false),
        })
    }

    async fn read(&self, path: &str, offset: Option<u64>, len: usize) -> Result<(Bytes, u64), Failure> {
        let mut request = Request::new(Method::GET, self.address.object(path));
        let Some(offset) = offset else {
            let bytes = self.client.body(self.client.send(request).await?, 0, len + 1).await?;
            documents::check_content(StatusCode::OK, &bytes)?;
            return Ok((bytes.clone(), bytes.len() as u64));
        };
        request.headers.push((RANGE.as_str(), format!("bytes={offset}-{}", offset + len as u64 - 1)));
        let response = self.client.send(request).await?;
        // A server or proxy may ignore the range, and send the whole object.
        let extent = match response.status() {
            StatusCode::PARTIAL_CONTENT => {
                response.headers().get(CONTENT_RANGE).and_then(|range| documents::content_range(range.to_str().ok()?))
            }
            _ => response.content_length().map(|size| (0, size)),
        };
        let Some((start, size)) = extent.filter(|(start, _)| *start <= offset) else {
            return Err(Cause::Other.because("the response does not have the requested range"));
        };
        let bytes = match response.status() {
            status if status != StatusCode::PARTIAL_CONTENT && size <= MAX_ERROR_DOCUMENT as u64 => {
                let whole = self.client.body(response, 0, MAX_ERROR_DOCUMENT).await?;
                documents::check_content(status, &whole)?;
                let rest = whole.slice(offset.min(whole.len() as u64) as usize..);
                rest.slice(..len.min(rest.len()))
            }
            _ => self.client.body(response, offset - start, len).await?,
        };
        // A short response is not a short object, so the read is repeated.
        if bytes.len() as u64 != size.saturating_sub(offset).min(len as u64) {
            return Err(Cause::Unavailable.because("incomplete response"));
        }
        Ok((bytes, size))
    }

    /// After a refusal, tries the other combinations of optional headers, and remembers the one that works.
    async fn write(&self, path: &str, payload: &Payload, if_absent: bool) -> Result<(), Failure> {
        let condition = if_absent && !self.refuses_conditions.load(Ordering::Relaxed);
        let md5 = self.needs_md5.load(Ordering::Relaxed);
        let mut variants = vec![(condition, md5), (false, md5), (condition, true), (false, true)];
        variants.dedup();
        variants.truncate(if md5 { 1 + usize::from(condition) } else { variants.len() });
        let mut result = Ok(());
        for (with_condition, with_md5) in variants {
            result = self.write_with(path, payload, with_condition, with_md5).await;
            match &result {
                Err(Failure { cause: Cause::BadRequest, .. }) => continue,
                Ok(()) => {
                    self.needs_md5.fetch_or(with_md5, Ordering::Relaxed);
                    self.refuses_conditions.fetch_or(condition && !with_condition, Ordering::Relaxed);
                }
                Err(_) => {}
            }
            break;
        }
        result
    }

    async fn write_with(&self, path: &str, payload: &Payload, condition: bool, md5: bool) -> Result<(), Failure> {
        let (mut request, payload) = (Request::new(Method::PUT, self.address.object(path)), payload.clone());
        request.headers.extend(condition.then(|| (IF_NONE_MATCH.as_str(), String::from("*"))));
        let hashed = tokio::task::spawn_blocking(move || {
            if md5 {
                let digest = payload.0.iter().fold(Md5::new(), Md5::chain_update).finalize();
                request.headers.push(("content-md5", BASE64.encode(&digest)));
            }
            request.with_body(payload)
        });
        self.client.change(hashed.await.map_err(|error| Cause::Other.because(error))?).await.map(drop)
    }

    async fn remove(&self, path: &str) -> Result<(), Failure> {
        let headers = self.client.change(Request::new(Method::DELETE, self.address.object(path))).await?;
        let is_marker = headers.get("x-amz-delete-marker").is_some_and(|value| value == "true");
        // With versioning suspended, the marker replaces the object.
        let replaces = headers.get("x-amz-version-id").is_some_and(|value| value == "null");
        self.keeps_versions.fetch_or(is_marker && !replaces, Ordering::Relaxed);
        Ok(())
    }

    async fn page(&self, folder: &str, what: Listed, cursor: Option<&Cursor>) -> Result<Page, Failure> {
        let prefix = self.address.key(&format!("{folder}/"));
        let mut query = vec![("prefix", prefix.as_str())];
        query.extend((what == Listed::Folders).then_some(("delimiter", "/")));
        match cursor {
            None => query.push(("list-type", "2")),
            Some(Cursor::Token(token)) => query.extend([("list-type", "2"), ("continuation-token", token)]),
            Some(Cursor::Marker(key)) => query.push(("marker", key)),
        }
        let response = self.client.send(Request::new(Method::GET, self.address.listing(&query))).await?;
        documents::page(&self.client.body(response, 0, MAX_LISTING).await?, &prefix, what, cursor)
    }
}

impl Backend for S3 {
    fn get<'a>(&'a self, path: &'a str, offset: Option<u64>, len: usize) -> Reply<'a, (Bytes, u64)> {
        Box::pin(self.read(path, offset, len))
    }

    fn put<'a>(&'a self, path: &'a str, payload: &'a Payload, if_absent: bool) -> Reply<'a, ()> {
        Box::pin(self.write(path, payload, if_absent))
    }

    fn delete<'a>(&'a self, path: &'a str) -> Reply<'a, ()> {
        Box::pin(self.remove(path))
    }

    fn list<'a>(&'a self, folder: &'a str, what: Listed, cursor: Option<&'a Cursor>) -> Reply<'a, Page> {
        Box::pin(self.page(folder, what, cursor))
    }

    fn keeps_versions(&self) -> bool {
        self.keeps_versions.load(Ordering::Relaxed)
    }
}
