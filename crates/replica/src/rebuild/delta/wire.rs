//! Conversions between the pool's rebuild types and `proto/rebuild.proto`.

use ballast_api::replica::{BeginPassRequest, RebuildBlock, SnapshotHeader, WritePieceRequest};
use ballast_api::{BlockCount, SnapshotId, VolumeId};
use ballast_pool::History;
use ballast_pool::rebuild::{ChangedBlock, Offer, Piece, SharedOrigin};
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::model::codec::{log_id_from_wire, log_id_of, log_id_to_wire, mark_of};
use crate::rebuild::full::receive::snapshot_from_wire;
use crate::rebuild::full::send::snapshot_to_wire;
use crate::rebuild::transfers::Shortfall;

/// Metadata of `BeginPass`, whose message is frozen. With it, a receiver that would have to be emptied
/// responds with [`NOT_IN_PLACE`] instead.
pub(super) const IN_PLACE: &str = "ballast-in-place";
pub(super) const NOT_IN_PLACE: tonic::Code = tonic::Code::AlreadyExists;

/// Metadata of the first `WritePiece` of a pass that needs no new offer: the position of its snapshot. A
/// receiver that supports this has the key in its response to `BeginPass`.
pub(super) const NEXT_VIEW: &str = "ballast-next-view";

/// Metadata of `BeginPass`: a [`SharedOrigin`]. It also shows that the sender can leave those blocks out.
const ORIGIN: &str = "ballast-origin-bin";

pub(super) fn encode_origin(metadata: &mut MetadataMap, origin: SharedOrigin) {
    let fields = [&origin.volume.as_bytes()[..], origin.snapshot.as_bytes(), &origin.blocks.to_le_bytes()];
    metadata.insert_bin(ORIGIN, MetadataValue::from_bytes(&fields.concat()));
}

pub(super) fn decode_origin(metadata: &MetadataMap) -> Option<SharedOrigin> {
    let bytes = metadata.get_bin(ORIGIN)?.to_bytes().ok()?;
    let (volume, rest) = bytes.split_first_chunk()?;
    let (snapshot, blocks) = rest.split_first_chunk()?;
    let blocks = u64::from_le_bytes(*blocks.first_chunk()?);
    Some(SharedOrigin { volume: VolumeId::from_bytes(*volume), snapshot: SnapshotId::from_bytes(*snapshot), blocks })
}

/// Metadata of a refusal of `BeginPass`: the fields of a [`Shortfall`].
const LEAST: &str = "ballast-shortfall-least";
const WANTED: &str = "ballast-shortfall-wanted";

pub(super) fn encode_shortfall(mut status: tonic::Status, shortfall: Shortfall) -> tonic::Status {
    status.metadata_mut().insert(LEAST, shortfall.least.into());
    status.metadata_mut().insert(WANTED, shortfall.wanted.into());
    status
}

pub(super) fn decode_shortfall(status: &tonic::Status) -> Option<Shortfall> {
    let field = |key| status.metadata().get(key)?.to_str().ok()?.parse().ok();
    Some(Shortfall { least: field(LEAST)?, wanted: field(WANTED)? })
}

/// `header` names the sender and the receiver.
pub(super) fn encode_offer(offer: &Offer, header: SnapshotHeader) -> BeginPassRequest {
    BeginPassRequest {
        source: Some(SnapshotHeader {
            last_log: Some(log_id_to_wire(&log_id_of(&offer.applied))),
            capacity: offer.capacity.0,
            births_base: offer.history.base,
            snapshots: offer.history.snapshots.iter().map(snapshot_to_wire).collect(),
            mapped: offer.blocks,
            ..header
        }),
        exact_after: offer.exact_after,
        bookmarks: offer.bookmarks.clone(),
        rolled_back: offer.rolled_back,
        ..BeginPassRequest::default()
    }
}

pub(super) fn decode_offer(request: &BeginPassRequest) -> Option<Offer> {
    let header = request.source.as_ref()?;
    let snapshots = header.snapshots.iter().map(snapshot_from_wire).collect::<Result<_, _>>().ok()?;
    Some(Offer {
        applied: mark_of(&log_id_from_wire(header.last_log?)),
        capacity: BlockCount(header.capacity),
        history: History { base: header.births_base, snapshots },
        blocks: header.mapped,
        exact_after: request.exact_after,
        bookmarks: request.bookmarks.clone(),
        rolled_back: request.rolled_back,
    })
}

pub(super) fn encode_piece(piece: Piece) -> WritePieceRequest {
    let mut last = piece.range.start;
    let bounds = piece.holes.iter().flat_map(|hole| [hole.start, hole.end]);
    WritePieceRequest {
        start: piece.range.start,
        end: piece.range.end,
        holes: bounds.map(|bound| bound - std::mem::replace(&mut last, bound)).collect(),
        blocks: piece.blocks.iter().map(|&ChangedBlock { lba, birth, crc }| RebuildBlock { lba, birth, crc }).collect(),
        payload: piece.payload,
        newest: piece.newest,
        exact_after: piece.exact_after,
        ..WritePieceRequest::default()
    }
}

pub(super) fn decode_piece(request: WritePieceRequest) -> Option<Piece> {
    let mut last = request.start;
    let hole = |pair: &[u64]| {
        let start = last.checked_add(*pair.first()?)?;
        last = start.checked_add(*pair.get(1)?)?;
        Some(start..last)
    };
    Some(Piece {
        range: request.start..request.end,
        holes: request.holes.chunks(2).map(hole).collect::<Option<_>>()?,
        blocks: request
            .blocks
            .iter()
            .map(|&RebuildBlock { lba, birth, crc }| ChangedBlock { lba, birth, crc })
            .collect(),
        payload: request.payload,
        newest: request.newest,
        exact_after: request.exact_after,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_short_list_of_holes_round_trips_or_is_refused() {
        const VALUES: [u64; 4] = [0, 1, 700, u64::MAX - 600];
        for (length, digits) in (0..5).flat_map(|length| (0..4_usize.pow(length)).map(move |digits| (length, digits))) {
            let holes: Vec<u64> = (0..length).map(|at| VALUES[digits >> (2 * at) & 3]).collect();
            let valid = length % 2 == 0 && holes.iter().try_fold(512_u64, |sum, step| sum.checked_add(*step)).is_some();
            let request = WritePieceRequest { start: 512, holes, ..WritePieceRequest::default() };
            assert_eq!(decode_piece(request.clone()).map(encode_piece), valid.then_some(request));
        }
    }
}
