//! A minimal NVMe/TCP host, without digests.

use std::net::SocketAddr;

use ring::hmac;
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    Status(u16),
    Rejected,
    Closed,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Response {
    pub(super) result: u32,
    pub(super) data: Vec<u8>,
}

pub(super) struct Queue(TcpStream);

impl Queue {
    /// `dwords` are the command's, by index. Data goes into the capsule.
    pub(super) async fn send(&mut self, opcode: u8, dwords: &[(usize, u32)], data: &[u8]) {
        let mut entry = [0; 16];
        entry[0] = opcode.into();
        entry[8] = data.len() as u32;
        entry[9] = if data.is_empty() { 0x5a << 24 } else { 1 << 24 };
        dwords.iter().for_each(|&(index, value)| entry[index] = value);
        let total = (72 + data.len() as u32).to_le_bytes();
        let pdu = [&[4, 0, 72, 72], &total, entry.map(u32::to_le_bytes).as_flattened(), data].concat();
        _ = self.0.write_all(&pdu).await;
    }

    pub(super) async fn receive(&mut self) -> Result<Response, Failure> {
        let mut data = Vec::new();
        loop {
            let mut header = [0; 24];
            self.0.read_exact(&mut header).await.map_err(|_| Failure::Closed)?;
            let dword = |index: usize| u32::from_le_bytes(header.as_chunks().0[index]);
            match (header[0], (dword(5) >> 17) as u16) {
                (5, 0) => return Ok(Response { result: dword(2), data }),
                (5, status) => return Err(Failure::Status(status)),
                (kind, _) => assert_eq!(kind, 7),
            }
            data.resize(dword(4) as usize, 0);
            self.0.read_exact(&mut data).await.unwrap();
        }
    }

    pub(super) async fn call(&mut self, opcode: u8, dwords: &[(usize, u32)], data: &[u8]) -> Result<Response, Failure> {
        self.send(opcode, dwords, data).await;
        self.receive().await
    }

    /// Starts to fill block 0 with `byte`.
    pub(super) async fn start_write(&mut self, byte: u8) {
        self.send(1, &[(1, 1)], &[byte; 512]).await;
    }

    /// The first byte of block 0.
    pub(super) async fn read(&mut self) -> Result<u8, Failure> {
        Ok(self.call(2, &[(1, 1), (8, 512)], &[]).await?.data[0])
    }

    pub(super) async fn log(&mut self, page: u32) -> Vec<u8> {
        self.call(2, &[(8, 4096), (10, 1023 << 16 | page)], &[]).await.unwrap().data
    }

    async fn exchange(&mut self, start: &[u8], len: u32) -> Result<Vec<u8>, Failure> {
        let mut message = start.to_vec();
        message.resize(len as usize, 0);
        self.call(0x7f, &[(1, 5), (10, 0xe901_0100), (11, len)], &message).await?;
        let reply = self.call(0x7f, &[(1, 6), (8, 4096), (10, 0xe901_0100), (11, 4096)], &[]).await?.data;
        if reply[0] == 1 { Ok(reply) } else { Err(Failure::Rejected) }
    }
}

pub(super) struct Controller {
    pub(super) id: u16,
    pub(super) admin: Queue,
    pub(super) io: Queue,
}

#[derive(Clone, Copy)]
pub(super) struct Host<'a> {
    pub(super) address: SocketAddr,
    pub(super) name: &'a str,
    pub(super) subsystem: &'a str,
    /// `None` ignores a demand to authenticate.
    pub(super) secret: Option<&'a str>,
}

impl Host<'_> {
    pub(super) async fn queue(self, controller: u16, id: u32) -> Result<(u16, Queue), Failure> {
        let mut queue = Queue(TcpStream::connect(self.address).await.unwrap());
        queue.0.set_nodelay(true).unwrap();
        let mut data = [0; 1024];
        (data[2], data[4]) = (128, 128);
        queue.0.write_all(&data[..128]).await.unwrap();
        queue.0.read_exact(&mut [0; 128]).await.map_err(|_| Failure::Closed)?;
        for (at, field) in
            [(16, &controller.to_le_bytes()[..]), (256, self.subsystem.as_bytes()), (512, self.name.as_bytes())]
        {
            data[at..at + field.len()].copy_from_slice(field);
        }
        let result = queue.call(0x7f, &[(1, 1), (10, id << 16), (11, 31)], &data).await?.result;
        if let Some(secret) = self.secret {
            let challenge = queue.exchange(&[0, 0, 0, 0, 0, 0, 0, 1, 1, 0, 1, 1, 1], 72).await?;
            let names = format!("\0\0\0HostHost{}\0{}", self.name, self.subsystem);
            let key = hmac::Key::new(hmac::HMAC_SHA256, &Sha256::digest(secret));
            let proof = hmac::sign(&key, &[&challenge[16..48], &challenge[12..16], names.as_bytes()].concat());
            queue.exchange(&[&[1, 2, 0, 0, 0, 0, 32], &[0; 9][..], proof.as_ref()].concat(), 80).await?;
        }
        Ok((result as u16, queue))
    }

    pub(super) async fn admin(self) -> Result<(u16, Queue), Failure> {
        let (id, mut admin) = self.queue(0xffff, 0).await?;
        admin.call(0x7f, &[(11, 0x14), (12, 1)], &[]).await?;
        Ok((id, admin))
    }

    pub(super) async fn connect(self) -> Result<Controller, Failure> {
        let (id, admin) = self.admin().await?;
        Ok(Controller { id, admin, io: self.queue(id, 1).await?.1 })
    }
}
