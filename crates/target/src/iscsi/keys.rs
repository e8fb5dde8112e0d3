//! Operational keys (RFC 7143 section 13): limits, defaults and the result function of each.

use super::digest::Digests;
use super::text::{boolean, number, yes_no};

/// Largest data segment that the target accepts. One PDU then holds a typical block-layer request
/// (128-256 KiB), and one such buffer per connection is cheap.
pub const MAX_RECV_DATA: u32 = 256 * 1024;
/// Largest data segment before negotiation, and the default of MaxRecvDataSegmentLength
/// (section 13.12).
pub const DEFAULT_RECV_DATA: u32 = 8192;
/// Largest sequence of solicited data: the largest multiple of 4 KiB that fits in 24 bits.
pub const MAX_BURST: u32 = 16 * 1024 * 1024 - 4096;
/// Most unsolicited data per command. A session can have at most 128 times this amount outstanding.
pub const FIRST_BURST: u32 = 256 * 1024;
/// Most outstanding R2Ts per command. More would only help on long fat networks.
pub const MAX_OUTSTANDING_R2T: u32 = 8;

/// The target's side of the negotiation: the limits above, adjusted by the administrator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offer {
    /// Allow `HeaderDigest=None`.
    pub header_none: bool,
    /// Allow `HeaderDigest=CRC32C`.
    pub header_crc32c: bool,
    /// Allow `DataDigest=None`.
    pub data_none: bool,
    /// Allow `DataDigest=CRC32C`.
    pub data_crc32c: bool,
    /// MaxRecvDataSegmentLength that the target declares.
    pub max_recv_data: u32,
    /// Upper limit of MaxBurstLength.
    pub max_burst: u32,
    /// Upper limit of FirstBurstLength.
    pub first_burst: u32,
    /// Accept immediate data in the command PDU.
    pub immediate_data: bool,
    /// Require an R2T before the first Data-Out.
    pub initial_r2t: bool,
    /// Upper limit of MaxOutstandingR2T.
    pub max_outstanding_r2t: u32,
}

impl Default for Offer {
    fn default() -> Self {
        Self {
            header_none: true,
            header_crc32c: true,
            data_none: true,
            data_crc32c: true,
            max_recv_data: MAX_RECV_DATA,
            max_burst: MAX_BURST,
            first_burst: FIRST_BURST,
            immediate_data: true,
            initial_r2t: false,
            max_outstanding_r2t: MAX_OUTSTANDING_R2T,
        }
    }
}

/// The negotiated parameters, initialized to the RFC's defaults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Params {
    /// Digests of the full feature phase.
    pub digests: Digests,
    /// Largest data segment that the target may send.
    pub max_send_data: u32,
    /// MaxBurstLength.
    pub max_burst: u32,
    /// FirstBurstLength.
    pub first_burst: u32,
    /// InitialR2T.
    pub initial_r2t: bool,
    /// ImmediateData.
    pub immediate_data: bool,
    /// MaxOutstandingR2T.
    pub max_outstanding_r2t: u32,
    /// DefaultTime2Wait in seconds.
    pub time2wait: u16,
    /// DefaultTime2Retain in seconds.
    pub time2retain: u16,
}

impl Default for Params {
    fn default() -> Self {
        Self {
            digests: Digests::default(),
            max_send_data: DEFAULT_RECV_DATA,
            max_burst: 262_144,
            first_burst: 65_536,
            initial_r2t: true,
            immediate_data: true,
            max_outstanding_r2t: 1,
            time2wait: 2,
            time2retain: 20,
        }
    }
}

/// The target's response to one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The key is declarative and needs no response.
    Silent,
    /// The result, or `Reject` / `NotUnderstood`.
    Value(String),
    /// The value is unusable, and the only way to report that is to fail the login.
    Invalid,
}

fn reject() -> Answer {
    Answer::Value("Reject".into())
}

/// Section 6.2.1: the result is the first value in the initiator's list that the target supports.
fn choose_digest(value: &str, none: bool, crc32c: bool) -> Option<bool> {
    value.split(',').find_map(|v| match v {
        "None" if none => Some(false),
        "CRC32C" if crc32c => Some(true),
        _ => None,
    })
}

