//! Recognises files that hold a disk in another format than raw.
//!
//! The `file-format` crate knows archivers and compressors. The table here has the common formats, for their
//! advice, and those that the crate lacks: most of QEMU's, and the output of imaging tools.

use std::path::Path;

use file_format::{FileFormat, Kind};

const CONVERT: &str = "convert it with `qemu-img convert -O raw`";
const UNPACK: &str = "unpack it";
const DECRYPT: &str = "decrypt it";
const RESTORE: &str = "restore it with the tool that wrote it";
const FIND_DISK: &str = "name the disk's own file";

/// The format, the offset of its signature in the first sector, the signature, and the advice.
const SIGNATURES: &[(&str, usize, &[u8], &str)] = &[
    ("a qcow2 image", 0, b"QFI\xfb", CONVERT),
    ("a QED image", 0, b"QED\0", CONVERT),
    ("a VMDK image", 0, b"KDMV", CONVERT),
    ("a VMDK image", 0, b"COWD", CONVERT),
    ("a VMDK descriptor", 0, b"# Disk DescriptorFile", CONVERT),
    ("a VHDX image", 0, b"vhdxfile", CONVERT),
    ("a VHD image", 0, VHD, CONVERT),
    ("a VDI image", 64, b"\x7f\x10\xda\xbe", CONVERT),
    ("a VMDK image", 0, b"\xbe\xba\xfe\xca\0\0\0\0", CONVERT),
    ("a Parallels image", 0, b"WithoutFreeSpace", CONVERT),
    ("a Parallels image", 0, b"WithouFreSpacExt", CONVERT),
    ("a Bochs image", 0, b"Bochs Virtual HD Image", CONVERT),
    ("a cloop image", 0, b"#!/bin/sh\n#V2.0 Format", CONVERT),
    ("an Android sparse image", 0, b"\x3a\xff\x26\xed", "convert it with `simg2img`"),
    ("an EWF image", 0, b"EVF\t\r\n\xff\0", RESTORE),
    ("an EWF image", 0, b"EVF2\r\n\x81", RESTORE),
    ("a Partclone image", 0, b"partclone-image", RESTORE),
    ("an ntfsclone image", 0, b"\0ntfsclone-image", RESTORE),
    ("a Proxmox VMA archive", 0, b"VMA\0", RESTORE),
    ("a ZFS send stream", 8, b"\xac\xcb\xba\xf5\x02\0\0\0", RESTORE),
    ("a Btrfs send stream", 0, b"btrfs-stream\0", RESTORE),
    ("an xfsdump archive", 0, b"xFSdump0", RESTORE),
    ("a Ceph RBD diff", 0, b"rbd diff v", RESTORE),
    ("a Ceph RBD export", 0, b"rbd image v", RESTORE),
    ("an OpenSSL-encrypted file", 0, b"Salted__", DECRYPT),
    ("an age-encrypted file", 0, b"age-encryption.org/", DECRYPT),
    ("an OpenPGP message", 0, b"-----BEGIN PGP MESSAGE", DECRYPT),
    ("an OVF or other XML descriptor", 0, b"<?xml ", FIND_DISK),
    ("a gzip file", 0, b"\x1f\x8b\x08", UNPACK),
    ("an xz file", 0, b"\xfd7zXZ\0", UNPACK),
    ("a Zstandard file", 0, b"\x28\xb5\x2f\xfd", UNPACK),
    ("a bzip2 file", 4, b"1AY&SY", UNPACK),
    ("an LZ4 file", 0, b"\x04\x22\x4d\x18", UNPACK),
    ("an LZ4 file", 0, b"\x02\x21\x4c\x18", UNPACK),
    ("a zip archive", 0, b"PK\x03\x04", UNPACK),
    ("a 7z archive", 0, b"7z\xbc\xaf\x27\x1c", UNPACK),
    ("a tar or OVA archive", 257, b"ustar", UNPACK),
];
/// A VHD of fixed size has this only in its last sector.
const VHD: &[u8] = b"conectix";

pub(super) struct Container {
    pub(super) format: &'static str,
    pub(super) advice: &'static str,
}

/// `head` and `tail` are the file's first and last 512 bytes, or all of a shorter file.
pub(super) fn detect(head: &[u8], tail: &[u8]) -> Option<Container> {
    let found = SIGNATURES.iter().find(|(_, at, bytes, _)| head.get(*at..).is_some_and(|rest| rest.starts_with(bytes)));
    let (format, advice) = match (found, head) {
        (Some(&(format, _, _, advice)), _) => (format, advice),
        _ if tail.starts_with(VHD) => ("a VHD image", CONVERT),
        _ if tail.starts_with(b"koly\0\0\0\x04") => ("a DMG image", CONVERT),
        // A skippable frame (RFC 8878, 3.1.2), with which pzstd starts.
        (_, [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..]) => ("a Zstandard or LZ4 file", UNPACK),
        (_, [0x78, 0x01 | 0x5e | 0x9c | 0xda, ..]) => ("a zlib stream", UNPACK),
        _ if is_lzma(head) => ("an LZMA file", UNPACK),
        _ if is_old_tar(head) => ("a tar archive", UNPACK),
        _ => return None,
    };
    Some(Container { format, advice })
}

