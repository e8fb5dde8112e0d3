//! In-band authentication with the null Diffie-Hellman group (Base, "DH-HMAC-CHAP Protocol").
//!
//! ```text
//! host                                     controller
//!   Negotiate                          ->
//!                                      <-  Challenge
//!   Reply, perhaps with a challenge    ->
//!                                      <-  Success1, or Failure1
//!   Success2, if it sent a challenge   ->
//! ```
//! The host sends its messages with Authentication Send, and fetches the others with Authentication Receive.

use ballast_api::nvme::Key;
use ring::hmac;
use subtle::ConstantTimeEq as _;

use super::command::{Command, Completion, Status, fabrics};
use super::connect::Names;
use super::wire::put;

/// SPSP0, SPSP1 and SECP of both commands.
const SECURITY_PROTOCOL: [u8; 3] = [1, 1, 0xe9];
const DH_HMAC_CHAP: u8 = 1;
const NULL_GROUP: u8 = 0;

/// The first two bytes of each message.
const NEGOTIATE: [u8; 2] = [0, 0];
const FAILURE1: [u8; 2] = [0, 0xf1];
const CHALLENGE: [u8; 2] = [1, 1];
const REPLY: [u8; 2] = [1, 2];
const SUCCESS1: [u8; 2] = [1, 3];
const SUCCESS2: [u8; 2] = [1, 4];
/// The offset of a message's challenge or response.
const VALUES: usize = 16;

/// Random bytes for one transaction: its sequence number, and the longest challenge.
pub(crate) type Nonce = [u8; 4 + 64];

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Keys {
    pub(crate) host: Key,
    /// Lets the host authenticate the controller.
    pub(crate) controller: Option<Key>,
}

/// The reason code explanation of Failure1.
#[derive(Clone, Copy)]
enum Failure {
    Rejected = 1,
    ProtocolNotUsable = 2,
    ConcatenationMismatch = 3,
    HashNotUsable = 4,
    GroupNotUsable = 5,
    IncorrectPayload = 6,
    IncorrectMessage = 7,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    AwaitingNegotiate,
    AwaitingReply(hmac::Algorithm),
    AwaitingSuccess,
    Authenticated,
    Failed,
}

/// One attempt to authenticate a queue.
pub(crate) struct Transaction {
    names: Names,
    keys: Keys,
    nonce: Nonce,
    id: [u8; 2],
    state: State,
    /// The message that the host must fetch next.
    message: Option<Vec<u8>>,
}

pub(crate) fn is_authentication(command: &Command) -> bool {
    matches!(command.fabrics_type(), Some(fabrics::AUTHENTICATION_SEND | fabrics::AUTHENTICATION_RECEIVE))
}

fn algorithm(hash: u8) -> Option<hmac::Algorithm> {
    match hash {
        1 => Some(hmac::HMAC_SHA256),
        2 => Some(hmac::HMAC_SHA384),
        3 => Some(hmac::HMAC_SHA512),
        _ => None,
    }
}

fn sign(algorithm: hmac::Algorithm, key: &[u8], parts: &[&[u8]]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(algorithm, key), &parts.concat())
}

impl Transaction {
    pub(crate) fn new(names: Names, keys: Keys, mut nonce: Nonce) -> Self {
        // Sequence number 0 is reserved.
        nonce[0] |= 1;
        Self { names, keys, nonce, id: [0; 2], state: State::AwaitingNegotiate, message: None }
    }

    /// Whether the host is authenticated; `None` until the transaction has ended.
    pub(crate) fn verdict(&self) -> Option<bool> {
        match self.state {
            _ if self.message.is_some() => None,
            State::Authenticated => Some(true),
            State::Failed => Some(false),
            _ => None,
        }
    }

    pub(crate) fn on_command(&mut self, command: &Command, data: &[u8]) -> Completion {
        if !is_authentication(command) {
            return Status::AUTHENTICATION_REQUIRED.into();
        }
        self.exchange(command, data).unwrap_or_else(|status| {
            self.state = State::Failed;
            status.into()
        })
    }

    fn exchange(&mut self, command: &Command, data: &[u8]) -> Result<Completion, Status> {
        let pending = self.message.take();
        if command.0[41..44] != SECURITY_PROTOCOL {
            return Err(Status::INVALID_FIELD);
        }
        command.expect_data_len(command.dword(11).into())?;
        match (pending, command.sends_data()) {
            (Some(mut message), false) if message.len() <= command.data_len() => {
                message.resize(command.data_len(), 0);
                Ok(Completion::data(message))
            }
            (None, true) => {
                self.state = self.on_message(data).unwrap_or_else(|failure| {
                    self.message = Some([FAILURE1, [0, 0], self.id, [1, failure as u8]].concat());
                    State::Failed
                });
                Ok(Completion::default())
            }
            _ => Err(Status::SEQUENCE_ERROR),
        }
    }

