//! The metadata store's tree: its nodes, their pointers, and the head that points to the root.
//!
//! Each pointer holds the checksum of its page, so everything is verified from the head down. An
//! intact page that is stale or misplaced is detected like a corrupt one. A *ditto* is a page's
//! second copy, as in ZFS.
//!
//! ```text
//! page:   | number v | number of its ditto + 1, or 0 v | crc32c 4 |
//! paged:  | bytes * 2 + is a list v | a page for each 4 KiB |
//! entry:  | key length 1 | key | length * 2 + is paged v | the value, or paged |
//! node:   | level 1 | entries 2 | entries in the order of their keys | zeroes |
//! head:   | magic 8 | pool 16 | generation, end, preallocated, 3 counts v | tree | bitmap | zeroes | crc at 508 |
//! ```

use ballast_api::{BLOCK_SIZE, PoolId};

use super::codec::{Reader, put_bytes, put_varint, seal, unseal};

/// The offsets of the heads on device 0: two slots that are written alternately, each with two
/// copies.
pub(crate) const HEAD_OFFSETS: [[u64; 2]; 2] = [[128 << 10, 384 << 10], [256 << 10, 512 << 10]];
const MAGIC: &[u8; 8] = b"BLSTHEAD";
/// A head is one sector, which is written atomically.
const SECTOR: usize = 512;

/// The bytes of a node that are available for entries.
pub(crate) const NODE_CAPACITY: usize = BLOCK_SIZE - NODE_HEADER;
const NODE_HEADER: usize = 3;
/// The longest key and the longest inline value. A node always fits three entries.
pub(crate) const MAX_KEY: usize = 64;
pub(crate) const MAX_INLINE: usize = 1280;
/// The most pages that an entry or a head points to directly.
pub(crate) const MAX_DIRECT: usize = 16;

/// A pointer to a block of the metadata regions, with its checksum.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Page {
    pub(crate) number: u32,
    /// The page number of the second copy.
    pub(crate) ditto: Option<u32>,
    pub(crate) crc: u32,
}

impl Page {
    /// The numbers of its copies.
    pub(crate) fn copies(&self) -> impl Iterator<Item = u32> + use<> {
        std::iter::once(self.number).chain(self.ditto)
    }

    /// CRC-32C, unlike all other checksums. Values end with their own CRC-32, so all values of one
    /// length have the same CRC-32.
    pub(crate) fn crc_of(bytes: &[u8]) -> u32 {
        crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes) as u32
    }

    pub(crate) fn matches(&self, bytes: &[u8]) -> bool {
        Self::crc_of(bytes) == self.crc
    }
}

/// Bytes that are stored in their own pages. The last page is padded with zeroes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Paged {
    pub(crate) len: usize,
    /// The bytes are another [`Paged`], which has more than [`MAX_DIRECT`] pages.
    pub(crate) is_list: bool,
    pub(crate) pages: Vec<Page>,
}

impl Paged {
    /// The full contents of these pages.
    pub(crate) fn whole(pages: Vec<Page>) -> Self {
        Self { len: pages.len() * BLOCK_SIZE, is_list: false, pages }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.len as u64 * 2 + u64::from(self.is_list));
        for page in &self.pages {
            put_varint(&mut out, page.number.into());
            put_varint(&mut out, page.ditto.map_or(0, |ditto| u64::from(ditto) + 1));
            out.extend_from_slice(&page.crc.to_le_bytes());
        }
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut r = Reader::new(bytes);
        let tag = r.varint()?;
        let len = usize::try_from(tag / 2).ok()?;
        let page = |_| {
            let number = r.varint()?.try_into().ok()?;
            let ditto = r.varint()?.checked_sub(1).map(u32::try_from).transpose().ok()?;
            Some(Page { number, ditto, crc: r.u32()? })
        };
        let pages = (0..len.div_ceil(BLOCK_SIZE)).map(page).collect::<Option<_>>()?;
        r.is_empty().then_some(Self { len, is_list: tag % 2 == 1, pages })
    }
}

/// On level 0, a key and its value. On higher levels, a child's first key and the pointer to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Entry<'a> {
    pub(crate) key: &'a [u8],
    /// `body` is a [`Paged`], not the value.
    pub(crate) is_paged: bool,
    pub(crate) body: &'a [u8],
}

impl<'a> Entry<'a> {
    /// The encoded length in bytes.
    pub(crate) fn len(&self) -> usize {
        let tag = if self.body.len() < 64 { 1 } else { 2 };
        1 + self.key.len() + tag + self.body.len()
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.push(self.key.len() as u8);
        out.extend_from_slice(self.key);
        put_varint(out, self.body.len() as u64 * 2 + u64::from(self.is_paged));
        out.extend_from_slice(self.body);
    }

