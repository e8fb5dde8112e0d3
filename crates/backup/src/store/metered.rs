//! Counts the traffic of a backend.

use std::sync::Arc;

use bytes::Bytes;

use super::backend::{Backend, Cursor, Listed, Page, Payload, Reply};
use crate::traffic::Meter;

pub(super) struct Metered {
    pub(super) backend: Box<dyn Backend>,
    pub(super) meter: Arc<Meter>,
}

impl Backend for Metered {
    fn get<'a>(&'a self, path: &'a str, offset: Option<u64>, len: usize) -> Reply<'a, (Bytes, u64)> {
        self.meter.count(|traffic| traffic.gets += 1);
        Box::pin(async move {
            let (bytes, size) = self.backend.get(path, offset, len).await?;
            self.meter.count(|traffic| traffic.downloaded_bytes += bytes.len() as u64);
            Ok((bytes, size))
        })
    }

    fn put<'a>(&'a self, path: &'a str, payload: &'a Payload, if_absent: bool) -> Reply<'a, ()> {
        self.meter.count(|traffic| traffic.puts += 1);
        Box::pin(async move {
            self.backend.put(path, payload, if_absent).await?;
            self.meter.count(|traffic| traffic.uploaded_bytes += payload.len() as u64);
            Ok(())
        })
    }

    fn delete<'a>(&'a self, path: &'a str) -> Reply<'a, ()> {
        self.meter.count(|traffic| traffic.deletes += 1);
        self.backend.delete(path)
    }

    fn list<'a>(&'a self, folder: &'a str, what: Listed, cursor: Option<&'a Cursor>) -> Reply<'a, Page> {
        self.meter.count(|traffic| traffic.lists += 1);
        self.backend.list(folder, what, cursor)
    }

    fn sync<'a>(&'a self, folder: &'a str) -> Reply<'a, ()> {
        self.backend.sync(folder)
    }

    fn remove_temporary_files<'a>(&'a self, folder: &'a str) -> Reply<'a, ()> {
        self.backend.remove_temporary_files(folder)
    }

    fn free_bytes(&self) -> Reply<'_, Option<u64>> {
        self.backend.free_bytes()
    }

    fn may_be_unmounted(&self) -> bool {
        self.backend.may_be_unmounted()
    }

    fn keeps_versions(&self) -> bool {
        self.backend.keeps_versions()
    }
}
