use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;

use super::login::{Login, Step};
use super::pdu::{Pdu, add_digests, crc32c, strip_digests};
use super::{Counts, DataDigests};
use crate::cluster::own_portal;

const REQUEST: u8 = 0x43;
const RESPONSE: u8 = 0x23;
/// Login flags in the operational stage. `LAST` adds the transition to the full feature phase, and `MORE` the C bit.
const STAGE: u8 = 0x04;
const LAST: u8 = 0x87;
const MORE: u8 = 0x44;

#[test]
fn crc32c_is_that_of_rfc_3720_appendix_b_4() {
    let up: Vec<u8> = (0..32).collect();
    let down: Vec<u8> = (0..32).rev().collect();
    assert_eq!(crc32c(&[0; 32]), [0xaa, 0x36, 0x91, 0x8a]);
    assert_eq!(crc32c(&[0xff; 32]), [0x43, 0xab, 0xa8, 0x62]);
    assert_eq!(crc32c(&up), [0x4e, 0x79, 0xdd, 0x46]);
    assert_eq!(crc32c(&down), [0x5c, 0xdb, 0x3f, 0x11]);
    // A READ (10).
    let mut command = [0; 48];
    command[..2].copy_from_slice(&[0x01, 0xc0]);
    (command[16], command[22], command[27], command[31], command[32], command[40]) = (0x14, 4, 0x14, 0x18, 0x28, 2);
    assert_eq!(crc32c(&command), [0x56, 0x3a, 0x96, 0xd9]);
}

/// A PDU without additional header segments.
fn pdu(opcode: u8, flags: u8, data: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0; 48];
    (bytes[0], bytes[1]) = (opcode, flags);
    bytes[5..8].copy_from_slice(&(data.len() as u32).to_be_bytes()[1..]);
    bytes.extend(data);
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// End of input must be reported as a closed connection, even within a PDU.
fn expect_closed(error: &anyhow::Error) {
    let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
    assert_eq!(kind, Some(io::ErrorKind::UnexpectedEof), "{error:#}");
}

#[test]
fn adding_and_stripping_digests_preserves_other_bytes() {
    // Without data; with additional header segments, a header digest and padding; without padding.
    let mut additional = pdu(0x01, 0x80, b"12345");
    additional[4] = 2;
    additional.splice(48..48, *b"8 bytes!dgst");
    let mut empty = pdu(0x00, 0x80, b"");
    empty.extend(*b"dgst");
    let mut full = pdu(0x05, 0x80, b"12345678");
    full.splice(48..48, *b"dgst");
    let digest = |data: &[u8]| crc32c(data).to_vec();
    let plain = [&additional[..], &empty, &full].concat();
    let digested = [&additional[..], &digest(b"12345\0\0\0"), &empty, &full, &digest(b"12345678")].concat();

    let (mut out, count) = (Vec::new(), AtomicU64::new(0));
    expect_closed(&add_digests(&plain[..], &mut out, true, &count).unwrap_err().into());
    assert_eq!((&out, count.load(Ordering::Relaxed)), (&digested, 2));

    let (mut out, count) = (Vec::new(), AtomicU64::new(0));
    expect_closed(&strip_digests(&digested[..], &mut out, true, &count).unwrap_err());
    assert_eq!((&out, count.load(Ordering::Relaxed)), (&plain, 2));

    // Flip one bit in the padding.
    let mut wrong = digested;
    wrong[48 + 12 + 6] ^= 1;
    let (mut out, count) = (Vec::new(), AtomicU64::new(0));
    let error = strip_digests(&wrong[..], &mut out, true, &count).unwrap_err().to_string();
    assert!(error.contains("0x01 with 5 bytes of data"), "{error}");
    assert_eq!((out.len(), count.load(Ordering::Relaxed)), (0, 0));
}

fn read(bytes: &[u8]) -> Pdu {
    Pdu::read(&mut &bytes[..], false).unwrap()
}

/// Sends `text` through `translate` in PDUs of `step` bytes, and returns the rewritten text.
fn translated(text: &[u8], step: usize, opcode: u8, mut translate: impl FnMut(&mut Pdu)) -> Vec<u8> {
    let pieces: Vec<&[u8]> = text.chunks(step).collect();
    let mut out = Vec::new();
    for (at, piece) in pieces.iter().enumerate() {
        let flags = if at + 1 == pieces.len() { LAST } else { MORE };
        let mut pdu = read(&pdu(opcode, flags, piece));
        translate(&mut pdu);
        assert_eq!(pdu.bytes().len(), 48 + pdu.data().len().next_multiple_of(4));
        out.extend(pdu.data());
    }
    out
}

