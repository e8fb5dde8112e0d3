//! Seeded property tests of the parsers and state machines.

use std::time::{Duration, Instant};

use ballast_api::nvme::Key;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use super::admin::{Admin, Subject};
use super::auth::{Keys, Transaction};
use super::command::{Command, Completion, Status};
use super::connect::{Connect, Names};
use super::health::Health;
use super::identify::{AnaState, Namespace};
use super::io::Operation;
use super::limits::{MAX_IN_CAPSULE, MAX_TRANSFER};
use super::pdu::FatalError;
use super::queue::Queue;
use super::wire::{le16, le32, put};
use crate::iscsi::digest::crc32c;
use crate::scsi::UnitState;

const UNIT: UnitState = UnitState { blocks: 1000, read_only: false };
const NAMESPACE: Namespace = Namespace {
    id: 1,
    uuid: [7; 16],
    state: UNIT,
    ana: AnaState::Inaccessible,
    health: Health { is_full: false, media_errors: 0 },
};

fn command(opcode: u8, dwords: &[(usize, u32)]) -> Command {
    let mut entry = [0; 64];
    entry[0] = opcode;
    entry[39] = 0x5a;
    dwords.iter().for_each(|(index, value)| put(&mut entry, 4 * index, value.to_le_bytes()));
    Command(entry)
}

/// A PDU with both digests.
fn pdu(kind: u8, fields: &[u8], data: &[u8]) -> Vec<u8> {
    let hlen = 8 + fields.len() as u8;
    let body = if data.is_empty() { Vec::new() } else { [data, &crc32c(data)].concat() };
    let total = u32::from(hlen) + 4 + body.len() as u32;
    let header = [&[kind, 3, hlen, hlen + 4], &total.to_le_bytes(), fields].concat();
    [&header[..], &crc32c(&header), &body].concat()
}

fn write(data: &[u8]) -> Vec<u8> {
    pdu(4, &command(1, &[(8, data.len() as u32), (9, 1 << 24)]).0, data)
}

fn host_data(tag: u16, offset: usize, data: &[u8]) -> Vec<u8> {
    pdu(6, [u32::from(tag) << 16, offset as u32, data.len() as u32, 0].map(u32::to_le_bytes).as_flattened(), data)
}

fn feed(queue: &mut Queue, bytes: &[u8]) -> Result<(), FatalError> {
    queue.space().extend_from_slice(bytes);
    queue.parse(Instant::now())?;
    queue.admit(0);
    Ok(())
}

fn output(queue: &mut Queue) -> Vec<Vec<u8>> {
    std::iter::from_fn(|| queue.next_output()).map(|output| output.pieces().concat()).collect()
}

fn initialized(digests: u8) -> Queue {
    let (mut queue, mut request) = (Queue::new(), [0; 128]);
    put(&mut request, 0, [0, 0, 128, 0, 128, 0, 0, 0, 0, 0, 0, digests]);
    feed(&mut queue, &request).unwrap();
    assert_eq!(output(&mut queue)[0][11], digests);
    queue
}

fn io_queue() -> Queue {
    let mut queue = initialized(3);
    queue.configure(1, 16);
    queue.allow_io();
    queue
}

struct Controller(Admin, Queue);

impl Controller {
    fn enabled() -> Self {
        let mut controller = Self(Admin::new(1, "nqn.a".into(), 0, &Subject::Volume(NAMESPACE)), io_queue());
        controller.call(&command(0x7f, &[(11, 0x14), (12, 1)]), &Subject::Volume(NAMESPACE));
        controller
    }

    fn call(&mut self, command: &Command, subject: &Subject) -> Vec<Vec<u8>> {
        let Self(admin, queue) = self;
        feed(queue, &pdu(4, &command.0, &[])).unwrap();
        if let Some(request) = queue.take() {
            admin.on_request(request, subject, queue);
        }
        admin.notify(Instant::now(), subject, queue);
        output(queue)
    }
}

#[test]
fn an_event_is_reported_once_until_its_log_page_is_read() {
    let mut controller = Controller::enabled();
    let with = |ana| Subject::Volume(Namespace { ana, ..NAMESPACE });
    let (request, log) = (command(0x0c, &[]), command(2, &[(8, 52), (10, 12 << 16 | 0x0c)]));
    assert!(controller.call(&request, &with(AnaState::NonOptimized)).is_empty(), "notices are not enabled");
    let responses = controller.call(&command(9, &[(10, 0x0b), (11, 0x900)]), &with(AnaState::NonOptimized));
    assert_eq!(le32(&responses[1], 8), 0x0c_03_02);
    assert!(controller.call(&request, &with(AnaState::Optimized)).is_empty(), "the notice is masked");
    let responses = controller.call(&log, &with(AnaState::Optimized));
    assert_eq!((responses.len(), responses[0][28 + 32]), (1, AnaState::Optimized as u8));
    let grown = Namespace { ana: AnaState::Optimized, state: UnitState { blocks: 2000, ..UNIT }, ..NAMESPACE };
    assert_eq!(le32(&controller.call(&command(0x18, &[]), &Subject::Volume(grown))[1], 8), 0x04_00_02);
    controller.call(&command(2, &[(8, 4), (10, 4)]), &Subject::Volume(grown));
    controller.call(&request, &Subject::Volume(grown));
    controller.0.notify(Instant::now() + Duration::from_secs(60), &Subject::Volume(grown), &mut controller.1);
    assert_eq!(le32(&output(&mut controller.1)[0], 8), 0x04_00_02, "growth is announced again");
}

