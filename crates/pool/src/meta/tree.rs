//! Reads one state of the tree.
//!
//! Large values have their own pages, so the nodes for the map of one TiB take 13 MiB and stay in
//! memory. Loading a map leaf takes one read.

use std::ops::ControlFlow;
use std::sync::Arc;

use ballast_api::BLOCK_SIZE;

use super::pages::Pages;
use super::{MetaRead, Pair};
use crate::error::{PoolError, Result};
use crate::format::tree::{Entry, Node, Page, Paged};

/// The cache of recently used nodes.
pub(super) type Nodes = quick_cache::sync::Cache<Page, Arc<Node>>;

/// An item that a walk visits.
pub(super) enum Step<'a> {
    /// A node, before it is read.
    Node(Page),
    Entry(Entry<'a>),
}

/// The callback of a walk.
pub(super) type Visitor<'a> = dyn FnMut(Step<'_>) -> Result<ControlFlow<()>> + 'a;

/// One state of the tree. Its creator must keep its pages from being reused.
pub(super) struct Tree<'a> {
    pub(super) pages: &'a Pages,
    pub(super) nodes: &'a Nodes,
    pub(super) root: Option<Page>,
    /// If `false`, a read that would block on a device fails.
    pub(super) may_wait: bool,
}

/// The error for a node that has a valid checksum but invalid contents.
pub(super) fn malformed() -> PoolError {
    PoolError::Meta { why: String::from("a node of its tree is malformed") }
}