#[test]
fn login_negotiates_a_digest_however_its_text_is_split() {
    let with = |key: &str| format!("HeaderDigest=CRC32C\0{key}MaxBurstLength=8192\0").into_bytes();
    // The key is rewritten in place, or appended. The response includes it only if the initiator sent it.
    let at_end = b"HeaderDigest=CRC32C\0MaxBurstLength=8192\0DataDigest=CRC32C\0".to_vec();
    let cases = [
        (with("DataDigest=None\0"), with("DataDigest=CRC32C\0"), with("DataDigest=None\0")),
        (with("DataDigest=CRC32C,None\0"), with("DataDigest=CRC32C\0"), with("DataDigest=None\0")),
        (with(""), at_end, with("")),
    ];
    for (offered, forwarded, returned) in cases {
        for step in 1..=offered.len() {
            let mut login = Login::default();
            let got = translated(&offered, step, REQUEST, |pdu| login.on_request(pdu).unwrap());
            assert_eq!(got, forwarded, "in pieces of {step} bytes");
            let mut steps = Vec::new();
            let response_text = with("DataDigest=CRC32C\0");
            let got = translated(&response_text, step, RESPONSE, |pdu| steps.push(login.on_response(pdu).unwrap()));
            assert_eq!(got, returned, "in pieces of {step} bytes");
            assert_eq!(steps.pop(), Some(Step::Done { header_digest: true }));
            assert!(steps.iter().all(|step| *step == Step::Continue));
        }
    }
}

#[test]
fn rewritten_login_pdus_stay_within_the_size_limit() {
    // The first PDU is full and ends with the key, which grows.
    let mut text = vec![b'x'; 8192 - 16];
    text[10] = b'=';
    text.splice(8192 - 17.., *b"\0DataDigest=None\0");
    assert_eq!(text.len(), 8192);
    text.extend(*b"InitialR2T=No\0");
    let mut login = Login::default();
    let out = translated(&text, 8192, REQUEST, |pdu| {
        login.on_request(pdu).unwrap();
        assert!(pdu.data().len() <= 8192);
    });
    assert!(out.ends_with(b"x\0DataDigest=CRC32C\0InitialR2T=No\0"));
}

#[test]
fn security_stage_is_forwarded_unchanged() {
    let mut login = Login::default();
    let security = pdu(REQUEST, 0x81, b"AuthMethod=CHAP\0");
    let mut request = read(&security);
    login.on_request(&mut request).unwrap();
    assert_eq!(request.bytes(), security);
    let mut response = read(&pdu(RESPONSE, 0x81, b"AuthMethod=CHAP\0"));
    assert_eq!(login.on_response(&mut response).unwrap(), Step::Continue);
    let mut refusal = pdu(RESPONSE, STAGE, b"");
    (refusal[36], refusal[37]) = (2, 1);
    assert_eq!(login.on_response(&mut read(&refusal)).unwrap(), Step::Refused);
}

/// Relays a login to a target that responds with `response_text` and then sends `then`. Returns the bytes that the
/// initiator received, and the relay's result.
fn through_relay(response_text: &[u8], then: &[u8]) -> (Vec<u8>, Result<Counts>) {
    let portal = own_portal();
    let listener = TcpListener::bind(portal).unwrap();
    let relay = DataDigests::before(portal).unwrap();
    let mut initiator = TcpStream::connect(relay.address()).unwrap();
    initiator.write_all(&pdu(REQUEST, LAST, b"DataDigest=None\0")).unwrap();
    let (mut target, _) = listener.accept().unwrap();
    assert_eq!(Pdu::read(&mut target, false).unwrap().data(), b"DataDigest=CRC32C\0");
    // A single write checks that data directly after the login response is not lost.
    target.write_all(&[&pdu(RESPONSE, LAST, response_text), then].concat()).unwrap();
    drop(target);
    let mut received = Vec::new();
    initiator.read_to_end(&mut received).unwrap();
    (received, relay.finish())
}

#[test]
fn finish_reports_target_protocol_errors() {
    let nop = pdu(0x20, 0x80, b"ping");
    let (agreed, right) = (b"DataDigest=CRC32C\0", [&nop[..], &crc32c(b"ping")].concat());
    let (received, result) = through_relay(agreed, &right);
    assert_eq!(received, [pdu(RESPONSE, LAST, b"DataDigest=None\0"), nop.clone()].concat());
    assert_eq!(result.unwrap(), Counts { to_target: 0, from_target: 1 });

    let wrong = [&nop[..], &crc32c(b"pong")].concat();
    let faults: [(&[u8], &[u8], &str); 4] = [
        (agreed, &wrong, "0x20 with 4 bytes of data and the digest"),
        (b"DataDigest=None\0", &nop, "with DataDigest=None"),
        (b"DataDigest=Reject\0", &nop, "with DataDigest=Reject"),
        (b"", &nop, "did not respond"),
    ];
    for (response_text, then, why) in faults {
        let (received, result) = through_relay(response_text, then);
        assert!(!received.ends_with(&nop));
        let result = result.unwrap_err().to_string();
        assert!(result.contains(why), "{result}");
    }
}

#[test]
fn finish_closes_open_connections() {
    let listener = TcpListener::bind(own_portal()).unwrap();
    let relay = DataDigests::before(listener.local_addr().unwrap()).unwrap();
    let mut initiator = TcpStream::connect(relay.address()).unwrap();
    let (_target, _) = listener.accept().unwrap();
    assert_eq!(relay.finish().unwrap(), Counts { to_target: 0, from_target: 0 });
    assert_eq!(initiator.read(&mut [0]).unwrap(), 0);
}