/// The formats that have no signature.
pub(super) fn by_name(path: &Path) -> Option<Container> {
    match path.extension()?.to_ascii_lowercase().to_str()? {
        "br" => Some(Container { format: "a Brotli file", advice: UNPACK }),
        "gpg" | "pgp" => Some(Container { format: "an OpenPGP message", advice: DECRYPT }),
        _ => None,
    }
}

/// Any other archive, compressed file or virtual disk.
pub(super) fn packed_format(head: &[u8]) -> Option<FileFormat> {
    let format = FileFormat::from_bytes(head);
    let is_container = matches!(format.kind(), Kind::Archive | Kind::Compressed | Kind::Disk | Kind::Package);
    let is_file_system = matches!(format, FileFormat::Iso9660 | FileFormat::Squashfs | FileFormat::AmigaDiskFile);
    (is_container && !is_file_system).then_some(format)
}

/// The header has only a byte of properties, the dictionary's size, and the length or -1. The data starts with 0.
fn is_lzma(head: &[u8]) -> bool {
    const DEFAULT_PROPERTIES: u8 = 0x5d;
    let Some(&[properties @ 0..=224, a, b, c, d, ref length @ .., 0]) = head.first_chunk::<14>() else { return false };
    let dictionary = u32::from_le_bytes([a, b, c, d]);
    let length = u64::from_le_bytes(*length);
    let is_usual_dictionary = dictionary >= 4096 && matches!(dictionary >> dictionary.trailing_zeros(), 1 | 3);
    is_usual_dictionary && (length == u64::MAX || (properties == DEFAULT_PROPERTIES && length < 1 << 50))
}

/// A header from before POSIX has only its checksum: the sum of its bytes in octal, with spaces for that field.
fn is_old_tar(head: &[u8]) -> bool {
    let Some(header) = head.first_chunk::<512>() else { return false };
    let sum: u32 = header[..148].iter().chain(&[b' '; 8]).chain(&header[156..]).copied().map(u32::from).sum();
    u32::from_str_radix(String::from_utf8_lossy(&header[148..156]).trim_matches([' ', '\0']), 8) == Ok(sum)
}

#[cfg(test)]
mod tests {
    use ballast_test_support::Rng;

    use super::*;

    fn is_refused(start: &[u8]) -> bool {
        let mut head = start.to_vec();
        head.resize(512, 0);
        detect(&head, &[]).is_some() || packed_format(&head).is_some()
    }

    #[test]
    fn the_output_of_packers_is_refused_and_file_systems_are_not() {
        for start in [
            &b"\x50\x2a\x4d\x18\x04\0\0\0"[..],
            b"\x5d\0\0\x04\0\xff\xff\xff\xff\xff\xff\xff\xff",
            b"\x5d\0\0\0\x03\0\0\0\x01",
            b"\x89LZO\0\r\n\x1a\n",
            b"LZIP\x01",
            b"Rar!\x1a\x07\x01\0",
            b"070701",
            &[&b"a"[..], &[0; 147], b"000541\0 "].concat(),
        ] {
            assert!(is_refused(start), "{start:x?}");
        }
        for start in [&b""[..], b"XFSB", b"hsqs", b"LUKS\xba\xbe", b"\xeb\x52\x90NTFS    ", b"\xeb\x63\x90", b"\x5d"] {
            assert!(!is_refused(start), "{start:x?}");
        }
    }

    #[test]
    fn patterns_pass_and_random_sectors_rarely_need_the_raw_flag() {
        assert!((0..=255).all(|byte| !is_refused(&[byte; 512])));
        let mut random = Rng::new(52);
        assert!((0..10_000).filter(|_| is_refused(&random.bytes(512))).count() < 10);
    }

    #[test]
    fn only_a_whole_signature_matches() {
        for (format, at, bytes, _) in SIGNATURES {
            let head = [&vec![0; *at], *bytes].concat();
            assert_eq!(detect(&head, &[]).unwrap().format, *format);
            assert!((0..head.len()).all(|len| detect(&head[..len], &head[..len]).is_none()), "{format}");
        }
        assert_eq!(detect(&[0; 512], VHD).unwrap().format, "a VHD image");
    }
}
