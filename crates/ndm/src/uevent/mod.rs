//! Hotplug notifications (uevents) for block devices, from the kernel and udev.
//!
//! A uevent only triggers a scan, which is the source of truth. Events are therefore not stored: [`Debounce`] reduces
//! them to one deadline, and lost events cost only an extra scan.

mod debounce;
mod socket;

pub use debounce::Debounce;
pub use socket::{Heard, Socket};

/// Whether a uevent concerns a block device. The kernel's format is `ACTION@DEVPATH\0KEY=VALUE\0...`. udev's has
/// `libudev\0` and a header, followed by the same properties.
pub fn is_block(message: &[u8]) -> bool {
    message.split(|byte| *byte == 0).any(|property| property == b"SUBSYSTEM=block")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_block_subsystem_uevents_match() {
        assert!(is_block(b"add@/devices/x/block/sdb\0ACTION=add\0SUBSYSTEM=block\0DEVNAME=sdb\0SEQNUM=5\0"));
        assert!(is_block(b"libudev\0\xfe\xed\xca\xfe\x28\0\0\0UDEV\0SUBSYSTEM=block\0ID_WWN=0x1\0"));
        assert!(!is_block(b"add@/devices/x/net/eth0\0ACTION=add\0SUBSYSTEM=net\0"));
        assert!(!is_block(b""));
    }
}