#[test]
fn an_oversized_pdu_is_refused_by_its_header() {
    assert_eq!(feed(&mut initialized(3), &write(&[0; 8193])[..76]), Err(FatalError::TooLong));
    assert_eq!(feed(&mut io_queue(), &write(&vec![0; MAX_IN_CAPSULE + 1])[..76]), Err(FatalError::TooLong));
    assert_eq!(feed(&mut io_queue(), &write(&[0; 512]).repeat(17)), Err(FatalError::Sequence));
}

#[test]
fn a_termination_request_quotes_the_faulty_header() {
    let (mut queue, faulty) = (initialized(3), write(&[0; 8193]));
    assert_eq!(feed(&mut queue, &faulty[..76]), Err(FatalError::TooLong));
    let request = output(&mut queue).remove(0);
    assert_eq!((&request[..4], le32(&request, 4), &request[24..]), (&[3, 0, 24, 0][..], 48, &faulty[..24]));
}

#[test]
fn a_host_that_withholds_requested_data_cannot_fill_memory() {
    let mut queue = io_queue();
    feed(&mut queue, &pdu(4, &command(1, &[(8, MAX_TRANSFER as u32)]).0, &[]).repeat(2)).unwrap();
    assert_eq!(output(&mut queue).len(), 1, "only one transfer fits");
    assert!(queue.wants_input(0));
    feed(&mut queue, &write(&vec![0; MAX_IN_CAPSULE]).repeat(10)).unwrap();
    assert_eq!(queue.held(), MAX_TRANSFER + 2 * MAX_IN_CAPSULE);
    assert_eq!(Status(le16(&output(&mut queue)[7], 22) >> 1), Status::PATH_ERROR);
    assert_eq!(feed(&mut queue, &host_data(0, 512, &[0; 512])), Err(FatalError::OutOfRange));
}

