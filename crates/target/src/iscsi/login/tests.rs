use super::*;
use crate::iscsi::pdu::Pdu;
use proptest::prelude::*;

struct OpenTarget;
impl Directory for OpenTarget {
    fn access(&self, _: &str, target: Option<&str>) -> Result<Access, LoginStatus> {
        if target.is_none_or(|iqn| iqn == "iqn.t") { Ok(Access::Open) } else { Err(LoginStatus::NotFound) }
    }
}

const CHALLENGE: Challenge = Challenge { id: 3, bytes: [0x5a; 32] };

fn machine() -> LoginMachine {
    LoginMachine::new(Offer::default(), 77, CHALLENGE)
}

/// Requires CHAP, and admits only the initiator iqn.i.
struct ChapTarget;
impl Directory for ChapTarget {
    fn access(&self, initiator: &str, _: Option<&str>) -> Result<Access, LoginStatus> {
        if initiator != "iqn.i" {
            return Err(LoginStatus::Forbidden);
        }
        let account = Credentials::new("user", "initiator-secret").unwrap();
        Ok(Access::Chap(Arc::new(ChapAccount::new(account, None).unwrap())))
    }
}

fn chap_response() -> String {
    // printf '\003initiator-secretZZZ...' | md5sum, with 32 Zs (5Ah)
    "CHAP_N=user\nCHAP_R=0x6349f60d623a81c87fe9722bbe5fb8b2\n".to_owned()
}

fn request(csg: u8, nsg: u8, transit: bool) -> LoginRequest {
    LoginRequest {
        transit,
        more: false,
        csg,
        nsg,
        version_max: 0,
        version_min: 0,
        isid: [0x80, 1, 2, 3, 4, 5],
        tsih: 0,
        itt: 9,
        cid: 1,
        cmd_sn: 100,
        exp_stat_sn: 50,
    }
}

fn pdu(request: LoginRequest, text: &str) -> Pdu {
    Pdu { bhs: request.encode(), ahs: Bytes::new(), data: Bytes::from(text.replace('\n', "\0")), data_ok: true }
}

const NAMES: &str = "InitiatorName=iqn.i\nTargetName=iqn.t\n";

fn failed(step: LoginStep) -> LoginStatus {
    match step {
        LoginStep::Fail(reply, status) => {
            assert_eq!(LoginResponse::decode(&reply.bhs).status, status.code());
            status
        }
        other => panic!("login did not fail: {other:?}"),
    }
}

fn text_of(reply: &OutPdu) -> String {
    String::from_utf8(reply.data.to_vec()).unwrap().replace('\0', "\n")
}

#[test]
fn login_through_both_stages_reaches_the_full_feature_phase() {
    let mut m = machine();
    let LoginStep::Continue(reply) =
        m.on_pdu(&pdu(request(0, 1, true), &format!("{NAMES}AuthMethod=CHAP,None\n")), &OpenTarget)
    else {
        panic!()
    };
    let r = LoginResponse::decode(&reply.bhs);
    assert_eq!((r.transit, r.csg, r.nsg, r.tsih, r.status, r.numbers.stat), (true, 0, 1, 0, 0, 50));
    assert_eq!((r.numbers.exp_cmd, r.numbers.max_cmd), (100, 100 + COMMAND_WINDOW - 1));
    assert_eq!(text_of(&reply), "TargetPortalGroupTag=1\nAuthMethod=None\n");

    let keys = "HeaderDigest=CRC32C,None\nDataDigest=None\nInitialR2T=No\nImmediateData=Yes\nMaxBurstLength=1048576\n\
                MaxRecvDataSegmentLength=65536\nX-vendor=1\n";
    let LoginStep::Done(reply, outcome) = m.on_pdu(&pdu(request(1, 3, true), keys), &OpenTarget) else { panic!() };
    let r = LoginResponse::decode(&reply.bhs);
    assert_eq!((r.transit, r.nsg, r.tsih, r.numbers.stat), (true, 3, 77, 51));
    assert_eq!(
        text_of(&reply),
        "HeaderDigest=CRC32C\nDataDigest=None\nInitialR2T=No\nImmediateData=Yes\n\
        MaxBurstLength=1048576\nX-vendor=NotUnderstood\nMaxRecvDataSegmentLength=262144\n"
    );
    assert_eq!((outcome.stat_sn, outcome.exp_cmd_sn, outcome.target.as_deref()), (52, 100, Some("iqn.t")));
    assert_eq!(outcome.params.max_send_data, 65536);
    assert!(outcome.params.digests.header && !outcome.params.digests.data && !outcome.params.initial_r2t);
}

#[test]
fn discovery_login_may_skip_the_security_stage() {
    let text = "InitiatorName=iqn.i\nSessionType=Discovery\n";
    let LoginStep::Done(_, outcome) = machine().on_pdu(&pdu(request(1, 3, true), text), &OpenTarget) else { panic!() };
    assert_eq!(outcome.target, None);
    assert_eq!(outcome.params, Params::default());
}

