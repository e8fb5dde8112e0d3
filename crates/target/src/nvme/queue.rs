//! One queue pair, which is one TCP connection (TCP, "Data Transfer Model").
//!
//! ```text
//! capsule -> waiting --memory--> receiving (after an R2T) -> ready -> taken by the caller -> response
//!                          \---------------------------------^
//! ```

use std::collections::VecDeque;
use std::time::Instant;

use bytes::{Bytes, BytesMut};

use super::command::{Command, Completion, Status};
use super::limits::MAX_ADMIN_TRANSFER;
use super::pdu::{Deframer, FatalError, Output, Payload, Pdu};
use crate::iscsi::digest::Digests;

/// SGL descriptors: a data block at an offset in the capsule, and a transport data block.
const IN_CAPSULE: u8 = 0x01;
const TRANSPORT: u8 = 0x5a;

/// The obligation to complete a command.
#[derive(Debug)]
#[must_use]
pub(crate) struct Ticket {
    id: u16,
    /// The command's share of [`Queue::admitted`].
    bytes: usize,
}

/// A command with the data that the host sent for it.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) ticket: Ticket,
    pub(crate) command: Command,
    pub(crate) data: Bytes,
    /// When its last byte arrived.
    pub(crate) received: Instant,
}

struct Transfer {
    request: Request,
    tag: u16,
    data: BytesMut,
    is_intact: bool,
}

pub(crate) struct Queue {
    deframer: Deframer,
    id: u16,
    depth: u16,
    /// The submission queue's head, which each response reports.
    head: u16,
    /// Commands without a response.
    outstanding: u16,
    waiting: VecDeque<Request>,
    receiving: Vec<Transfer>,
    ready: VecDeque<Request>,
    next_tag: u16,
    /// The in-capsule bytes of `waiting`.
    buffered: usize,
    /// The transfer lengths of the other outstanding commands.
    admitted: usize,
    /// The limit for `buffered`, and for `admitted` with the caller's unsent bytes.
    allowance: usize,
    output: VecDeque<Output>,
}

impl Queue {
    pub(crate) fn new() -> Self {
        Self {
            deframer: Deframer::default(),
            id: 0,
            depth: 2,
            head: 0,
            outstanding: 0,
            waiting: VecDeque::new(),
            receiving: Vec::new(),
            ready: VecDeque::new(),
            next_tag: 0,
            buffered: 0,
            admitted: 0,
            allowance: MAX_ADMIN_TRANSFER,
            output: VecDeque::new(),
        }
    }

    /// Applies the parameters of Connect.
    pub(crate) fn configure(&mut self, id: u16, depth: u16) {
        assert!(depth >= 2, "Connect refuses a smaller queue");
        (self.id, self.depth) = (id, depth);
    }

    /// Raises the limits to those of an I/O queue. Call it only for an authenticated host.
    pub(crate) fn allow_io(&mut self) {
        self.deframer.allow_io();
    }

    pub(crate) fn digests(&self) -> Digests {
        self.deframer.format().digests
    }

    /// The bytes that outstanding commands hold or may allocate.
    pub(crate) fn held(&self) -> usize {
        self.buffered + self.admitted
    }

    pub(crate) fn set_allowance(&mut self, bytes: usize) {
        self.allowance = bytes;
    }

    /// Whether to read from the socket. Requested data must be read even while commands wait for its memory.
    pub(crate) fn wants_input(&self, unsent: usize) -> bool {
        unsent <= self.allowance && (self.waiting.is_empty() || !self.receiving.is_empty())
    }

    /// The buffer to append input to, before [`Self::parse`].
    pub(crate) fn space(&mut self) -> &mut BytesMut {
        self.deframer.space()
    }

    /// Handles all complete PDUs. After an error, send the output and close the connection.
    pub(crate) fn parse(&mut self, now: Instant) -> Result<(), FatalError> {
        self.parse_all(now)
            .inspect_err(|error| self.output.extend(Output::terminate(*error, self.deframer.last_header())))
    }

    fn parse_all(&mut self, now: Instant) -> Result<(), FatalError> {
        while let Some(pdu) = self.deframer.next_pdu()? {
            match pdu {
                Pdu::Initialize => self.output.push_back(Output::initialized(self.deframer.format())),
                Pdu::Command(command, payload) => self.on_command(now, command, payload)?,
                Pdu::Data { command, tag, offset, payload } => self.on_data(now, (command, tag), offset, payload)?,
            }
        }
        Ok(())
    }

