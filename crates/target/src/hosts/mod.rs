//! Keeps a host that left without logging out from writing through its old mount to other contents.
//!
//! An *attachment* is recorded before its login succeeds, and forgotten when its host logs out. It becomes *outdated*
//! when its volume is reverted, rolled back or salvaged, or when another volume takes the name. The rules shut out only
//! outdated attachments, so that their hosts can attach afresh:
//!
//! | Host | A reconnect is recognised by | It then gets |
//! |---|---|---|
//! | iSCSI | The same ISID | No login |
//! | iSCSI with several sessions, as for multipath | Its name | No login, until it is readmitted |
//! | iSCSI with a new random ISID for each connection | I/O before a probe and READ CAPACITY | An error for all I/O |
//! | NVMe | The old namespace id | An error for all I/O, because the host sees the volume under a new id |

mod records;
pub(crate) mod rules;

pub use records::{HostRecords, RecordedHost};
