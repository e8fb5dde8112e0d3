//! The next tree: the last one and sorted changes, merged in one pass from left to right.
//!
//! A node with a change below it is taken apart, and its entries queue up on their level. Nodes are made from the front of a queue, and queue up
//! one level higher; so does a node without a change, as it is, once the queues below it are emptied. There are no splits and no joins: neighbours
//! that change together are packed together, and a queue too short for a node takes the next one apart.
//!
//! Invariants: what waits on a level comes before what waits on lower ones. A queue holds no more than two nodes and an entry, so a commit of any
//! size needs little memory. Nodes are at least a quarter full, but for the last one of a level.

use std::sync::Arc;

use super::Change;
use super::room::has_ditto;
use super::tree::{Tree, malformed};
use super::writer::{Role, Writer};
use crate::error::{PoolError, Result};
use crate::format::tree::{Counts, Entry, MAX_INLINE, MAX_KEY, NODE_ROOM, Node, Page, Paged};

/// Fewer bytes of entries than this look for company.
const FEW: usize = NODE_ROOM / 2;

/// Makes the changes, of which the last one for a key counts; returns the new root.
pub(super) fn merge(
    tree: &Tree<'_>,
    writer: &mut Writer,
    counts: &mut Counts,
    mut changes: Vec<Change>,
) -> Result<Option<Page>> {
    changes.reverse();
    changes.sort_by(|a, b| a.key().cmp(b.key()));
    changes.dedup_by(|a, b| a.key() == b.key());
    let mut merge = Merge { tree, writer, counts, queues: Vec::new() };
    match tree.root {
        Some(root) => merge.take_apart(root, None, &changes)?,
        None => changes.iter().try_for_each(|change| merge.add(change))?,
    }
    merge.finish()
}

pub(super) fn copies(pages: &[Page]) -> u64 {
    pages.iter().flat_map(Page::copies).count() as u64
}

struct Merge<'a> {
    tree: &'a Tree<'a>,
    writer: &'a mut Writer,
    counts: &'a mut Counts,
    /// Encoded entries, by level.
    queues: Vec<Vec<u8>>,
}

impl Merge<'_> {
    fn take_apart(&mut self, page: Page, parent: Option<&Node>, changes: &[Change]) -> Result<()> {
        let node = self.tree.node(page, parent)?;
        self.writer.retire(page);
        self.counts.nodes -= copies(&[page]);
        if node.level() == 0 { self.values(&node, changes) } else { self.children(&node, changes) }
    }

    fn values(&mut self, node: &Node, changes: &[Change]) -> Result<()> {
        let mut changes = changes.iter().peekable();
        for entry in node.entries_from(0) {
            while let Some(change) = changes.next_if(|change| change.key() < entry.key) {
                self.add(change)?;
            }
            if changes.peek().is_some_and(|change| change.key() == entry.key) {
                self.remove(entry)?;
            } else {
                self.push(0, entry)?;
            }
        }
        changes.try_for_each(|change| self.add(change))
    }

    fn children(&mut self, node: &Node, mut changes: &[Change]) -> Result<()> {
        for (nth, entry) in node.entries_from(0).enumerate() {
            let next = node.entry(nth + 1);
            let own = changes.partition_point(|change| next.is_none_or(|next| change.key() < next.key));
            if own == 0 && self.empty_below(node.level())? {
                self.push(node.level(), entry)?;
            } else {
                self.take_apart(entry.child().ok_or_else(malformed)?, Some(node), &changes[..own])?;
            }
            changes = &changes[own..];
        }
        Ok(())
    }

    fn remove(&mut self, entry: Entry<'_>) -> Result<()> {
        let pages = self.tree.pages_of_value(entry)?;
        self.counts.values -= copies(&pages);
        self.counts.entries -= entry.len() as u64;
        pages.into_iter().for_each(|page| self.writer.retire(page));
        Ok(())
    }

    fn add(&mut self, change: &Change) -> Result<()> {
        self.writer.rest();
        let (key, Some(mut body)) = (change.key(), change.value()) else { return Ok(()) };
        if key.len() > MAX_KEY {
            return Err(PoolError::invalid(format!("a key of {} bytes", key.len())));
        }
        let is_paged = body.len() > MAX_INLINE;
        if is_paged {
            let is_vital = has_ditto(key, self.counts.values, self.writer.total);
            let (role, mut pages) = (if is_vital { Role::Vital } else { Role::Value }, Vec::new());
            body = self.writer.put_paged(&body, role, &mut pages)?.encode().into();
            self.counts.values += copies(&pages);
        }
        let entry = Entry { key, is_paged, body: &body };
        self.counts.entries += entry.len() as u64;
        self.push(0, entry)
    }

    fn queue(&mut self, level: u8) -> &mut Vec<u8> {
        let level = usize::from(level);
        if level >= self.queues.len() {
            self.queues.resize(level + 1, Vec::new());
        }
        &mut self.queues[level]
    }

    fn push(&mut self, level: u8, entry: Entry<'_>) -> Result<()> {
        entry.put(self.queue(level));
        // One node's worth stays behind, to be shared with whatever comes last.
        if self.queue(level).len() > 2 * NODE_ROOM { self.make_node(level, NODE_ROOM) } else { Ok(()) }
    }

    /// Empties the queues below a level; `false`: one has too little for a node.
    fn empty_below(&mut self, level: u8) -> Result<bool> {
        for below in 0..level {
            if (1..FEW).contains(&self.queue(below).len()) {
                return Ok(false);
            }
            self.empty(below)?;
        }
        Ok(true)
    }

    /// Makes nodes of about the same size.
    fn empty(&mut self, level: u8) -> Result<()> {
        while let bytes @ 1.. = self.queue(level).len() {
            self.make_node(level, bytes / bytes.div_ceil(NODE_ROOM))?;
        }
        Ok(())
    }

    /// Makes a node of as near to so many bytes as the entries at the front of a queue allow.
    fn make_node(&mut self, level: u8, wanted: usize) -> Result<()> {
        let (queue, mut count, mut end) = (self.queue(level), 0, 0);
        while let Some(len) = Entry::first_of(&queue[end..]).map(|entry| entry.len())
            && end + len <= NODE_ROOM
            && end + len / 2 <= wanted
        {
            count += 1;
            end += len;
        }
        let bytes = Node::encode(level, count, queue.drain(..end).as_slice());
        let page = self.writer.put(&bytes, Role::Vital)?;
        self.counts.nodes += copies(&[page]);
        let node = Arc::new(Node::decode(bytes).ok_or_else(malformed)?);
        self.tree.nodes.insert(page, Arc::clone(&node));
        let key = node.entry(0).ok_or_else(malformed)?.key;
        self.push(level + 1, Entry { key, is_paged: true, body: &Paged::whole(vec![page]).encode() })
    }

    /// Empties the queues from below, until all that is left is one node.
    fn finish(mut self) -> Result<Option<Page>> {
        let mut level = 0;
        while let Some((queue, above)) = self.queues.get(usize::from(level)..).and_then(<[_]>::split_first) {
            let only = Entry::first_of(queue).filter(|entry| entry.len() == queue.len());
            if let Some(root) = only.filter(|_| level > 0 && above.iter().all(Vec::is_empty)) {
                return root.child().ok_or_else(malformed).map(Some);
            }
            self.empty(level)?;
            level += 1;
        }
        Ok(None)
    }
}
