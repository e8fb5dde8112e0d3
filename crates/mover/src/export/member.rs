//! The headers of one member of an archive: POSIX.1-2001 pax with GNU tar's sparse format 0.0.
//!
//! Each record of an extended header is `LENGTH KEY=VALUE` and a newline, and the length counts all of that. The `tar`
//! crate supplies only the fixed header, because it lacks this sparse format and writes only keys that are UTF-8.

use std::ops::Range;

use rustix::fs::FileType;
use tar::{EntryType, Header};

use crate::namespaces::Namespace;
use crate::tree::attributes::Attributes;

pub(super) const RECORD: usize = 512;
/// Of one extended header, in bytes.
pub(super) const MAX_EXTENDED: u64 = 256 << 20;
/// Of one sparse file.
pub(super) const MAX_EXTENTS: usize = 4_000_000;
const _: () = assert!(MAX_EXTENTS as u64 * 67 < MAX_EXTENDED, "an extent of a 16 TiB file takes up to 67 bytes");
const XATTR: &[u8] = b"SCHILY.xattr.";
/// The most that the fixed header's eleven octal digits hold.
const MAX_SECONDS: i64 = (1 << 33) - 1;
const NANOSECONDS: u32 = 1_000_000_000;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Directory,
    /// The extents ascend, and none is empty. Their bytes follow the header.
    File {
        len: u64,
        extents: Vec<Range<u64>>,
    },
    Symlink(Vec<u8>),
    /// A further name of the file or symbolic link with this first name.
    Link(Vec<u8>),
    Special {
        kind: FileType,
        major: u32,
        minor: u32,
    },
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Member {
    /// The path below the root, and empty for the root.
    pub(super) name: Vec<u8>,
    pub(super) kind: Kind,
    pub(super) attributes: Attributes,
}

/// What follows `len` bytes to fill their last record.
pub(super) fn padding(len: u64) -> &'static [u8] {
    &[0; RECORD][..(len.wrapping_neg() % RECORD as u64) as usize]
}

pub(super) fn stored_len(extents: &[Range<u64>]) -> u64 {
    extents.iter().map(|extent| extent.end - extent.start).sum()
}

impl Member {
    /// The extended header, if one is needed, and the fixed one.
    pub(super) fn encode(&self) -> Vec<u8> {
        let (mut header, mut records) = (Header::new_ustar(), Records::default());
        let slash: &[u8] = if self.kind == Kind::Directory && !self.name.is_empty() { b"/" } else { b"" };
        records.text(b"path", &[b"./", self.name.as_slice(), slash].concat(), &mut header.as_old_mut().name);
        header.set_size(0);
        let entry_type = match &self.kind {
            Kind::Directory => EntryType::Directory,
            Kind::File { len, extents } => {
                header.set_size(stored_len(extents));
                if stored_len(extents) < *len {
                    records.sparse(*len, extents);
                }
                EntryType::Regular
            }
            Kind::Symlink(target) => {
                records.text(b"linkpath", target, &mut header.as_old_mut().linkname);
                EntryType::Symlink
            }
            Kind::Link(first) => {
                records.text(b"linkpath", &[b"./", first.as_slice()].concat(), &mut header.as_old_mut().linkname);
                EntryType::Link
            }
            Kind::Special { kind, major, minor } => {
                if let Some(ustar) = header.as_ustar_mut() {
                    ustar.set_device_major(*major);
                    ustar.set_device_minor(*minor);
                }
                match kind {
                    FileType::CharacterDevice => EntryType::Char,
                    FileType::BlockDevice => EntryType::Block,
                    _ => EntryType::Fifo,
                }
            }
        };
        let Attributes { owner: (user, group), mode, modified, extended, .. } = &self.attributes;
        let seconds = modified.0.clamp(0, MAX_SECONDS);
        if *modified != (seconds, 0) {
            records.push(b"mtime", format_time(*modified).as_bytes());
        }
        for (name, value) in extended {
            records.push(&[XATTR, &escape(name)].concat(), value);
        }
        header.set_entry_type(entry_type);
        header.set_uid((*user).into());
        header.set_gid((*group).into());
        header.set_mode(*mode);
        header.set_mtime(seconds.cast_unsigned());
        header.set_cksum();
        records.before(&header)
    }

