//! Properties of the decoders and of the pure decisions.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use crate::format::catalog::Catalog;
use crate::format::codec::{Codec, Key};
use crate::format::layout::{self, Id};
use crate::format::pack::{Extent, Frame, Index, ZONE_BLOCKS, count_blocks, head_len};
use crate::format::records::{Cleanup, Manifest, Pending, Record, Replacement, Run};
use crate::format::{Malformed, config};
use crate::ops::plan::{Group, Usage, budgeted_merge_from, groups, merge_from, worth_reading};
use crate::run::claims::Claims;
use crate::run::ranges::RangeSet;
use crate::store::backend::Listed;
use crate::store::s3::documents;
use crate::volume::Checkpoint;
use crate::{BackupName, Location};

fn extent(limit: u32) -> impl Strategy<Value = Extent> {
    (0..=limit - 80, 1..=80u32).prop_map(|(start, blocks)| Extent { start, blocks })
}

fn index() -> impl Strategy<Value = Index> {
    let frame = (1..4096u32, vec(extent(ZONE_BLOCKS), 1..4)).prop_map(|(stored, extents)| Frame { stored, extents });
    (0..1000u32, any::<u32>(), vec(frame, 0..4), vec(extent(ZONE_BLOCKS), 0..4))
        .prop_map(|(zone, block, frames, holes)| Index { zone, resume: u64::from(block) * 4096, frames, holes })
}

