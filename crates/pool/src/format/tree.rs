//! The metadata store's tree: its nodes, what they point at, and the head that names the root.
//!
//! Whoever names a page says its checksum, so everything is checked from the head down, and a page that is whole but old, or belongs elsewhere,
//! is noticed like one that is damaged.
//!
//! ```text
//! page:   | number v | number of its ditto + 1, or 0 v | crc32c 4 |
//! paged:  | bytes * 2 + is a list v | a page for each 4 KiB |
//! entry:  | key length 1 | key | length * 2 + is paged v | the value, or paged |
//! node:   | level 1 | entries 2 | entries in the order of their keys | zeroes |
//! head:   | magic 8 | pool 16 | generation, end, prepared, 3 counts v | tree | bitmap | zeroes | crc at 508 |
//! ```

use ballast_api::{BLOCK_SIZE, PoolId};

use super::codec::{Reader, put_bytes, put_varint, seal, unseal};

/// Where the heads are on device 0: two slots that are written in turn, each with two copies.
pub(crate) const HEAD_OFFSETS: [[u64; 2]; 2] = [[128 << 10, 384 << 10], [256 << 10, 512 << 10]];
const MAGIC: &[u8; 8] = b"BLSTHEAD";
/// A head is one sector, which arrives as a whole or not at all.
const SECTOR: usize = 512;

/// Bytes of a node that entries may take.
pub(crate) const NODE_ROOM: usize = BLOCK_SIZE - NODE_HEADER;
const NODE_HEADER: usize = 3;
/// The longest key, and the longest value that lies in its entry: a node has room for three of any.
pub(crate) const MAX_KEY: usize = 64;
pub(crate) const MAX_INLINE: usize = 1280;
/// The most pages that an entry or a head names itself.
pub(crate) const MAX_DIRECT: usize = 16;

/// A block of the metadata regions, and what must be in it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Page {
    pub(crate) number: u32,
    /// Where a second copy is.
    pub(crate) ditto: Option<u32>,
    pub(crate) crc: u32,
}

impl Page {
    /// The numbers of its copies.
    pub(crate) fn copies(&self) -> impl Iterator<Item = u32> + use<> {
        std::iter::once(self.number).chain(self.ditto)
    }

    /// CRC-32C, unlike all other checksums: values end with their own crc32, and the crc32 of that is the same for all of one length.
    pub(crate) fn crc_of(bytes: &[u8]) -> u32 {
        crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes) as u32
    }

    pub(crate) fn holds(&self, bytes: &[u8]) -> bool {
        Self::crc_of(bytes) == self.crc
    }
}

/// Bytes that have pages of their own; the last one is filled up with zeroes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Paged {
    pub(crate) len: usize,
    /// The bytes are another [`Paged`], which has more than [`MAX_DIRECT`] pages.
    pub(crate) is_list: bool,
    pub(crate) pages: Vec<Page>,
}

impl Paged {
    /// All of these pages.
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

/// On level 0 a key with its value; above, a child with its first key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Entry<'a> {
    pub(crate) key: &'a [u8],
    /// `body` is a [`Paged`], not the value.
    pub(crate) is_paged: bool,
    pub(crate) body: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Bytes that it takes of a node.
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

    /// The one that these bytes begin with.
    pub(crate) fn first_of(bytes: &'a [u8]) -> Option<Self> {
        let mut r = Reader::new(bytes);
        let key = r.u8().and_then(|len| r.take(len.into()))?;
        let tag = r.varint()?;
        let entry = Self { key, is_paged: tag % 2 == 1, body: r.take(usize::try_from(tag / 2).ok()?)? };
        let fits = key.len() <= MAX_KEY && entry.body.len() <= MAX_INLINE;
        (fits && entry.len() + r.rest().len() == bytes.len()).then_some(entry)
    }

    /// The node that it names.
    pub(crate) fn child(&self) -> Option<Page> {
        Paged::decode(self.body).filter(|_| self.is_paged)?.pages.pop()
    }
}

/// A node with at least one entry, as it is stored.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Node {
    bytes: Box<[u8]>,
    /// Where each entry begins.
    starts: Box<[u16]>,
}

impl Node {
    /// The page of so many entries, which [`Entry::put`] has put together.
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
            let entry = Entry::first_of(&bytes[at..]).filter(|entry| before < Some(entry.key))?;
            starts.push(at as u16);
            at += entry.len();
            before = Some(entry.key);
        }
        Some(Self { bytes: bytes.into(), starts: starts.into() })
    }

    /// 0: its entries have values.
    pub(crate) fn level(&self) -> u8 {
        self.bytes[0]
    }

    fn entry_at(&self, start: u16) -> Entry<'_> {
        // `decode` has found one there.
        Entry::first_of(&self.bytes[usize::from(start)..]).unwrap_or_default()
    }

    pub(crate) fn entry(&self, nth: usize) -> Option<Entry<'_>> {
        self.starts.get(nth).map(|start| self.entry_at(*start))
    }

    pub(crate) fn entries_from(&self, nth: usize) -> impl Iterator<Item = Entry<'_>> {
        self.starts[nth..].iter().map(|start| self.entry_at(*start))
    }

    /// How many keys at its start `is_before` is true of.
    pub(crate) fn rank(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        self.starts.partition_point(|start| is_before(self.entry_at(*start).key))
    }
}

/// What a tree takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Counts {
    /// Pages of nodes, and those of values; dittos count.
    pub(crate) nodes: u64,
    pub(crate) values: u64,
    /// Bytes of the entries on level 0.
    pub(crate) entries: u64,
}

/// One state of the store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Head {
    pub(crate) pool: PoolId,
    /// Counts heads; the making of a pool writes [`Head::FIRST`].
    pub(crate) generation: u64,
    /// No page from this one on was ever used.
    pub(crate) end: u32,
    /// Pages that were written once (sparse files).
    pub(crate) prepared: u32,
    pub(crate) counts: Counts,
    /// `None`: there are no keys.
    pub(crate) root: Option<Page>,
    /// A bit for each page: the tree has it.
    pub(crate) bitmap: Paged,
}

impl Head {
    pub(crate) const FIRST: u64 = 1;

    /// Where this generation goes to.
    pub(crate) fn offsets(&self) -> [u64; 2] {
        HEAD_OFFSETS[(self.generation % 2) as usize]
    }

    /// A block.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = [MAGIC.as_slice(), self.pool.as_bytes()].concat();
        let Counts { nodes, values, entries } = self.counts;
        for number in [self.generation, self.end.into(), self.prepared.into(), nodes, values, entries] {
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
            prepared: r.varint()?.try_into().ok()?,
            counts: Counts { nodes: r.varint()?, values: r.varint()?, entries: r.varint()? },
            root: Paged::decode(r.bytes()?)?.pages.pop(),
            bitmap: Paged::decode(r.bytes()?)?,
        })
    }
}