    /// `None` if the headers are malformed.
    pub(super) fn parse(header: &Header, mut extended: &[u8]) -> Option<Self> {
        let mut path = header.path_bytes();
        let mut link = header.link_name_bytes().unwrap_or_default();
        let mut stored = header.entry_size().ok()?;
        let mut sparse: Option<(u64, Vec<Range<u64>>)> = None;
        let mut attributes = Attributes {
            owner: (header.uid().ok()?.try_into().ok()?, header.gid().ok()?.try_into().ok()?),
            mode: header.mode().ok()? & 0o7777,
            modified: (header.mtime().ok()?.cast_signed(), 0),
            ..Attributes::default()
        };
        while !extended.is_empty() {
            let (record, rest) = extended.split_at_checked(number(split(extended, b' ')?.0)?)?;
            let (key, value) = split(split(record.strip_suffix(b"\n")?, b' ')?.1, b'=')?;
            match key {
                b"path" => path = value.into(),
                b"linkpath" => link = value.into(),
                b"size" => stored = number(value)?,
                b"uid" => attributes.owner.0 = number(value)?,
                b"gid" => attributes.owner.1 = number(value)?,
                b"mtime" => attributes.modified = time(value)?,
                b"GNU.sparse.size" => sparse = Some((number(value)?, Vec::new())),
                b"GNU.sparse.offset" => sparse.as_mut()?.1.push(number(value).map(|start| start..start)?),
                b"GNU.sparse.numbytes" => {
                    let extent = sparse.as_mut()?.1.last_mut()?;
                    extent.end = extent.start.checked_add(number(value)?)?;
                }
                _ => {
                    let name = key.strip_prefix(XATTR).map(unescape).filter(|name| Namespace::of(name).is_kept());
                    attributes.extended.extend(name.map(|name| (name, value.to_vec())));
                }
            }
            extended = rest;
        }
        // chown(2) reads this id as "unchanged".
        if attributes.owner.0 == u32::MAX || attributes.owner.1 == u32::MAX {
            return None;
        }
        let device = |kind| {
            Some(Kind::Special { kind, major: header.device_major().ok()??, minor: header.device_minor().ok()?? })
        };
        let kind = match header.entry_type() {
            EntryType::Regular => {
                let (len, extents) = sparse.unwrap_or_else(|| (stored, std::iter::once(0..stored).collect()));
                file(len, extents, stored)?
            }
            EntryType::Directory => Kind::Directory,
            EntryType::Link => Kind::Link(below_root(&link)?),
            EntryType::Symlink => Kind::Symlink(link.into()),
            EntryType::Fifo => Kind::Special { kind: FileType::Fifo, major: 0, minor: 0 },
            EntryType::Char => device(FileType::CharacterDevice)?,
            EntryType::Block => device(FileType::BlockDevice)?,
            _ => return None,
        };
        Some(Self { name: below_root(&path)?, kind, attributes })
    }
}

/// The contents of an extended header.
#[derive(Default)]
struct Records(Vec<u8>);

impl Records {
    fn push(&mut self, key: &[u8], value: &[u8]) {
        let digits = |number: usize| number.ilog10() as usize + 1;
        let rest = key.len() + value.len() + " =\n".len();
        let len = rest + digits(rest + digits(rest));
        for part in [len.to_string().as_bytes(), b" ", key, b"=", value, b"\n"] {
            self.0.extend_from_slice(part);
        }
    }

