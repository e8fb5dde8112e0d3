//! Verifies the store: its pages on the media for the scrub, and its bitmap and counts for
//! `pool inspect`.

use std::ops::ControlFlow;

use super::bitmap::Bitmap;
use super::merge::copies;
use super::pages::Health;
use super::tree::{Step, Tree};
use crate::error::Result;
use crate::format::tree::{Counts, Head, Page};

/// The approximate number of pages in one scrub step. Commits may have to wait for a step.
const STEP: u64 = 64;

/// The result of one scrub step.
#[derive(Debug, Default)]
pub(crate) struct Scrubbed {
    /// Pages that were read.
    pub(crate) pages: u64,
    /// Pages with a damaged copy that was repaired.
    pub(crate) repaired: u64,
    /// For each page without a good copy, the key of its value; empty for the store's own pages.
    pub(crate) lost: Vec<Vec<u8>>,
    /// Where the next step begins; `None` at the end.
    pub(crate) next: Option<Vec<u8>>,
}

impl Scrubbed {
    fn scrub(&mut self, tree: &Tree<'_>, key: &[u8], pages: &[Page]) -> Result<()> {
        self.pages += copies(pages);
        for page in pages {
            match tree.pages.scrub(page)? {
                Health::Good => {}
                Health::Repaired => self.repaired += 1,
                Health::Lost => self.lost.push(key.to_vec()),
            }
        }
        Ok(())
    }
}

pub(super) fn scrub(tree: &Tree<'_>, head: &Head, from: &[u8]) -> Result<Scrubbed> {
    let mut found = Scrubbed::default();
    if from.is_empty() {
        found.scrub(tree, &[], &tree.pages_of(head.bitmap.clone())?)?;
    }
    tree.walk(from, &mut |step| {
        match step {
            Step::Node(page) => found.scrub(tree, &[], &[page])?,
            Step::Entry(entry) if found.pages >= STEP && entry.key > from => {
                found.next = Some(entry.key.to_vec());
                return Ok(ControlFlow::Break(()));
            }
            Step::Entry(entry) => found.scrub(tree, entry.key, &tree.pages_of_value(entry)?)?,
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

/// What a page holds.
#[cfg(feature = "sim")]
#[derive(Clone)]
pub(crate) enum PageUse {
    Bitmap,
    Node,
    /// A part of the value with this key.
    Value(Vec<u8>),
}

/// The byte offset and the use of every copy of every page.
#[cfg(feature = "sim")]
pub(super) fn census(tree: &Tree<'_>, head: &Head) -> Result<Vec<(u64, PageUse)>> {
    let mut used = vec![(tree.pages_of(head.bitmap.clone())?, PageUse::Bitmap)];
    tree.walk(&[], &mut |step| {
        used.push(match step {
            Step::Node(page) => (vec![page], PageUse::Node),
            Step::Entry(entry) => (tree.pages_of_value(entry)?, PageUse::Value(entry.key.to_vec())),
        });
        Ok(ControlFlow::Continue(()))
    })?;
    let copies = used.iter().flat_map(|(pages, what)| pages.iter().flat_map(Page::copies).map(move |at| (at, what)));
    copies.map(|(number, what)| Ok((tree.pages.locate(number)?.1, what.clone()))).collect()
}

/// Compares the tree with its bitmap and its counts, and returns the inconsistencies.
pub(super) fn check(tree: &Tree<'_>, head: &Head) -> Result<Vec<String>> {
    let (mut seen, mut counts, mut problems) = (Bitmap::default(), Counts::default(), Vec::new());
    let mut claim = |pages: &[Page]| {
        for number in pages.iter().flat_map(Page::copies) {
            if seen.contains(number) || number >= head.end {
                problems.push(format!("metadata store: page {number} is used twice, or lies beyond its end"));
            }
            seen.set(number, true);
        }
        copies(pages)
    };
    tree.walk(&[], &mut |step| {
        match step {
            Step::Node(page) => counts.nodes += claim(&[page]),
            Step::Entry(entry) => {
                counts.values += claim(&tree.pages_of_value(entry)?);
                counts.entries += entry.len() as u64;
            }
        }
        Ok(ControlFlow::Continue(()))
    })?;
    let own = tree.pages_of(head.bitmap.clone())?;
    claim(&own);
    own.iter().flat_map(Page::copies).for_each(|number| seen.set(number, false));
    let stored = tree.resolve(head.bitmap.clone(), &mut Vec::new())?.unwrap_or_default();
    if !Bitmap(tree.bytes(&stored)?.unwrap_or_default()).iter().eq(seen.iter()) {
        problems.push(String::from("metadata store: its bitmap does not match its tree"));
    }
    if counts != head.counts {
        problems.push(format!("metadata store: says {:?}, has {counts:?}", head.counts));
    }
    Ok(problems)
}
