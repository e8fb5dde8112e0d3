//! The data structures of Identify (Base and NVM, "Identify command").
//!
//! All but the controller id is derived from the volume, so that a host takes two targets for one subsystem.

use ballast_api::BLOCK_SIZE;
use ballast_api::nvme::MODEL;
use ballast_client::{ATOMIC, LOGICAL_BLOCK};
use data_encoding::HEXLOWER;

use super::command::{ALL_NAMESPACES, COMMAND_LEN, Command, Completion, Status};
use super::health::Health;
use super::limits::{DEALLOCATE_BLOCKS, KEEP_ALIVE_STEP, MAX_DEPTH, MAX_EVENT_REQUESTS, MAX_IN_CAPSULE, MAX_TRANSFER};
use super::wire::{put, put_ascii};
use crate::scsi::UnitState;

/// The version that controllers report: 1.4.0.
pub(super) const VERSION: u32 = 0x0001_0400;
pub(super) const FIRMWARE: &str = env!("CARGO_PKG_VERSION");
pub(super) const ANA_GROUP: u32 = 1;
/// Bits of OAES and of the Asynchronous Event Configuration.
pub(super) const NAMESPACE_NOTICES: u32 = 1 << 8;
pub(super) const ANA_NOTICES: u32 = 1 << 11;
const PAGE: usize = 4096;

/// Base, "Asymmetric Namespace Access Reporting".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AnaState {
    Optimized = 1,
    NonOptimized = 2,
    Inaccessible = 3,
}

/// A volume as one controller sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Namespace {
    /// A controller has only this one. See [`crate::hosts`] for why it is not always 1.
    pub(crate) id: u32,
    pub(crate) uuid: [u8; 16],
    pub(crate) state: UnitState,
    pub(crate) ana: AnaState,
    pub(crate) health: Health,
}

/// `namespace` is `None` on a discovery controller.
pub(super) fn identify(
    command: &Command,
    id: u16,
    nqn: &str,
    namespace: Option<&Namespace>,
) -> Result<Completion, Status> {
    command.expect_data_len(PAGE as u64)?;
    let mut page = vec![0; PAGE];
    let (cns, is_nvm_set) = (command.0[40], command.0[47] == 0);
    match (cns, namespace, command.namespace()) {
        (0, Some(namespace), asked) if asked == namespace.id => describe_namespace(&mut page, namespace),
        // An id that is valid but inactive.
        (0, Some(namespace), asked) if (1..namespace.id).contains(&asked) => {}
        (1, ..) => describe_controller(&mut page, id, nqn, namespace),
        // The active namespaces above the given id.
        (2, Some(namespace), after) if after < namespace.id => put(&mut page, 0, namespace.id.to_le_bytes()),
        (2, Some(_), after) if after < ALL_NAMESPACES - 1 => {}
        // The identification descriptors: NGUID and UUID.
        (3, Some(Namespace { id, uuid, .. }), asked) if asked == *id => {
            put(&mut page, 0, [&[2, 16, 0, 0][..], uuid, &[3, 16, 0, 0], uuid].concat());
        }
        // The namespace and the controller in the NVM command set.
        (5, Some(namespace), asked) if is_nvm_set && asked == namespace.id => {}
        (6, Some(_), _) if is_nvm_set => {
            page[1] = 13; // WZSL: 32 MiB, all that the command can express
            page[3] = u8::MAX; // DMRL
            put(&mut page, 4, DEALLOCATE_BLOCKS.to_le_bytes()); // DMRSL
            put(&mut page, 8, (u64::from(u8::MAX) * u64::from(DEALLOCATE_BLOCKS)).to_le_bytes()); // DMSL
        }
        (0 | 2 | 3, Some(_), _) => return Err(Status::INVALID_NAMESPACE),
        _ => return Err(Status::INVALID_FIELD),
    }
    Ok(Completion::data(page))
}