fn codec(encrypted: bool) -> Codec {
    if encrypted { Codec::Encrypted(Key([7; 32])) } else { Codec::Plain }
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn an_index_round_trips(index in index(), encrypted: bool) {
        let head = index.encode(&codec(encrypted), "path").unwrap();
        prop_assert_eq!(head_len(&head), Ok(head.len()));
        prop_assert_eq!(Index::decode(&codec(encrypted), "path", &head), Ok(index));
    }

    #[test]
    fn a_changed_index_is_refused_or_within_limits(index in index(), edits in vec(any::<(usize, u8)>(), 1..4)) {
        let mut bytes = index.to_bytes();
        let len = bytes.len();
        prop_assert_eq!(Index::from_bytes(&bytes[..edits[0].0 % len]), None);
        for (at, value) in edits {
            bytes[at % len] = value;
        }
        if let Some(index) = Index::from_bytes(&bytes) {
            prop_assert_eq!(index.to_bytes(), bytes);
            prop_assert!(index.frames.iter().all(|frame| (1..=256).contains(&count_blocks(&frame.extents))));
            prop_assert!(index.holes.iter().all(|hole| hole.end() <= ZONE_BLOCKS));
            prop_assert!(index.data_end() <= 1 << 52 && index.frame_bytes() < 5 << 20);
        }
    }

    #[test]
    fn a_blob_is_bound_to_its_bytes_context_and_limit(bytes in vec(any::<u8>(), 1..300), bit: usize, encrypted: bool) {
        let codec = codec(encrypted);
        let mut blob = codec.encode("here", &bytes).unwrap();
        prop_assert_eq!(&codec.decode("here", &blob, bytes.len()).unwrap(), &bytes);
        prop_assert_eq!(codec.encode("here", &bytes).unwrap() == blob, !encrypted);
        prop_assert!(codec.decode("there", &blob, bytes.len()).is_err());
        prop_assert_eq!(codec.decode("here", &blob, bytes.len() - 1), Err(Malformed("invalid uncompressed size")));
        let at = bit / 8 % blob.len();
        blob[at] ^= 1 << (bit % 8);
        prop_assert!(codec.decode("here", &blob, bytes.len()).is_err());
    }

    #[test]
    fn noise_is_refused(bytes in vec(any::<u8>(), 0..200), encrypted: bool) {
        let codec = codec(encrypted);
        prop_assert!(config::open(&bytes, None).is_err());
        prop_assert!(head_len(&bytes).is_err());
        for blob in [codec.encode("backups/a", &bytes).unwrap(), bytes] {
            prop_assert!(Manifest::decode(&codec, "backups/a", &blob).is_err());
            prop_assert!(Pending::decode(&codec, "backups/a", &blob).is_err());
            prop_assert!(Cleanup::decode(&codec, "backups/a", &blob).is_err());
            prop_assert!(Catalog::decode(&codec, "backups/a", &blob).is_err());
        }
    }

    #[test]
    fn names_stay_in_their_folder(text in "[a-c./#%\\\\ é-]{0,6}") {
        if let Ok(name) = text.parse::<BackupName>() {
            let path = object_store::path::Path::from(layout::manifest(&name));
            prop_assert_eq!(path.parts().count(), 2);
            prop_assert_eq!(path.filename(), Some(text.as_str()));
        }
    }

    #[test]
    fn locations_round_trip(text in "(s3://|file://|s3:|)[ab/.:@% é]{0,8}") {
        if let Ok(location) = Location::parse(&text) {
            prop_assert_eq!(Location::parse(&location.to_string()).unwrap(), location);
        }
    }

    #[test]
    fn pack_names_round_trip(id: [u8; 16], number: u32) {
        let path = layout::pack(Id([0; 16]), Id(id), number);
        prop_assert_eq!(layout::parse_pack(path.rsplit('/').next().unwrap()), Some((Id(id), number)));
    }

    #[test]
    fn a_range_set_keeps_every_byte_within_its_limit(ranges in vec((0..200u64, 0..9u64), 0..40), limit in 1..30usize) {
        let mut set = RangeSet::new(limit);
        set.extend(ranges.iter().map(|&(start, len)| start..start + len));
        let sorted = set.into_sorted();
        prop_assert!(sorted.len() <= limit && sorted.windows(2).all(|pair| pair[0].end < pair[1].start));
        for byte in 0..210 {
            let was_inserted = ranges.iter().any(|&(start, len)| (start..start + len).contains(&byte));
            let is_kept = sorted.iter().any(|range| range.contains(&byte));
            prop_assert!(is_kept == was_inserted || (is_kept && ranges.len() > limit));
        }
    }

    #[test]
    fn a_changed_checkpoint_is_refused(bit in 0..8 * Checkpoint::LEN, order: [u8; 16]) {
        let checkpoint = Checkpoint::start(&super::faults::history()[0].info, order);
        let mut bytes = checkpoint.to_bytes();
        prop_assert_eq!(Checkpoint::from_bytes(&bytes), Some(checkpoint));
        bytes[bit / 8] ^= 1 << (bit % 8);
        prop_assert_eq!(Checkpoint::from_bytes(&bytes), None);
    }

    #[test]
    fn a_cut_listing_is_never_complete(len in 0..165usize) {
        let object = "<Key>p/a</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>";
        let document = format!("<ListBucketResult><IsTruncated>false</IsTruncated><Contents>{object}</Contents></ListBucketResult>");
        prop_assert!(documents::page(document.as_bytes(), "p/", Listed::Objects, None).is_ok());
        prop_assert!(documents::page(&document.as_bytes()[..len], "p/", Listed::Objects, None).is_err());
    }

    #[test]
    fn each_block_is_claimed_once(extents in vec(extent(400), 0..12)) {
        let (mut claims, mut model) = (Claims::new(), [false; 400]);
        for extent in extents {
            let mut won = Vec::new();
            claims.claim(extent, |part| won.extend(part.start..part.end()));
            let free = |block: &u32| !std::mem::replace(&mut model[*block as usize], true);
            prop_assert_eq!(won, (extent.start..extent.end()).filter(free).collect::<Vec<_>>());
        }
    }
}

fn runs(ids: &[u8]) -> Vec<Run> {
    ids.iter().map(|id| Run { packs: 1, ..Run::empty(Id([*id; 16])) }).collect()
}

