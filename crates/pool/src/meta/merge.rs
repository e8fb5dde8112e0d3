//! Builds the next tree by merging sorted changes into the current one, in one pass from left to
//! right.
//!
//! A node with a change below it is unpacked, and its entries join the queue of their level. New
//! nodes are built from the front of a queue, and join the queue one level up. An unchanged node
//! joins that queue as it is, once the queues below are drained. There are no splits or joins:
//! neighbours that change together are packed together, and a queue that is too short for a node
//! unpacks the next one.
//!
//! Invariants:
//!
//! * Entries queued on a level precede those queued on lower levels.
//! * A queue holds at most two nodes and one entry, so a commit of any size needs little memory.
//! * Every node except the last of its level is at least a quarter full.

use std::sync::Arc;

use super::Change;
use super::capacity::has_ditto;
use super::tree::{Tree, malformed};
use super::writer::{Role, Writer};
use crate::error::{PoolError, Result};
use crate::format::tree::{Counts, Entry, MAX_INLINE, MAX_KEY, NODE_CAPACITY, Node, Page, Paged};

/// A queue with fewer bytes than this is merged with the next node.
const MIN_NODE_BYTES: usize = NODE_CAPACITY / 2;

/// Applies the changes and returns the new root. The last change to a key wins.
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
        Some(root) => merge.unpack(root, None, &changes)?,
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
    fn unpack(&mut self, page: Page, parent: Option<&Node>, changes: &[Change]) -> Result<()> {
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
            if own == 0 && self.drain_below(node.level())? {
                self.push(node.level(), entry)?;
            } else {
                self.unpack(entry.child().ok_or_else(malformed)?, Some(node), &changes[..own])?;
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
        self.writer.pause();
        let (key, Some(mut body)) = (change.key(), change.value()) else { return Ok(()) };
        if key.len() > MAX_KEY {
            return Err(PoolError::invalid(format!("a key of {} bytes", key.len())));
        }
        let is_paged = body.len() > MAX_INLINE;
        if is_paged {
            let needs_ditto = has_ditto(key, self.counts.values, self.writer.total);
            let (role, mut pages) = (if needs_ditto { Role::Duplicated } else { Role::Value }, Vec::new());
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
        // Keep one node's worth queued, to be balanced with the final entries.
        if self.queue(level).len() > 2 * NODE_CAPACITY { self.build_node(level, NODE_CAPACITY) } else { Ok(()) }
    }

    /// Drains the queues below a level. Returns `false` if one is too short for a node.
    fn drain_below(&mut self, level: u8) -> Result<bool> {
        for below in 0..level {
            if (1..MIN_NODE_BYTES).contains(&self.queue(below).len()) {
                return Ok(false);
            }
            self.drain(below)?;
        }
        Ok(true)
    }

    /// Drains a queue into nodes of about equal size.
    fn drain(&mut self, level: u8) -> Result<()> {
        while let bytes @ 1.. = self.queue(level).len() {
            self.build_node(level, bytes / bytes.div_ceil(NODE_CAPACITY))?;
        }
        Ok(())
    }

    /// Builds a node from the front of a queue, as close to `wanted` bytes as its entries allow.
    fn build_node(&mut self, level: u8, wanted: usize) -> Result<()> {
        let (queue, mut count, mut end) = (self.queue(level), 0, 0);
        while let Some(len) = Entry::decode_first(&queue[end..]).map(|entry| entry.len())
            && end + len <= NODE_CAPACITY
            && end + len / 2 <= wanted
        {
            count += 1;
            end += len;
        }
        let bytes = Node::encode(level, count, queue.drain(..end).as_slice());
        let page = self.writer.put(&bytes, Role::Duplicated)?;
        self.counts.nodes += copies(&[page]);
        let node = Arc::new(Node::decode(bytes).ok_or_else(malformed)?);
        self.tree.nodes.insert(page, Arc::clone(&node));
        let key = node.entry(0).ok_or_else(malformed)?.key;
        self.push(level + 1, Entry { key, is_paged: true, body: &Paged::whole(vec![page]).encode() })
    }

    /// Drains the queues from the bottom up, until only the root is left.
    fn finish(mut self) -> Result<Option<Page>> {
        let mut level = 0;
        while let Some((queue, above)) = self.queues.get(usize::from(level)..).and_then(<[_]>::split_first) {
            let only = Entry::decode_first(queue).filter(|entry| entry.len() == queue.len());
            if let Some(root) = only.filter(|_| level > 0 && above.iter().all(Vec::is_empty)) {
                return root.child().ok_or_else(malformed).map(Some);
            }
            self.drain(level)?;
            level += 1;
        }
        Ok(None)
    }
}