    /// Fills a field of the fixed header, and adds a record if the field is too short.
    fn text(&mut self, key: &[u8], value: &[u8], field: &mut [u8]) {
        let len = value.len().min(field.len());
        field[..len].copy_from_slice(&value[..len]);
        if len < value.len() {
            self.push(key, value);
        }
    }

    fn sparse(&mut self, len: u64, extents: &[Range<u64>]) {
        let mut push = |key: &[u8], value: u64| self.push(key, value.to_string().as_bytes());
        push(b"GNU.sparse.size", len);
        push(b"GNU.sparse.numblocks", extents.len() as u64 + 1);
        // GNU tar sets the length of the file at an empty last extent.
        for extent in extents.iter().chain([&(len..len)]) {
            push(b"GNU.sparse.offset", extent.start);
            push(b"GNU.sparse.numbytes", extent.end - extent.start);
        }
    }

    fn before(self, member: &Header) -> Vec<u8> {
        const NAME: &[u8] = b"./PaxHeaders";
        if self.0.is_empty() {
            return member.as_bytes().to_vec();
        }
        let (mut header, len) = (Header::new_ustar(), self.0.len() as u64);
        header.as_old_mut().name[..NAME.len()].copy_from_slice(NAME);
        header.set_entry_type(EntryType::XHeader);
        header.set_size(len);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mode(0o644);
        header.set_cksum();
        [header.as_bytes(), self.0.as_slice(), padding(len), member.as_bytes()].concat()
    }
}

fn file(len: u64, mut extents: Vec<Range<u64>>, stored: u64) -> Option<Kind> {
    extents.retain(|extent| !extent.is_empty());
    let ascends = extents.is_sorted_by(|one, next| one.end <= next.start);
    let fits = len < 1 << 63 && extents.last().is_none_or(|last| last.end <= len);
    (ascends && fits && stored_len(&extents) == stored).then_some(Kind::File { len, extents })
}

fn below_root(path: &[u8]) -> Option<Vec<u8>> {
    let name = path.strip_prefix(b"./")?;
    Some(name.strip_suffix(b"/").unwrap_or(name).to_vec())
}

fn number<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn split(bytes: &[u8], at: u8) -> Option<(&[u8], &[u8])> {
    bytes.iter().position(|byte| *byte == at).map(|position| (&bytes[..position], &bytes[position + 1..]))
}

/// Seconds with an optional fraction. `-1.25` lies 0.75 s after second -2.
fn time(text: &[u8]) -> Option<(i64, u32)> {
    let (whole, fraction) = split(text, b'.').unwrap_or((text, b""));
    let (seconds, nanoseconds): (i64, u32) = (number(whole)?, number(&[fraction, b"000000000"].concat()[..9])?);
    match whole.starts_with(b"-") && nanoseconds > 0 {
        true => Some((seconds.checked_sub(1)?, NANOSECONDS - nanoseconds)),
        false => Some((seconds, nanoseconds)),
    }
}

fn format_time((seconds, nanoseconds): (i64, u32)) -> String {
    match seconds < 0 && nanoseconds > 0 {
        true => format!("-{}.{:09}", -(seconds + 1), NANOSECONDS - nanoseconds),
        false => format!("{seconds}.{nanoseconds:09}"),
    }
}

/// GNU tar escapes only these two characters in an attribute's name.
fn escape(name: &[u8]) -> Vec<u8> {
    let escaped = name.iter().flat_map(|byte| match byte {
        b'%' => b"%25",
        b'=' => b"%3D",
        _ => std::slice::from_ref(byte),
    });
    escaped.copied().collect()
}

fn unescape(mut name: &[u8]) -> Vec<u8> {
    let mut plain = Vec::new();
    loop {
        name = match name {
            [] => return plain,
            [b'%', b'2', b'5', rest @ ..] | [b'%', b'3', b'D', rest @ ..] => {
                plain.push(if name[1] == b'2' { b'%' } else { b'=' });
                rest
            }
            [byte, rest @ ..] => {
                plain.push(*byte);
                rest
            }
        };
    }
}