#[test]
fn groups_end_where_a_backup_ends_or_forks() {
    let manifests = [runs(&[1, 2]), runs(&[1, 2, 3, 4, 5]), runs(&[1, 2, 3, 6, 7]), runs(&[8])];
    let group = |ids: &[u8], first| Group { runs: runs(ids), first };
    assert_eq!(groups(&manifests), [group(&[1, 2], true), group(&[4, 5], false), group(&[6, 7], false)]);
}

#[test]
fn a_replacement_without_holes_applies_only_at_the_start() {
    let replacement = Replacement { old: runs(&[1, 2]), new: runs(&[9])[0], first: true };
    for (before, after) in [(&[1, 2, 3][..], &[9, 3][..]), (&[0, 1, 2], &[0, 1, 2]), (&[1], &[1])] {
        let mut list = runs(before);
        replacement.apply(&mut list);
        assert_eq!(list, runs(after));
    }
}

#[test]
fn a_large_base_is_rewritten_only_for_much_garbage() {
    let plan = |runs: &[(u64, u64)]| {
        merge_from(&runs.iter().map(|&(bytes, dead)| Usage { bytes, dead }).collect::<Vec<_>>(), 100)
    };
    assert_eq!(plan(&[(1000, 50), (50, 0)]), None);
    assert_eq!(plan(&[(1000, 120), (120, 0)]), Some(0));
    assert_eq!(plan(&[(1000, 50), (500, 500), (500, 0)]), Some(1));
    assert_eq!(plan(&[(90, 1), (1, 0)]), Some(0));
    assert_eq!(plan(&[(1000, 0), (9, 0), (9, 0), (9, 0), (9, 0), (9, 0)]), Some(1));
}

#[test]
fn a_budgeted_merge_frees_twice_its_size_or_joins_many_small_runs() {
    let plan = |runs: &[(u64, u64)]| {
        budgeted_merge_from(&Vec::from_iter(runs.iter().map(|&(bytes, dead)| Usage { bytes, dead })))
    };
    assert_eq!(plan(&[(90, 1), (1, 0)]), None);
    assert_eq!(plan(&[(1000, 900), (900, 0)]), None);
    assert_eq!(plan(&[(1000, 50), (50, 49), (50, 49), (40, 0)]), Some(1));
    assert_eq!([64, 65].map(|small| plan(&[vec![(1000, 0)], vec![(9, 0); small]].concat())), [None, Some(1)]);

    let runs = Vec::from_iter([1000, 9, 9].map(|bytes| Run { bytes, ..Run::empty(Id::random()) }));
    let tail = Group { runs: runs[1..].to_vec(), first: false };
    assert_eq!(worth_reading(&Group { runs, first: true }), Some(tail));
}

#[test]
fn records_beyond_the_limits_are_refused() {
    let id = Id([1; 16]);
    let decode = |name: &str, size: u64, runs: &str| {
        let snapshot = format!(
            r#"{{"volume_id":"","volume_name":"","snapshot_id":"","snapshot_name":"","taken_ms":0,"size":{size}}}"#
        );
        let json = format!(
            r#"{{"backup":{{"name":"{name}","snapshot":{snapshot},"labels":{{}},"created_ms":0,"data_bytes":0,
            "uploaded_bytes":0}},"runs":[{runs}]}}"#
        );
        Manifest::decode(&Codec::Plain, "backups/a", &Codec::Plain.encode("backups/a", json.as_bytes()).unwrap())
    };
    let run = |bytes: u64| format!(r#"{{"id":"{id}","packs":1,"bytes":{bytes},"blocks":1}}"#);
    decode("a", 4096, &run(1)).unwrap();
    decode("b", 4096, &run(1)).unwrap_err();
    decode("a", 4097, &run(1)).unwrap_err();
    decode("a", 1 << 60, &run(1)).unwrap_err();
    decode("a", 4096, &run(u64::MAX)).unwrap_err();
    decode("a", 4096, &[run(1), run(1)].join(",")).unwrap_err();
    decode("a", 4096, &(run(1) + &" ".repeat(1 << 20))).unwrap_err();
}