/// A size as a zero-based number of logical blocks.
fn blocks(bytes: u64) -> [u8; 2] {
    ((bytes / LOGICAL_BLOCK - 1) as u16).to_le_bytes()
}

fn describe_controller(page: &mut [u8], id: u16, nqn: &str, namespace: Option<&Namespace>) {
    put_ascii(&mut page[4..24], &namespace.map(|namespace| HEXLOWER.encode(&namespace.uuid)).unwrap_or_default());
    put_ascii(&mut page[24..64], MODEL);
    put_ascii(&mut page[64..72], FIRMWARE);
    page[77] = (MAX_TRANSFER / PAGE).ilog2() as u8; // MDTS
    put(page, 78, id.to_le_bytes());
    put(page, 80, VERSION.to_le_bytes());
    page[111] = if namespace.is_some() { 1 } else { 2 }; // CNTRLTYPE: I/O or discovery
    page[259] = MAX_EVENT_REQUESTS - 1; // AERL
    page[261] = 0b100; // LPA: log page offsets
    put(page, 320, ((KEEP_ALIVE_STEP.as_millis() / 100) as u16).to_le_bytes()); // KAS
    put(page, 514, MAX_DEPTH.to_le_bytes()); // MAXCMD
    put(page, 536, (1_u32 | 1 << 20 | 1 << 21).to_le_bytes()); // SGLS: offsets and transport descriptors
    put(page, 768, nqn);
    let Some(namespace) = namespace else { return };
    page[76] = 0b1011; // CMIC: several ports, several controllers, ANA
    put(page, 92, (NAMESPACE_NOTICES | ANA_NOTICES).to_le_bytes()); // OAES
    page[96] = 1; // CTRATT: 128-bit host identifiers
    page[260] = 0b11; // FRMW: one read-only slot
    page[342] = 10; // ANATT, in seconds
    page[343] = 0b0100_0111; // ANACAP: three states, and a fixed group
    put(page, 344, ANA_GROUP.to_le_bytes()); // ANAGRPMAX
    put(page, 348, ANA_GROUP.to_le_bytes()); // NANAGRPID
    put(page, 512, [0x66, 0x44]); // SQES, CQES
    put(page, 516, namespace.id.to_le_bytes()); // NN
    page[520] = 0b1101; // ONCS: Compare, Dataset Management, Write Zeroes
    page[525] = 0b110; // VWC: no volatile cache, and Flush accepts the broadcast namespace
    put(page, 540, 1_u32.to_le_bytes()); // MNAN
    put(page, 1792, (((COMMAND_LEN + MAX_IN_CAPSULE) / 16) as u32).to_le_bytes()); // IOCCSZ
    page[1796] = 1; // IORCSZ
    page[1803] = 1; // MSDBD
}

fn describe_namespace(page: &mut [u8], namespace: &Namespace) {
    let size = namespace.state.blocks;
    let used = if namespace.ana == AnaState::Inaccessible { 0 } else { size };
    put(page, 0, [size, size, used].map(u64::to_le_bytes).as_flattened()); // NSZE, NCAP, NUSE
    page[24] = 0b1_0010; // NSFEAT: the atomicity and granularity fields are valid
    page[30] = 1; // NMIC: shared
    page[33] = 0b1001; // DLFEAT: deallocated blocks read as zeroes, and Write Zeroes deallocates
    put(page, 34, blocks(ATOMIC).repeat(2)); // NAWUN, NAWUPF
    put(page, 64, blocks(BLOCK_SIZE as u64).repeat(4)); // NPWG, NPWA, NPDG, NPDA
    put(page, 72, blocks(MAX_TRANSFER as u64)); // NOWS
    put(page, 92, ANA_GROUP.to_le_bytes());
    page[99] = namespace.state.read_only.into(); // NSATTR
    put(page, 104, namespace.uuid); // NGUID
    page[130] = LOGICAL_BLOCK.ilog2() as u8; // LBADS of format 0
}