fn in_range(value: &str, low: u32, high: u32) -> Option<u32> {
    number(value).filter(|n| (low..=high).contains(n))
}

/// Negotiates one key offered by the initiator. Identity and security keys are handled by the login
/// state machine instead.
pub fn negotiate(params: &mut Params, offer: &Offer, key: &str, value: &str) -> Answer {
    let minimum = |low, high, ours: u32, slot: &mut u32| match in_range(value, low, high) {
        Some(theirs) => {
            *slot = theirs.min(ours);
            Answer::Value(slot.to_string())
        }
        None => reject(),
    };
    let digest = |none, crc32c, slot: &mut bool| match choose_digest(value, none, crc32c) {
        Some(on) => {
            *slot = on;
            Answer::Value(if on { "CRC32C" } else { "None" }.into())
        }
        None => reject(),
    };
    const LENGTH: u32 = (1 << 24) - 1; // sections 13.12-13.14: 512 to 2^24-1
    match key {
        "HeaderDigest" => digest(offer.header_none, offer.header_crc32c, &mut params.digests.header), // 13.1
        "DataDigest" => digest(offer.data_none, offer.data_crc32c, &mut params.digests.data),
        "MaxConnections" => minimum(1, 65535, 1, &mut 0), // 13.2: one connection per session
        "InitialR2T" => match boolean(value) {
            // 13.10: OR
            Some(theirs) => {
                params.initial_r2t = theirs || offer.initial_r2t;
                Answer::Value(yes_no(params.initial_r2t).into())
            }
            None => reject(),
        },
        "ImmediateData" => match boolean(value) {
            // 13.11: AND
            Some(theirs) => {
                params.immediate_data = theirs && offer.immediate_data;
                Answer::Value(yes_no(params.immediate_data).into())
            }
            None => reject(),
        },
        "MaxRecvDataSegmentLength" => match in_range(value, 512, LENGTH) {
            // 13.12: declarative; the initiator's receive limit is the target's send limit
            Some(theirs) => {
                params.max_send_data = theirs;
                Answer::Silent
            }
            None => Answer::Invalid,
        },
        "MaxBurstLength" => minimum(512, LENGTH, offer.max_burst, &mut params.max_burst), // 13.13
        "FirstBurstLength" => minimum(512, LENGTH, offer.first_burst, &mut params.first_burst), // 13.14
        "DefaultTime2Wait" => match in_range(value, 0, 3600) {
            // 13.15: maximum
            Some(theirs) => {
                params.time2wait = (theirs as u16).max(Params::default().time2wait);
                Answer::Value(params.time2wait.to_string())
            }
            None => reject(),
        },
        "DefaultTime2Retain" => match in_range(value, 0, 3600) {
            // 13.16: minimum; level 0 retains no tasks after a connection is lost
            Some(_) => {
                params.time2retain = 0;
                Answer::Value("0".into())
            }
            None => reject(),
        },
        "MaxOutstandingR2T" => minimum(1, 65535, offer.max_outstanding_r2t, &mut params.max_outstanding_r2t), // 13.17
        // 13.18, 13.19: OR with Yes, so data is always in order
        "DataPDUInOrder" | "DataSequenceInOrder" => match boolean(value) {
            Some(_) => Answer::Value("Yes".into()),
            None => reject(),
        },
        "ErrorRecoveryLevel" => minimum(0, 2, 0, &mut 0),  // 13.20
        "iSCSIProtocolLevel" => minimum(0, 31, 1, &mut 0), // RFC 7144 section 7.1.1: RFC 7143 is level 1
        "TaskReporting" => Answer::Value(
            // 13.23: RFC 3720 semantics of task management
            if value.split(',').any(|v| v == "RFC3720") { "RFC3720" } else { "Reject" }.into(),
        ),
        // 13.25: markers are obsolete, so the response is always No and the intervals are irrelevant
        "IFMarker" | "OFMarker" => Answer::Value("No".into()),
        "IFMarkInt" | "OFMarkInt" => Answer::Value("Irrelevant".into()),
        "InitiatorAlias" => Answer::Silent,
        _ => Answer::Value("NotUnderstood".into()),
    }
}

