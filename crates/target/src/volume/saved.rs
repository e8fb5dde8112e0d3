//! The state that a target stores in the volume's log for its successor.
//!
//! ```text
//! never attached:   reservations
//! attached once:    A7h | attachments (postcard) | reservations
//! ```
//! Reservations are empty or start with their own format byte, 01h. A target that predates
//! attachments rejects the second form and serves no I/O, so a downgrade cannot undo a revocation.

use std::sync::Arc;

use bytes::Bytes;

use crate::attachments::Attachments;

const WITH_ATTACHMENTS: u8 = 0xa7;

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Saved {
    pub(super) attachments: Option<Arc<Attachments>>,
    pub(super) reservations: Bytes,
}

impl Saved {
    /// Bytes in an unknown form are passed on whole, so that the SCSI layer refuses all I/O.
    pub(super) fn decode(bytes: Bytes) -> Self {
        match bytes.strip_prefix(&[WITH_ATTACHMENTS]).map(postcard::take_from_bytes::<Attachments>) {
            Some(Ok((list, rest))) => Self { attachments: Some(Arc::new(list)), reservations: bytes.slice_ref(rest) },
            Some(Err(_)) | None => Self { attachments: None, reservations: bytes },
        }
    }

    pub(super) fn encode(&self) -> Result<Bytes, postcard::Error> {
        let Some(list) = &self.attachments else { return Ok(self.reservations.clone()) };
        let mut bytes = postcard::to_extend(&**list, vec![WITH_ATTACHMENTS])?;
        bytes.extend_from_slice(&self.reservations);
        Ok(bytes.into())
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn stored_forms_are_stable() {
        let old = Saved::decode(Bytes::from_static(&[1, 0, 0]));
        assert!(old.attachments.is_none());
        assert_eq!(old.encode().unwrap(), [1, 0, 0][..]);

        let new = Saved::decode([&[0xa7, 5, 1, 1, b'u'][..], &[0xab; 16], &[1, 0, 0]].concat().into());
        let list = new.attachments.unwrap();
        assert_eq!((list.version(), &new.reservations[..]), (5, &[1, 0, 0][..]));
        assert_eq!(list.credentials().collect::<Vec<_>>(), [("u".to_owned(), "ab".repeat(16))]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn round_trips_and_truncation_is_not_mistaken_for_no_state(
            users in vec("[a-z]{1,36}", 0..32), rest in vec(any::<u8>(), 0..40), cut: usize,
        ) {
            let attachments = Some(Arc::new(Attachments::default().replaced_by(&users).unwrap()));
            let saved = Saved { attachments, reservations: rest.into() };
            let bytes = saved.encode().unwrap();
            prop_assert!(Saved::decode(bytes.clone()) == saved);
            let short = bytes.slice(..1 + cut % (bytes.len() - saved.reservations.len() - 1));
            prop_assert_eq!(Saved::decode(short.clone()).reservations, short);
        }
    }
}