    fn on_command(&mut self, now: Instant, command: Command, payload: Payload) -> Result<(), FatalError> {
        if self.outstanding >= self.depth {
            return Err(FatalError::Sequence);
        }
        self.outstanding += 1;
        self.head = (self.head + 1) % self.depth;
        let ticket = Ticket { id: command.id(), bytes: 0 };
        match self.check(&command, &payload) {
            Ok(()) => {
                self.buffered += payload.bytes.len();
                self.waiting.push_back(Request { ticket, command, data: payload.bytes, received: now });
            }
            Err(status) => self.complete(ticket, status.into()),
        }
        Ok(())
    }

    fn check(&self, command: &Command, payload: &Payload) -> Result<(), Status> {
        let (len, sent) = (command.data_len(), payload.bytes.len());
        match command.sgl() {
            _ if !payload.is_intact => Err(Status::TRANSIENT_TRANSPORT_ERROR),
            _ if command.is_fused() || len > self.deframer.max_transfer() => Err(Status::INVALID_FIELD),
            _ if len == 0 && sent == 0 => Ok(()),
            (TRANSPORT, _) if sent == 0 => Ok(()),
            (IN_CAPSULE, 1..) => Err(Status::SGL_OFFSET),
            (IN_CAPSULE, 0) if sent != len => Err(Status::SGL_LENGTH),
            // Memory is short, and the socket is read for requested data. The host retries.
            (IN_CAPSULE, 0) if self.buffered > self.allowance => Err(Status::PATH_ERROR),
            (IN_CAPSULE, 0) if command.sends_data() => Ok(()),
            _ => Err(Status::SGL_TYPE),
        }
    }

    /// TCP, "Host To Controller Data Transfer PDU". The data of a command arrives in order.
    fn on_data(&mut self, now: Instant, ids: (u16, u16), offset: usize, payload: Payload) -> Result<(), FatalError> {
        let index = self.receiving.iter().position(|transfer| (transfer.request.ticket.id, transfer.tag) == ids);
        let index = index.ok_or(FatalError::Field(10))?;
        let transfer = &mut self.receiving[index];
        let len = transfer.request.command.data_len();
        if offset != transfer.data.len() || offset + payload.bytes.len() > len {
            return Err(FatalError::OutOfRange);
        }
        transfer.is_intact &= payload.is_intact;
        let data = if payload.bytes.len() == len {
            payload.bytes
        } else {
            transfer.data.reserve(len - offset);
            transfer.data.extend_from_slice(&payload.bytes);
            if transfer.data.len() < len {
                return Ok(());
            }
            transfer.data.split().freeze()
        };
        let Transfer { request, is_intact, .. } = self.receiving.swap_remove(index);
        if is_intact {
            self.ready.push_back(Request { data, received: now, ..request });
        } else {
            self.complete(request.ticket, Status::TRANSIENT_TRANSPORT_ERROR.into());
        }
        Ok(())
    }

    /// Admits waiting commands, in order, while their data fits. An idle queue admits one of any size.
    pub(crate) fn admit(&mut self, unsent: usize) {
        loop {
            let (used, allowance) = (self.admitted + unsent, self.allowance);
            let fits = |request: &mut Request| used == 0 || used + request.command.data_len() <= allowance;
            let Some(mut request) = self.waiting.pop_front_if(fits) else { return };
            let len = request.command.data_len();
            request.ticket.bytes = len;
            self.admitted += len;
            self.buffered -= request.data.len();
            if request.command.sends_data() && request.data.len() < len {
                let tag = self.next_tag;
                self.next_tag = tag.wrapping_add(1);
                self.output.push_back(Output::ready_to_transfer(self.deframer.format(), request.ticket.id, tag, len));
                self.receiving.push(Transfer { request, tag, data: BytesMut::new(), is_intact: true });
            } else {
                self.ready.push_back(request);
            }
        }
    }

    /// The command that [`Self::take`] would return.
    pub(crate) fn peek(&self) -> Option<&Request> {
        self.ready.front()
    }

    pub(crate) fn take(&mut self) -> Option<Request> {
        self.ready.pop_front()
    }

    pub(crate) fn complete(&mut self, ticket: Ticket, completion: Completion) {
        debug_assert!(
            completion.data.is_empty() || completion.data.len() == ticket.bytes,
            "data fills the host's buffer"
        );
        self.outstanding -= 1;
        self.admitted -= ticket.bytes;
        debug_assert!(self.outstanding > 0 || self.held() == 0, "an idle queue holds no memory");
        self.output.push_back(Output::response(self.deframer.format(), self.id, self.head, ticket.id, completion));
    }

    pub(crate) fn next_output(&mut self) -> Option<Output> {
        self.output.pop_front()
    }
}