impl Tree<'_> {
    /// Reads these pages. Returns `None` if one is damaged.
    pub(super) fn bytes(&self, paged: &Paged) -> Result<Option<Vec<u8>>> {
        let (mut bytes, mut is_intact) = (vec![0; paged.pages.len() * BLOCK_SIZE], true);
        for (page, out) in paged.pages.iter().zip(bytes.as_chunks_mut::<BLOCK_SIZE>().0) {
            is_intact &= if self.may_wait { self.pages.read(page, out)? } else { self.pages.try_read(page, out) };
        }
        if !is_intact && !self.may_wait {
            return Err(PoolError::Meta { why: String::from("a page is not in memory") });
        }
        bytes.truncate(paged.len);
        Ok(is_intact.then_some(bytes))
    }

    /// Follows indirect page lists, and adds their own pages to `lists`. Returns `None` if one is
    /// damaged.
    pub(super) fn resolve(&self, mut paged: Paged, lists: &mut Vec<Page>) -> Result<Option<Paged>> {
        while paged.is_list {
            lists.extend(&paged.pages);
            let Some(list) = self.bytes(&paged)? else { return Ok(None) };
            paged = Paged::decode(&list).filter(|listed| listed.len > paged.len).ok_or_else(malformed)?;
        }
        Ok(Some(paged))
    }

    /// All pages of `paged`, except those that a damaged list points to.
    pub(super) fn pages_of(&self, paged: Paged) -> Result<Vec<Page>> {
        let mut pages = Vec::new();
        let listed = self.resolve(paged, &mut pages)?;
        pages.extend(listed.unwrap_or_default().pages);
        Ok(pages)
    }

    /// All pages of an entry's value.
    pub(super) fn pages_of_value(&self, entry: Entry<'_>) -> Result<Vec<Page>> {
        if entry.is_paged { self.pages_of(Paged::decode(entry.body).ok_or_else(malformed)?) } else { Ok(Vec::new()) }
    }

    /// A damaged value reads as empty; see [`MetaRead`].
    fn value(&self, entry: Entry<'_>) -> Result<Vec<u8>> {
        if !entry.is_paged {
            return Ok(entry.body.into());
        }
        let paged = self.resolve(Paged::decode(entry.body).ok_or_else(malformed)?, &mut Vec::new())?;
        Ok(self.bytes(&paged.unwrap_or_default())?.unwrap_or_default())
    }

    /// Loads a node and checks its level against `parent`, which is `None` for the root.
    pub(super) fn node(&self, page: Page, parent: Option<&Node>) -> Result<Arc<Node>> {
        let node = match self.nodes.get(&page) {
            Some(node) => node,
            None => {
                let lost = || PoolError::Meta { why: format!("no copy of the node in page {} is good", page.number) };
                let bytes = self.bytes(&Paged::whole(vec![page]))?.ok_or_else(lost)?;
                let node = Arc::new(Node::decode(bytes).ok_or_else(malformed)?);
                self.nodes.insert(page, Arc::clone(&node));
                node
            }
        };
        let fits = parent.is_none_or(|parent| parent.level().checked_sub(1) == Some(node.level()));
        if fits { Ok(node) } else { Err(malformed()) }
    }

    /// Calls `visit` with the last entry for whose key `is_before` is true.
    fn floor<T>(
        &self,
        is_before: impl Fn(&[u8]) -> bool,
        visit: impl FnOnce(Entry<'_>) -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        let Some(root) = self.root else { return Ok(None) };
        let mut node = self.node(root, None)?;
        loop {
            let Some(entry) = node.rank(&is_before).checked_sub(1).and_then(|nth| node.entry(nth)) else {
                return Ok(None);
            };
            if node.level() == 0 {
                return visit(entry);
            }
            node = self.node(entry.child().ok_or_else(malformed)?, Some(&node))?;
        }
    }

    /// Visits the entries from key `from` on, in order, and the nodes that lead to them.
    pub(super) fn walk(&self, from: &[u8], visit: &mut Visitor<'_>) -> Result<()> {
        self.root.map_or(Ok(()), |root| self.walk_node(root, None, from, visit).map(drop))
    }

    /// Returns `false` if the visitor stopped the walk.
    fn walk_node(&self, page: Page, parent: Option<&Node>, from: &[u8], visit: &mut Visitor<'_>) -> Result<bool> {
        if visit(Step::Node(page))?.is_break() {
            return Ok(false);
        }
        let node = self.node(page, parent)?;
        let first = match node.level() {
            0 => node.rank(|key| key < from),
            _ => node.rank(|key| key <= from).saturating_sub(1),
        };
        for entry in node.entries_from(first) {
            let should_continue = match node.level() {
                0 => visit(Step::Entry(entry))?.is_continue(),
                _ => self.walk_node(entry.child().ok_or_else(malformed)?, Some(&node), from, visit)?,
            };
            if !should_continue {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn first<T>(&self, from: &[u8], to: &[u8], limit: usize, of: impl Fn(Entry<'_>) -> Result<T>) -> Result<Vec<T>> {
        let mut found = Vec::new();
        self.walk(from, &mut |step| {
            match step {
                _ if found.len() == limit => return Ok(ControlFlow::Break(())),
                Step::Entry(entry) if entry.key >= to => return Ok(ControlFlow::Break(())),
                Step::Entry(entry) => found.push(of(entry)?),
                Step::Node(_) => {}
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(found)
    }

    fn pair(&self, entry: Entry<'_>) -> Result<Pair> {
        Ok((entry.key.to_vec(), self.value(entry)?))
    }
}

impl MetaRead for Tree<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.floor(|other| other <= key, |entry| (entry.key == key).then(|| self.value(entry)).transpose())
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Pair>> {
        self.first(from, to, limit, |entry| self.pair(entry))
    }

    fn last(&self, from: &[u8], to: &[u8]) -> Result<Option<Pair>> {
        self.floor(|key| key < to, |entry| (entry.key >= from).then(|| self.pair(entry)).transpose())
    }

    fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Vec<u8>>> {
        self.first(from, to, limit, |entry| Ok(entry.key.to_vec()))
    }

    fn read_consistent(&self, read: &mut dyn FnMut(&dyn MetaRead) -> Result<()>) -> Result<()> {
        read(self)
    }
}
