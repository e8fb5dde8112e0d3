//! Arbitrary PDUs.

use proptest::prelude::*;

use super::*;

proptest! {
    // For any input, nothing panics, tasks and memory stay bounded, and read memory is released
    // once the device has completed every command.
    #[test]
    fn arbitrary_pdus_never_panic(
        pdus in prop::collection::vec((prop::collection::vec(any::<u8>(), 48), 0usize..3000, 0u8..12), 1..60),
    ) {
        let mut r = Rig::new();
        for (header, len, kind) in pdus {
            let mut bhs = [0; 48];
            bhs.copy_from_slice(&header);
            bhs[0] = [0, 1, 1, 1, 1, 2, 4, 5, 5, 5, 0x10, 6][usize::from(kind)] | (bhs[0] & 0x40);
            bhs[16..20].copy_from_slice(&[0, 0, 0, header[19] & 3]);
            bhs[20..22].fill(0);
            if kind < 7 {
                bhs[24..28].copy_from_slice(&r.s.exp_cmd_sn.to_be_bytes());
            }
            if kind > 0 && kind < 5 {
                bhs[8..16].fill(0);
                bhs[32] = [0x28, 0x2a, 0x41, 0x42][usize::from(kind) - 1];
            }
            if r.pdu(bhs, &vec![0; len]).is_err() || r.s.is_closing() {
                break;
            }
            if header[47] & 1 == 0 && let Some(work) = r.s.next_work(0) {
                r.s.on_completion(work.itt, good(work.command.data_in()));
            }
            while let Some(event) = r.s.next_event() {
                if let Event::ResetOthers { ticket, .. } = event {
                    r.s.on_others_done(ticket);
                }
            }
            prop_assert!(r.s.in_progress() <= COMMAND_WINDOW as usize + MAX_IMMEDIATE);
            prop_assert!(r.s.granted <= MAX_SESSION_DATA + (1 << 24));
        }
        while let Some(work) = r.s.next_work(0) {
            r.s.on_completion(work.itt, good(0));
        }
        prop_assert_eq!(r.s.reading, 0);
    }
}