    fn on_message(&mut self, data: &[u8]) -> Result<State, Failure> {
        let &[kind, _, id, ..] = data.as_chunks::<2>().0 else { return Err(Failure::IncorrectPayload) };
        match (self.state, kind) {
            (State::AwaitingNegotiate, NEGOTIATE) => {
                self.id = id;
                self.negotiate(data)
            }
            _ if id != self.id => Err(Failure::IncorrectPayload),
            (State::AwaitingReply(algorithm), REPLY) => self.verify(algorithm, data),
            (State::AwaitingSuccess, SUCCESS2) => Ok(State::Authenticated),
            _ => Err(Failure::IncorrectMessage),
        }
    }

    fn negotiate(&mut self, data: &[u8]) -> Result<State, Failure> {
        let (&[.., concatenation, count], list) = data.split_first_chunk::<8>().ok_or(Failure::IncorrectPayload)?;
        if concatenation != 0 {
            return Err(Failure::ConcatenationMismatch);
        }
        let mut offers = list.as_chunks::<64>().0.iter().take(count.into());
        let offer = offers.find(|offer| offer[0] == DH_HMAC_CHAP).ok_or(Failure::ProtocolNotUsable)?;
        let hashes = offer[4..34].get(..offer[2].into()).ok_or(Failure::IncorrectPayload)?;
        let groups = offer[34..].get(..offer[3].into()).ok_or(Failure::IncorrectPayload)?;
        let usable = hashes.iter().find_map(|hash| Some((*hash, algorithm(*hash)?)));
        let (hash, algorithm) = usable.ok_or(Failure::HashNotUsable)?;
        if !groups.contains(&NULL_GROUP) {
            return Err(Failure::GroupNotUsable);
        }
        let len = algorithm.digest_algorithm().output_len();
        let mut message = self.blank(CHALLENGE, len);
        put(&mut message, 8, [hash, NULL_GROUP]);
        put(&mut message, VALUES - 4, &self.nonce[..4 + len]);
        self.message = Some(message);
        Ok(State::AwaitingReply(algorithm))
    }

    fn verify(&mut self, algorithm: hmac::Algorithm, data: &[u8]) -> Result<State, Failure> {
        let len = algorithm.digest_algorithm().output_len();
        if data.len() < VALUES + 2 * len || usize::from(data[6]) != len {
            return Err(Failure::IncorrectPayload);
        }
        let (response, host_challenge) = data[VALUES..VALUES + 2 * len].split_at(len);
        let (sequence, challenge) = self.nonce[..4 + len].split_at(4);
        let Names { host, subsystem, .. } = &self.names;
        let expected = self.respond(algorithm, &self.keys.host, [challenge, sequence], ["HostHost", host, subsystem]);
        if !bool::from(expected.as_ref().ct_eq(response)) {
            return Err(Failure::Rejected);
        }
        let mut message = self.blank(SUCCESS1, len);
        let is_mutual = data[8] != 0;
        if is_mutual {
            let key = self.keys.controller.as_ref().ok_or(Failure::Rejected)?;
            if host_challenge == challenge {
                return Err(Failure::Rejected);
            }
            let proof =
                self.respond(algorithm, key, [host_challenge, &data[12..VALUES]], ["Controller", subsystem, host]);
            message[8] = 1;
            put(&mut message, VALUES, proof);
        }
        self.message = Some(message);
        Ok(if is_mutual { State::AwaitingSuccess } else { State::Authenticated })
    }

    /// The response to a challenge, by the side whose NQN is `own`.
    fn respond(
        &self,
        hash: hmac::Algorithm,
        key: &Key,
        [challenge, sequence]: [&[u8]; 2],
        texts: [&str; 3],
    ) -> hmac::Tag {
        let [role, own, peer] = texts.map(str::as_bytes);
        let bound = algorithm(key.transform()).map(|hash| sign(hash, key.bytes(), &[own, b"NVMe-over-Fabrics"]));
        let key = bound.as_ref().map_or(key.bytes(), AsRef::as_ref);
        sign(hash, key, &[challenge, sequence, &self.id, &[0], role, own, &[0], peer])
    }

    fn blank(&self, kind: [u8; 2], hash_len: usize) -> Vec<u8> {
        let mut message = [kind, [0, 0], self.id, [hash_len as u8, 0]].concat();
        message.resize(VALUES + hash_len, 0);
        message
    }
}
