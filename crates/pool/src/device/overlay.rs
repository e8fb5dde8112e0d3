//! A device whose writes stay in memory, for opening a pool without changing it.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use super::Device;
use crate::format::BLOCK;

#[derive(Debug)]
pub(crate) struct Overlay {
    inner: Arc<dyn Device>,
    pages: Mutex<HashMap<u64, Vec<u8>>>,
}

impl Overlay {
    pub(crate) fn new(inner: Arc<dyn Device>) -> Self {
        Self { inner, pages: Mutex::new(HashMap::new()) }
    }
}

impl Device for Overlay {
    fn name(&self) -> String {
        self.inner.name()
    }

    fn len(&self) -> u64 {
        self.inner.len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.inner.read_at(offset, buf)?;
        let pages = self.pages.lock().unwrap_or_else(PoisonError::into_inner);
        let end = offset + buf.len() as u64;
        for page in offset / BLOCK..end.div_ceil(BLOCK) {
            if let Some(bytes) = pages.get(&page) {
                let (from, to) = ((page * BLOCK).max(offset), ((page + 1) * BLOCK).min(end));
                buf[(from - offset) as usize..(to - offset) as usize]
                    .copy_from_slice(&bytes[(from - page * BLOCK) as usize..(to - page * BLOCK) as usize]);
            }
        }
        Ok(())
    }

    fn write_many(&self, writes: &[(u64, &[u8])]) -> io::Result<()> {
        let mut pages = self.pages.lock().unwrap_or_else(PoisonError::into_inner);
        for (offset, bytes) in writes {
            for (at, block) in bytes.chunks(BLOCK as usize).enumerate() {
                pages.insert(offset / BLOCK + at as u64, block.to_vec());
            }
        }
        Ok(())
    }

    fn flush(&self) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self) -> io::Result<bool> {
        self.inner.lock()
    }

    fn unlock(&self) -> io::Result<()> {
        self.inner.unlock()
    }
}