#[test]
fn text_continued_with_the_c_bit_is_reassembled() {
    let mut m = machine();
    let mut first = request(1, 0, false);
    first.more = true;
    let LoginStep::Continue(reply) = m.on_pdu(&pdu(first, "InitiatorName=iqn.i\nTarget"), &OpenTarget) else {
        panic!()
    };
    assert_eq!(reply.data.len(), 0); // section 6.2: an empty response until C is clear
    let step = m.on_pdu(&pdu(request(1, 3, true), "Name=iqn.t\n"), &OpenTarget);
    assert!(matches!(step, LoginStep::Done(..)));
}

#[test]
fn invalid_login_requests_fail_with_the_right_status() {
    let first = |r: LoginRequest, text: &str| failed(machine().on_pdu(&pdu(r, text), &OpenTarget));
    assert_eq!(first(request(1, 3, true), "TargetName=iqn.t\n"), LoginStatus::MissingParameter);
    assert_eq!(first(request(1, 3, true), "InitiatorName=iqn.i\n"), LoginStatus::MissingParameter);
    assert_eq!(first(request(1, 3, true), "InitiatorName=iqn.i\nTargetName=iqn.other\n"), LoginStatus::NotFound);
    assert_eq!(first(request(1, 3, true), &format!("{NAMES}SessionType=Odd\n")), LoginStatus::SessionType);
    assert_eq!(first(request(0, 1, true), &format!("{NAMES}AuthMethod=KRB5\n")), LoginStatus::AuthenticationFailed);
    assert_eq!(first(request(0, 1, true), &format!("{NAMES}CHAP_A=5\n")), LoginStatus::InitiatorError);
    assert_eq!(first(request(2, 3, true), NAMES), LoginStatus::InitiatorError);
    assert_eq!(first(request(3, 3, true), NAMES), LoginStatus::InitiatorError);
    assert_eq!(first(request(1, 1, true), NAMES), LoginStatus::InitiatorError);
    assert_eq!(
        first(request(1, 3, true), &format!("{NAMES}MaxRecvDataSegmentLength=1\n")),
        LoginStatus::InitiatorError
    );
    assert_eq!(first(request(1, 3, true), "InitiatorName=a\nInitiatorName=b\n"), LoginStatus::InitiatorError);
    assert_eq!(first(LoginRequest { version_min: 1, ..request(1, 3, true) }, NAMES), LoginStatus::UnsupportedVersion);
    assert_eq!(first(LoginRequest { tsih: 5, ..request(1, 3, true) }, NAMES), LoginStatus::NoSession);
    assert_eq!(first(LoginRequest { more: true, ..request(1, 3, true) }, NAMES), LoginStatus::InitiatorError);
}

#[test]
fn changed_isid_or_earlier_stage_fails_the_login() {
    let mut m = machine();
    assert!(matches!(m.on_pdu(&pdu(request(1, 0, false), NAMES), &OpenTarget), LoginStep::Continue(_)));
    let other = LoginRequest { isid: [1; 6], ..request(1, 3, true) };
    assert_eq!(failed(m.on_pdu(&pdu(other, ""), &OpenTarget)), LoginStatus::InitiatorError);
    let mut m = machine();
    assert!(matches!(m.on_pdu(&pdu(request(1, 0, false), NAMES), &OpenTarget), LoginStep::Continue(_)));
    assert_eq!(failed(m.on_pdu(&pdu(request(0, 1, true), ""), &OpenTarget)), LoginStatus::InitiatorError);
}

#[test]
fn non_login_pdu_ends_the_login() {
    let nop = Pdu { bhs: [0; 48], ahs: Bytes::new(), data: Bytes::new(), data_ok: true };
    assert!(matches!(machine().on_pdu(&nop, &OpenTarget), LoginStep::Drop));
    let mut m = machine();
    let _ = m.on_pdu(&pdu(request(1, 0, false), NAMES), &OpenTarget);
    assert_eq!(failed(m.on_pdu(&nop, &OpenTarget)), LoginStatus::InvalidDuringLogin);
}

#[test]
fn login_fails_after_too_many_requests() {
    let mut m = machine();
    let _ = m.on_pdu(&pdu(request(1, 0, false), NAMES), &OpenTarget);
    let ended =
        (0..MAX_REQUESTS).any(|_| matches!(m.on_pdu(&pdu(request(1, 0, false), ""), &OpenTarget), LoginStep::Fail(..)));
    assert!(ended);
}

#[test]
fn login_without_a_required_digest_fails() {
    let offer = Offer { header_none: false, ..Offer::default() };
    let mut m = LoginMachine::new(offer.clone(), 1, CHALLENGE);
    assert_eq!(failed(m.on_pdu(&pdu(request(1, 3, true), NAMES), &OpenTarget)), LoginStatus::InitiatorError);
    let mut m = LoginMachine::new(offer, 1, CHALLENGE);
    let text = format!("{NAMES}HeaderDigest=CRC32C\n");
    assert!(matches!(m.on_pdu(&pdu(request(1, 3, true), &text), &OpenTarget), LoginStep::Done(..)));
}