/// Mostly values that mean something, so that commands get past the first check.
fn dword() -> impl Strategy<Value = u32> {
    prop_oneof![4 => 0..16u32, 4 => select(vec![0, 1, 0x70, 512, 999, 4096, 0x03ff_000c, u32::MAX]), 1 => any::<u32>()]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 512, ..ProptestConfig::default() })]

    #[test]
    fn data_arrives_whole_however_it_is_split(data in vec(any::<u8>(), 1..900), piece in 1..1000usize, read in 1..300usize) {
        let mut queue = io_queue();
        feed(&mut queue, &pdu(4, &command(1, &[(8, data.len() as u32)]).0, &[])).unwrap();
        let tag = le16(&output(&mut queue)[0], 10);
        let pieces = data.chunks(piece).enumerate().flat_map(|(index, part)| host_data(tag, index * piece, part));
        for bytes in pieces.chain(write(&data)).collect::<Vec<_>>().chunks(read) {
            feed(&mut queue, bytes).unwrap();
        }
        for _ in 0..2 {
            let request = queue.take().unwrap();
            prop_assert_eq!(&request.data, &data);
            queue.complete(request.ticket, Completion::default());
        }
        prop_assert_eq!(queue.held(), 0);
    }

    #[test]
    fn a_flipped_bit_never_yields_a_command(at: Index, bit in 0..8u8, is_requested: bool) {
        let (mut queue, mut bytes) = (io_queue(), write(&[5; 64]));
        if is_requested {
            feed(&mut queue, &pdu(4, &command(1, &[(8, 64)]).0, &[])).unwrap();
            bytes = host_data(le16(&output(&mut queue)[0], 10), 0, &[5; 64]);
        }
        *at.get_mut(&mut bytes) ^= 1 << bit;
        _ = feed(&mut queue, &bytes);
        prop_assert!(queue.take().is_none());
        prop_assert_eq!(output(&mut queue).len(), usize::from(bytes[0] != 2), "the host is told");
    }

    #[test]
    fn arbitrary_lengths_allocate_little(
        (kind, hlen) in select(vec![(4, 72), (6, 24), (0, 128)]), pdo: u8, has_digest: bool,
        total in prop_oneof![0..300u32, any::<u32>()], rest in vec(any::<u8>(), 0..400),
    ) {
        let flags = u8::from(has_digest) * 2;
        let mut queue = initialized(flags);
        _ = feed(&mut queue, &[&[kind, flags, hlen, pdo], &total.to_le_bytes(), &rest[..]].concat());
        prop_assert!(queue.space().capacity() <= 128 << 10);
    }

    #[test]
    fn every_admin_command_gets_one_response(
        commands in vec((select(vec![2, 6, 8, 9, 10, 0x18, 0x7f, 0x80]), vec(dword(), 6)), 20), is_discovery: bool,
    ) {
        let discovery = Subject::Discovery(vec!["n".repeat(223)], vec!["[::1]:4420".parse().unwrap()]);
        let subject = if is_discovery { discovery } else { Subject::Volume(NAMESPACE) };
        for (opcode, values) in commands {
            let fields: Vec<_> = [1, 8, 10, 11, 12, 13].into_iter().zip(values).collect();
            prop_assert_eq!(Controller::enabled().call(&command(opcode, &fields), &subject).len(), 1);
        }
    }

    #[test]
    fn accepted_ranges_lie_within_the_volume(low in dword(), high in select(vec![0, u32::MAX]), count in dword()) {
        let parsed = Operation::parse(&command(8, &[(1, 1), (10, low), (11, high), (12, count)]), &[], 1, UNIT);
        let (start, end) = (u64::from(low), u64::from(low) + u64::from(count as u16) + 1);
        let expected = (high == 0 && end <= UNIT.blocks).then_some(Operation::WriteZeroes(start * 512..end * 512));
        prop_assert_eq!(parsed, expected.ok_or(Status::OUT_OF_RANGE));
    }

    #[test]
    fn deallocation_covers_each_listed_block_once(list in vec((0..80u32, 0..20u32), 1..10)) {
        let data: Vec<u8> = list.iter().flat_map(|&(lba, len)| [0, len, lba, 0]).flat_map(u32::to_le_bytes).collect();
        let command = command(9, &[(1, 1), (10, list.len() as u32 - 1), (11, 4)]);
        let Ok(Operation::Deallocate(ranges)) = Operation::parse(&command, &data, 1, UNIT) else { panic!("refused") };
        for block in 0..100 {
            let is_listed = list.iter().any(|&(lba, len)| (lba..lba + len).contains(&block));
            let times = ranges.iter().filter(|range| range.contains(&(u64::from(block) * 512))).count();
            prop_assert_eq!(times, usize::from(is_listed));
        }
        prop_assert_eq!(Operation::parse(&command, &data[1..], 1, UNIT), Err(Status::SGL_LENGTH));
        prop_assert_eq!(Operation::parse(&command, &data, 1, UnitState { read_only: true, ..UNIT }), Err(Status::WRITE_PROTECTED));
    }

    #[test]
    fn connect_accepts_only_printable_names_and_sizes_within_the_limits(host in "[a-z]{0,255}\n?", queue in 0..12u32, size in 0..150u32) {
        let mut data = [0; 1024];
        put(&mut data, 16, [0xff; 2]);
        put(&mut data, 256, "nqn.a");
        put(&mut data, 512, &host);
        let is_valid = (1..=223).contains(&host.len()) && !host.contains('\n') && queue <= 8 && (1..128).contains(&size);
        prop_assert_eq!(Connect::parse(&command(0x7f, &[(1, 1), (10, queue << 16), (11, size)]), &data).is_ok(), is_valid);
    }

    #[test]
    fn no_sequence_of_messages_authenticates_without_the_key(steps in vec((0..4usize, 0..200usize, any::<(Index, u8)>()), 1..8)) {
        let keys = Keys { host: Key::of_secret(b"a long secret").unwrap(), controller: None };
        let mut transaction = Transaction::new(Names { host: "h".into(), proof: None, subsystem: "s".into() }, keys, [9; _]);
        let call = |kind, len: usize| command(0x7f, &[(1, kind), (8, len as u32), (10, 0xe901_0100), (11, len as u32)]);
        let starts: [&[u8]; 4] = [&[0, 0, 0, 0, 0, 0, 0, 1, 1, 0, 1, 1, 1], &[1, 2, 0, 0, 0, 0, 32], &[1, 4], &[0, 0xf0]];
        for (index, (kind, len, (at, byte))) in steps.into_iter().enumerate() {
            let mut message = starts[if index == 0 { kind / 3 * 2 } else { kind }].to_vec();
            message.resize(200, 0);
            *at.get_mut(&mut message) = byte;
            transaction.on_command(&call(5, len), &message[..len]);
            prop_assert_ne!(transaction.verdict(), Some(true));
            transaction.on_command(&call(6, 4096), &[]);
            prop_assert_ne!(transaction.verdict(), Some(true));
        }
    }
}
