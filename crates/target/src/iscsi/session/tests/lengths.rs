//! Transfer lengths that disagree with the CDB.

use super::*;

#[test]
fn a_write_that_ends_inside_a_block_is_refused() {
    let mut r = Rig::new();
    r.command(1, &[0x2a, 0, 0, 0, 0, 0, 0, 0, 2], 700, true, true, &[1; 700]);
    let response = r.response();
    assert_eq!((response.status, response.overflow, response.residual), (2, true, 324));
}

#[test]
fn compare_and_write_needs_twice_its_block_count() {
    let mut r = Rig::new();
    for (itt, bytes) in [(1, 0), (2, 512), (3, 1536)] {
        r.command(itt, &[0x89, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1], bytes as u32, true, true, &vec![1; bytes]);
        assert_eq!(r.sense_code(), code::INVALID_FIELD_IN_IU);
    }
}