/// Caps FirstBurstLength at MaxBurstLength (section 13.14). Called once, at the end of negotiation.
pub fn settle(params: &mut Params) {
    params.first_burst = params.first_burst.min(params.max_burst);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn negotiate_key(key: &str, value: &str) -> (Answer, Params) {
        let mut p = Params::default();
        let a = negotiate(&mut p, &Offer::default(), key, value);
        (a, p)
    }

    fn value(s: &str) -> Answer {
        Answer::Value(s.into())
    }

    #[test]
    fn each_key_follows_its_result_function() {
        assert_eq!(negotiate_key("InitialR2T", "No").0, value("No"));
        assert_eq!(negotiate_key("InitialR2T", "Yes").0, value("Yes"));
        assert_eq!(negotiate_key("ImmediateData", "No").0, value("No"));
        assert_eq!(negotiate_key("MaxBurstLength", "16776192").0, value(&MAX_BURST.min(16_776_192).to_string()));
        assert_eq!(negotiate_key("FirstBurstLength", "0x10000").0, value("65536"));
        assert_eq!(negotiate_key("MaxConnections", "8").0, value("1"));
        assert_eq!(negotiate_key("ErrorRecoveryLevel", "2").0, value("0"));
        assert_eq!(negotiate_key("DataPDUInOrder", "No").0, value("Yes"));
        assert_eq!(negotiate_key("DefaultTime2Wait", "5").0, value("5"));
        assert_eq!(negotiate_key("DefaultTime2Retain", "60").0, value("0"));
        assert_eq!(negotiate_key("OFMarkInt", "2048~2048").0, value("Irrelevant"));
        assert_eq!(negotiate_key("X-com.example.key", "1").0, value("NotUnderstood"));
        assert_eq!(negotiate_key("TaskReporting", "FastAbort,RFC3720").0, value("RFC3720"));
    }

    #[test]
    fn digests_follow_the_order_of_the_offer() {
        assert_eq!(negotiate_key("HeaderDigest", "CRC32C,None").0, value("CRC32C"));
        assert!(negotiate_key("HeaderDigest", "CRC32C,None").1.digests.header);
        assert_eq!(negotiate_key("DataDigest", "None,CRC32C").0, value("None"));
        assert_eq!(negotiate_key("DataDigest", "X-md5,CRC32C").0, value("CRC32C"));
        assert_eq!(negotiate_key("DataDigest", "X-md5").0, value("Reject"));
        let strict = Offer { header_none: false, ..Offer::default() };
        assert_eq!(negotiate(&mut Params::default(), &strict, "HeaderDigest", "None"), value("Reject"));
    }

    #[test]
    fn bad_values_are_rejected() {
        assert_eq!(negotiate_key("MaxBurstLength", "100").0, value("Reject"));
        assert_eq!(negotiate_key("MaxBurstLength", "16777216").0, value("Reject"));
        assert_eq!(negotiate_key("InitialR2T", "maybe").0, value("Reject"));
        assert_eq!(negotiate_key("MaxRecvDataSegmentLength", "0").0, Answer::Invalid);
        assert_eq!(
            negotiate_key("MaxRecvDataSegmentLength", "4096"),
            (Answer::Silent, Params { max_send_data: 4096, ..Params::default() })
        );
    }

    #[test]
    fn first_burst_stays_below_max_burst() {
        let mut p = Params { max_burst: 4096, ..Params::default() };
        settle(&mut p);
        assert_eq!(p.first_burst, 4096);
    }

    proptest! {
        #[test]
        fn results_never_exceed_the_offer(key in prop::sample::select(vec!["MaxBurstLength", "FirstBurstLength", "MaxOutstandingR2T"]), n: u32) {
            let (_, p) = negotiate_key(key, &n.to_string());
            prop_assert!(p.max_burst <= MAX_BURST && p.first_burst <= FIRST_BURST && p.max_outstanding_r2t <= MAX_OUTSTANDING_R2T);
        }
    }
}