    /// Decodes the entry at the start of `bytes`.
    pub(crate) fn decode_first(bytes: &'a [u8]) -> Option<Self> {
        let mut r = Reader::new(bytes);
        let key = r.u8().and_then(|len| r.take(len.into()))?;
        let tag = r.varint()?;
        let entry = Self { key, is_paged: tag % 2 == 1, body: r.take(usize::try_from(tag / 2).ok()?)? };
        let fits = key.len() <= MAX_KEY && entry.body.len() <= MAX_INLINE;
        (fits && entry.len() + r.rest().len() == bytes.len()).then_some(entry)
    }

    /// The child node that the entry points to.
    pub(crate) fn child(&self) -> Option<Page> {
        Paged::decode(self.body).filter(|_| self.is_paged)?.pages.pop()
    }
}

/// A node with at least one entry, as it is stored.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Node {
    bytes: Box<[u8]>,
    /// The offset of each entry.
    starts: Box<[u16]>,
}

impl Node {
    /// Builds the page for `count` entries that [`Entry::put`] has encoded.
    pub(crate) fn encode(level: u8, count: u16, entries: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(BLOCK_SIZE);
        out.push(level);
        out.extend_from_slice(&count.to_le_bytes());
        out.extend_from_slice(entries);
        out.resize(BLOCK_SIZE, 0);
        out
    }

    pub(crate) fn decode(bytes: Vec<u8>) -> Option<Self> {
        let count = Reader::new(bytes.get(1..)?).u16().filter(|count| *count > 0 && bytes.len() == BLOCK_SIZE)?;
        let (mut starts, mut at, mut before) = (Vec::with_capacity(count.into()), NODE_HEADER, None);
        for _ in 0..count {
            let entry = Entry::decode_first(&bytes[at..]).filter(|entry| before < Some(entry.key))?;
            starts.push(at as u16);
            at += entry.len();
            before = Some(entry.key);
        }
        Some(Self { bytes: bytes.into(), starts: starts.into() })
    }

    /// Level 0 holds the values.
    pub(crate) fn level(&self) -> u8 {
        self.bytes[0]
    }

    fn entry_at(&self, start: u16) -> Entry<'_> {
        // `decode` has validated this entry.
        Entry::decode_first(&self.bytes[usize::from(start)..]).unwrap_or_default()
    }

    pub(crate) fn entry(&self, nth: usize) -> Option<Entry<'_>> {
        self.starts.get(nth).map(|start| self.entry_at(*start))
    }

    pub(crate) fn entries_from(&self, nth: usize) -> impl Iterator<Item = Entry<'_>> {
        self.starts[nth..].iter().map(|start| self.entry_at(*start))
    }

    /// The number of leading keys for which `is_before` is true.
    pub(crate) fn rank(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        self.starts.partition_point(|start| is_before(self.entry_at(*start).key))
    }
}

/// The space that a tree uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Counts {
    /// Pages of nodes and of values, including dittos.
    pub(crate) nodes: u64,
    pub(crate) values: u64,
    /// Bytes of the entries on level 0.
    pub(crate) entries: u64,
}

/// One committed state of the store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Head {
    pub(crate) pool: PoolId,
    /// Incremented with each commit. Pool creation writes [`Head::FIRST`].
    pub(crate) generation: u64,
    /// No page from this one on was ever used.
    pub(crate) end: u32,
    /// Preallocated pages, in sparse files.
    pub(crate) preallocated: u32,
    pub(crate) counts: Counts,
    /// `None`: there are no keys.
    pub(crate) root: Option<Page>,
    /// One bit for each page, set if the tree uses it.
    pub(crate) bitmap: Paged,
}

impl Head {
    pub(crate) const FIRST: u64 = 1;

    /// The offsets of the two copies for this generation.
    pub(crate) fn offsets(&self) -> [u64; 2] {
        HEAD_OFFSETS[(self.generation % 2) as usize]
    }

    /// Encodes the head as a whole block.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = [MAGIC.as_slice(), self.pool.as_bytes()].concat();
        let Counts { nodes, values, entries } = self.counts;
        for number in [self.generation, self.end.into(), self.preallocated.into(), nodes, values, entries] {
            put_varint(&mut out, number);
        }
        put_bytes(&mut out, &Paged::whole(self.root.into_iter().collect()).encode());
        put_bytes(&mut out, &self.bitmap.encode());
        out.resize(SECTOR - size_of::<u32>(), 0);
        seal(&mut out);
        out.resize(BLOCK_SIZE, 0);
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut r = Reader::new(unseal(bytes.get(..SECTOR)?)?.strip_prefix(MAGIC)?);
        Some(Self {
            pool: PoolId::from_bytes(r.array()?),
            generation: r.varint()?,
            end: r.varint()?.try_into().ok()?,
            preallocated: r.varint()?.try_into().ok()?,
            counts: Counts { nodes: r.varint()?, values: r.varint()?, entries: r.varint()? },
            root: Paged::decode(r.bytes()?)?.pages.pop(),
            bitmap: Paged::decode(r.bytes()?)?,
        })
    }
}
