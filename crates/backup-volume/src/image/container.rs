//! Recognises files that hold a disk in another format than raw.

const CONVERT: &str = "convert it with `qemu-img convert -O raw`";
const UNPACK: &str = "unpack it";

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
    ("a gzip file", 0, b"\x1f\x8b\x08", UNPACK),
    ("an xz file", 0, b"\xfd7zXZ\0", UNPACK),
    ("a Zstandard file", 0, b"\x28\xb5\x2f\xfd", UNPACK),
    ("a bzip2 file", 4, b"1AY&SY", UNPACK),
    ("an LZ4 file", 0, b"\x04\x22\x4d\x18", UNPACK),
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
    let found = found.map(|&(format, _, _, advice)| Container { format, advice });
    found.or_else(|| tail.starts_with(VHD).then_some(Container { format: "a VHD image", advice: CONVERT }))
}

#[cfg(test)]
mod tests {
    use super::*;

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