#[test]
fn login_fails_after_too_many_keys() {
    let mut m = machine();
    let mut send_keys = |i: usize| {
        let keys: String = (0..100).map(|k| format!("X-{}=1\n", i * 100 + k)).collect();
        let names = if i == 0 { NAMES } else { "" };
        m.on_pdu(&pdu(request(1, 3, false), &format!("{names}{keys}")), &OpenTarget)
    };
    assert!((0..2).all(|i| matches!(send_keys(i), LoginStep::Continue(_))));
    assert_eq!(failed(send_keys(2)), LoginStatus::OutOfResources);
}

#[test]
fn chap_login_succeeds_with_the_right_secret() {
    for names in [NAMES, "InitiatorName=iqn.i\nSessionType=Discovery\n"] {
        let mut m = machine();
        let text = format!("{names}AuthMethod=CHAP,None\n");
        let LoginStep::Continue(reply) = m.on_pdu(&pdu(request(0, 1, true), &text), &ChapTarget) else { panic!() };
        assert!(!LoginResponse::decode(&reply.bhs).transit, "no transit before authentication");
        assert!(text_of(&reply).ends_with("AuthMethod=CHAP\n"));
        let LoginStep::Continue(reply) = m.on_pdu(&pdu(request(0, 1, true), "CHAP_A=5\n"), &ChapTarget) else {
            panic!()
        };
        assert!(!LoginResponse::decode(&reply.bhs).transit);
        assert_eq!(text_of(&reply), format!("CHAP_A=5\nCHAP_I=3\nCHAP_C=0x{}\n", "5a".repeat(32)));
        let LoginStep::Continue(reply) = m.on_pdu(&pdu(request(0, 1, true), &chap_response()), &ChapTarget) else {
            panic!()
        };
        assert!(LoginResponse::decode(&reply.bhs).transit);
        assert!(matches!(m.on_pdu(&pdu(request(1, 3, true), ""), &ChapTarget), LoginStep::Done(..)));
    }
}

#[test]
fn required_chap_cannot_be_bypassed() {
    let first = |r: LoginRequest, text: &str| failed(machine().on_pdu(&pdu(r, &format!("{NAMES}{text}")), &ChapTarget));
    // In order: stage skipped, no method, only None offered, and a response without a challenge.
    assert_eq!(first(request(1, 3, true), ""), LoginStatus::AuthenticationFailed);
    assert_eq!(first(request(0, 3, true), ""), LoginStatus::AuthenticationFailed);
    assert_eq!(first(request(0, 1, true), "AuthMethod=None\n"), LoginStatus::AuthenticationFailed);
    assert_eq!(first(request(0, 1, true), &chap_response()), LoginStatus::InitiatorError);
    let unknown = "InitiatorName=iqn.j\nTargetName=iqn.t\n";
    assert_eq!(failed(machine().on_pdu(&pdu(request(0, 1, true), unknown), &ChapTarget)), LoginStatus::Forbidden);
    // A failed attempt is final; a retry needs a new connection.
    let mut m = machine();
    for text in [format!("{NAMES}AuthMethod=CHAP\n"), "CHAP_A=5\n".into()] {
        assert!(matches!(m.on_pdu(&pdu(request(0, 1, true), &text), &ChapTarget), LoginStep::Continue(_)));
    }
    let wrong = pdu(request(0, 1, true), "CHAP_N=user\nCHAP_R=0x00\n");
    assert_eq!(failed(m.on_pdu(&wrong, &ChapTarget)), LoginStatus::AuthenticationFailed);
    assert!(!m.security.is_satisfied());
    // The method cannot be renegotiated.
    let mut m = machine();
    let _ = m.on_pdu(&pdu(request(0, 1, true), &format!("{NAMES}AuthMethod=CHAP\n")), &ChapTarget);
    let again = pdu(request(0, 1, true), "AuthMethod=None\n");
    assert_eq!(failed(m.on_pdu(&again, &ChapTarget)), LoginStatus::InitiatorError);
}

proptest! {
    #[test]
    fn arbitrary_requests_never_panic(
        requests in prop::collection::vec((prop::collection::vec(any::<u8>(), 48), prop::collection::vec(any::<u8>(), 0..200)), 1..8),
    ) {
        let mut m = machine();
        for (header, data) in requests {
            let mut bhs = [0; 48];
            bhs.copy_from_slice(&header);
            bhs[0] = 0x43;
            bhs[14..16].fill(0);
            let _ = m.on_pdu(&Pdu { bhs, ahs: Bytes::new(), data: Bytes::from(data), data_ok: true }, &OpenTarget);
        }
    }
}
