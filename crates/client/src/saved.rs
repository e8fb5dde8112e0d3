//! The state that a target stores in the volume's log for its successor.
//!
//! ```text
//! never attached:   reservations
//! ever attached:    A7h "ATTACH1" | optional attachments (postcard) | reservations
//! ```
//! Reservations are empty or start with their own format byte, 01h. A target that predates
//! attachments rejects the second form and serves no I/O, so a downgrade cannot undo a revocation.

use std::sync::Arc;

use bytes::Bytes;

use crate::attachments::Attachments;

/// `save_state` takes arbitrary bytes. State that starts with this magic is also stored in the
/// second form.
const MAGIC: &[u8] = b"\xa7ATTACH1";

#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Saved {
    pub(crate) attachments: Option<Arc<Attachments>>,
    pub(crate) reservations: Bytes,
}

impl Saved {
    /// Bytes in an unknown form are passed on whole, so that the SCSI layer refuses all I/O.
    pub(crate) fn decode(bytes: Bytes) -> Self {
        match bytes.strip_prefix(MAGIC).map(postcard::take_from_bytes::<Option<Attachments>>) {
            Some(Ok((list, rest))) => Self { attachments: list.map(Arc::new), reservations: bytes.slice_ref(rest) },
            Some(Err(_)) | None => Self { attachments: None, reservations: bytes },
        }
    }

    pub(crate) fn encode(&self) -> Result<Bytes, postcard::Error> {
        if self.attachments.is_none() && !self.reservations.starts_with(MAGIC) {
            return Ok(self.reservations.clone());
        }
        let mut bytes = postcard::to_extend(&self.attachments.as_deref(), MAGIC.to_vec())?;
        bytes.extend_from_slice(&self.reservations);
        Ok(bytes.into())
    }
}

impl Attachments {
    /// The list in the state that a volume's leader reports; `None` if the volume was never attached.
    pub fn from_state(state: Bytes) -> Option<Arc<Self>> {
        Saved::decode(state).attachments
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

        let new = Saved::decode([&b"\xa7ATTACH1\x01\x05\x01\x01u"[..], &[0xab; 16], &[1, 0, 0]].concat().into());
        let list = new.attachments.unwrap();
        assert_eq!((list.version(), &new.reservations[..]), (5, &[1, 0, 0][..]));
        assert_eq!(list.credentials().collect::<Vec<_>>(), [("u".to_owned(), "ab".repeat(16))]);
    }

    #[test]
    fn state_that_resembles_the_header_round_trips() {
        for state in [&b"\xa7\x12\0\0"[..], MAGIC, b"\xa7ATTACH1\x01\0\0"] {
            let saved = Saved { attachments: None, reservations: Bytes::from_static(state) };
            assert!(Saved::decode(saved.encode().unwrap()) == saved);
        }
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
